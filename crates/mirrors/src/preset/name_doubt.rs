//! [`NameDoubt`]: why the name in a rule is probably a slip.

/// The extensions of the files of packages.
const EXTENSIONS: [&str; 9] = ["bz2", "crate", "deb", "gz", "jar", "pom", "tgz", "whl", "zip"];

/// Why a rule that is valid probably covers nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NameDoubt {
    /// No package of this kind can have the name.
    Impossible,
    /// A package can have it, but it looks like another's name with a version, as in the name of a file.
    HasVersion,
    /// The name is followed by the rest of a file's name, which is more than its version.
    HasFileName,
    /// The package with this name is unlikely to have the version. The text says what to write instead.
    ForeignVersion(&'static str),
}

impl NameDoubt {
    /// The doubt for a kind in whose names a version number is rare, and a colon is impossible.
    pub(crate) fn about(name: &str) -> Option<Self> {
        if name.contains(':') {
            return Some(Self::Impossible);
        }
        versions_in(name, &['-', '_', '/']).next().map(|_| Self::HasVersion)
    }
}

/// Whether `version` ends as the name of a package's file does.
pub(crate) fn has_extension(version: &str) -> bool {
    version.rsplit_once('.').is_some_and(|(_, extension)| EXTENSIONS.contains(&extension))
}

/// Returns each end of `name` that follows one of the `separators`, and begins as `1.0` or `v1.0` does.
pub(crate) fn versions_in<'a>(
    name: &'a str,
    separators: &'a [char],
) -> impl Iterator<Item = &'a str> {
    let is_digit = |character: char| character.is_ascii_digit();
    let ends = name.match_indices(separators).map(|(index, _)| &name[index + 1..]);
    ends.filter(move |end| {
        let number = end.strip_prefix('v').unwrap_or(end);
        let after_major = number.trim_start_matches(is_digit).strip_prefix('.');
        number.starts_with(is_digit) && after_major.is_some_and(|minor| minor.starts_with(is_digit))
    })
}
