//! What the name of a package's file says about the package.
use crate::path::percent_decode;

/// File extensions of binary and source packages.
pub(super) const PACKAGE_EXTENSIONS: [&str; 4] = [".deb", ".udeb", ".ddeb", ".dsc"];

/// Returns the name of the package that `file` belongs to, and its version without the epoch.
pub(super) fn package_and_version(file: &str) -> Option<(String, String)> {
    if !is_package_file(file) {
        return None;
    }
    let (package, rest) = file.split_once('_').or_else(|| split_vendor_name(file))?;
    let delimiters =
        ["_", ".orig", ".debian.", ".tar.", ".diff."].into_iter().chain(PACKAGE_EXTENSIONS);
    let version_end = delimiters.filter_map(|delimiter| rest.find(delimiter)).min()?;
    // An archive that is made from apt's cache has the epoch in its files' names, with the colon encoded.
    let version = percent_decode(&rest[..version_end]);
    let version = version.split_once(':').map_or(&*version, |(_, rest)| rest);
    Some((package.to_owned(), version.to_owned()))
}

/// Splits a name of the form `NAME-VERSION-ARCHITECTURE.deb`, which some vendors use, before its version.
fn split_vendor_name(file: &str) -> Option<(&str, &str)> {
    file.strip_suffix(".deb")?;
    let mut splits = file.match_indices('-').map(|(dash, _)| (&file[..dash], &file[dash + 1..]));
    splits.find(|(_, rest)| rest.starts_with(|first: char| first.is_ascii_digit()))
}

/// Whether a file is a binary package, or a part of a source package.
fn is_package_file(name: &str) -> bool {
    PACKAGE_EXTENSIONS.iter().any(|suffix| name.ends_with(suffix))
        || name.contains(".tar.")
        || name.contains(".diff.")
}
