//! The names in a channel, whose files lie at `CHANNEL/SUBDIR/NAME-VERSION-BUILD.conda`.

/// The name of a subdir's index, without compression.
pub(super) const INDEX_NAME: &str = "repodata.json";
/// The names of that index, from the fastest to fetch and read to the slowest.
pub(super) const INDEX_FORMS: [&str; 3] = ["repodata.json.zst", INDEX_NAME, "repodata.json.bz2"];

/// What the name of a package's file says.
pub(super) struct PackageFileName<'a> {
    pub(super) package: &'a str,
    pub(super) version: &'a str,
    /// Whether it is a `.tar.bz2`, and not a `.conda`.
    pub(super) is_tarball: bool,
}

impl<'a> PackageFileName<'a> {
    /// Parses a decoded file name.
    pub(super) fn parse(name: &'a str) -> Option<Self> {
        let tarball_stem = name.strip_suffix(".tar.bz2");
        let stem = tarball_stem.or_else(|| name.strip_suffix(".conda"))?;
        let mut parts = stem.rsplitn(3, '-').skip(1);
        let version = parts.next()?;
        Some(Self { package: parts.next()?, version, is_tarball: tarball_stem.is_some() })
    }
}
