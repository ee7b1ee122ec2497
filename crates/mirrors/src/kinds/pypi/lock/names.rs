//! The project, the version and the index that a name or a URL in a lock stands for.
use crate::kinds::find_preset;
use crate::preset::UpstreamLocation;
use crate::preset::locks::package::strip_url_secrets;

/// The index that usually lists a file at `url`. pip and conda-lock write no index into their locks.
pub(crate) fn index_of_file(url: &str) -> Option<String> {
    let url = strip_url_secrets(url)?;
    let (root, _) =
        ["/-/", "/packages/", "/files/"].iter().find_map(|folder| url.split_once(folder))?;
    Some(format!("{root}/simple/"))
}

/// The version in the name of a wheel or a source archive.
pub(crate) fn version_of(file: &str) -> Option<String> {
    find_preset("pypi")?
        .subject(&UpstreamLocation { host: None, path: file.to_owned(), query: None })?
        .version
}

/// Normalizes a Python project name (PEP 503). An invalid name is returned unchanged.
pub(super) fn normalize_name(name: &str) -> String {
    find_preset("pypi")
        .and_then(|kind| kind.repository_named(name))
        .unwrap_or_else(|| name.to_owned())
}
