//! [`Requirement`]: the parts of a dependency (PEP 508), such as `uvicorn[standard]>=0.30; os_name == "posix"`.

/// The parts are as written, and may be invalid.
#[derive(Debug)]
pub(super) struct Requirement<'a> {
    /// All before the marker.
    pub(super) text: &'a str,
    pub(super) name: &'a str,
    /// Separated by commas.
    pub(super) extras: &'a str,
    /// The range of versions, or `@` and a URL.
    pub(super) versions: &'a str,
    pub(super) marker: Option<&'a str>,
}

impl<'a> Requirement<'a> {
    pub(super) fn split(line: &'a str) -> Self {
        let (text, marker) =
            line.split_once(';').map_or((line, None), |(text, marker)| (text.trim(), Some(marker)));
        let end = text.find(|character: char| {
            !character.is_ascii_alphanumeric() && !"-_.".contains(character)
        });
        let (name, rest) = text.split_at(end.unwrap_or(text.len()));
        let with_extras =
            rest.trim_start().strip_prefix('[').and_then(|extras| extras.split_once(']'));
        let (extras, versions) = with_extras.unwrap_or(("", rest));
        let versions = versions.trim().trim_start_matches('(').trim_end_matches(')');
        Self { text, name, extras, versions, marker }
    }
}
