//! A release's core metadata, as in a wheel's `METADATA`: its place in an archive, and its headers.

pub(super) const WHEEL_METADATA: &str = "METADATA";
pub(super) const SOURCE_METADATA: &str = "PKG-INFO";

pub(super) fn is_wheel_metadata(path: &str) -> bool {
    path.split_once('/')
        .is_some_and(|(folder, name)| folder.ends_with(".dist-info") && name == WHEEL_METADATA)
}

pub(super) fn is_source_metadata(path: &str) -> bool {
    path.trim_start_matches("./").split_once('/').is_some_and(|(_, name)| name == SOURCE_METADATA)
}

/// Yields the headers called `name` that are not empty, with their folded lines joined. The description follows an empty line, and has no
/// headers.
pub(super) fn fields(metadata: &str, name: &str) -> impl Iterator<Item = String> {
    let lines = metadata.trim_start_matches('\u{feff}').lines();
    let mut lines = lines.take_while(|line| !line.is_empty()).peekable();
    let values = std::iter::from_fn(move || {
        let (_, first_line) = lines.find_map(|line| {
            line.split_once(':').filter(|(key, _)| key.eq_ignore_ascii_case(name))
        })?;
        let mut value = first_line.to_owned();
        value.extend(std::iter::from_fn(|| lines.next_if(|line| line.starts_with([' ', '\t']))));
        Some(value.replace('\t', " ").trim().to_owned())
    });
    values.filter(|value| !value.is_empty())
}
