//! Where the index and the downloads of a crate lie.
use crate::path::percent_decode;

/// The mirror-relative path prefix for crate downloads. Cargo appends `/NAME/VERSION/download`.
pub(super) const DOWNLOAD_PREFIX: &str = "-/crates";
/// Maximum length in bytes of a crate name or version. Together with the limit on the `dl` template, this bounds the length of a download
/// URL.
const MAX_WORD_BYTES: usize = 256;

/// Parses `-/crates/NAME/VERSION/download` into the crate name and version.
pub(super) fn parse_download_path(path: &str) -> Option<(String, String)> {
    let rest = path.strip_prefix(DOWNLOAD_PREFIX)?.strip_prefix('/')?.strip_suffix("/download")?;
    let (name, version) = rest.split_once('/')?;
    let version = percent_decode(version);
    (is_valid_name(name) && is_valid_version(&version))
        .then(|| (name.to_owned(), version.into_owned()))
}

/// The path that cargo requests. `name` has the capitals of the crate's row.
pub(super) fn download_path(name: &str, version: &str) -> String {
    format!("{DOWNLOAD_PREFIX}/{name}/{version}/download")
}

pub(super) fn file_name(name: &str, version: &str) -> String {
    format!("{name}-{version}.crate")
}

pub(super) fn is_valid_version(text: &str) -> bool {
    text.len() <= MAX_WORD_BYTES
        && text.starts_with(|first: char| first.is_ascii_digit())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".+-".contains(&byte))
}

pub(super) fn is_valid_name(text: &str) -> bool {
    (1..=MAX_WORD_BYTES).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Returns a crate's directory prefix in the index, such as `se/rd` for `serde`.
pub(super) fn index_prefix(name: &str) -> String {
    match name.len() {
        len @ ..=2 => len.to_string(),
        3 => format!("3/{}", &name[..1]),
        _ => format!("{}/{}", &name[..2], &name[2..4]),
    }
}

pub(super) fn index_path(name: &str) -> String {
    format!("{}/{name}", index_prefix(name)).to_ascii_lowercase()
}
