//! The project and the version that a name in a lock stands for.
use crate::kinds::find_preset;
use crate::preset::UpstreamLocation;

/// The version in the name of a wheel or a source archive.
pub(super) fn version_of(file: &str) -> Option<String> {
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
