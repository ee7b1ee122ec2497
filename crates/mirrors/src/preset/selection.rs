//! [`Selection`]: the files and documents that clients need in order to install one version of a package.
use super::ArtifactName;
use super::locks::package::LockedPackage;
use crate::digest::Digest;

/// A version that a user or a lock file has named.
#[derive(Debug, Clone, Copy)]
pub struct WantedVersion<'a> {
    /// Without a version, it means the one that a client would take.
    pub name: &'a ArtifactName,
    /// What a lock file says about it.
    pub locked: Option<&'a LockedPackage>,
    /// The path of the index at the node, for messages.
    pub index: &'a str,
}

/// What clients download for one version, besides the page from which it was chosen.
#[derive(Debug, PartialEq, Eq)]
pub struct Selection {
    /// The version, as the index spells it.
    pub version: String,
    /// Its files.
    pub files: Vec<SelectedFile>,
    /// The documents that only some clients ask for, in the order in which they are fetched.
    pub documents: Vec<FurtherDocument>,
}

/// One file of a [`Selection`].
#[derive(Debug, PartialEq, Eq)]
pub struct SelectedFile {
    /// The decoded name.
    pub name: String,
    /// The URL, as the page has it.
    pub link: String,
    /// The URL of its metadata, if that is a separate file.
    pub metadata_link: Option<String>,
    /// The size in bytes, if the page states it.
    pub size: Option<u64>,
    /// The digests that the lock file allows. Empty if any content is accepted.
    pub allowed_digests: Vec<Digest>,
}

/// One document of a [`Selection`].
#[derive(Debug, PartialEq, Eq)]
pub struct FurtherDocument {
    /// The `Accept` value that selects this form of the package's page.
    pub accept: Option<&'static str>,
    /// Which failures to fetch it matter.
    pub need: DocumentNeed,
}

/// When a [`FurtherDocument`] is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DocumentNeed {
    /// Unless the service answers that it has none, or the links are signed, because a second page would carry different signatures.
    IfOffered,
    /// If it arrives and is JSON.
    IfAvailable,
    /// Always, and with links that hold for any host name of the node.
    ForAnyHost,
}

/// Why a page yields no [`Selection`].
#[derive(Debug, PartialEq, Eq)]
pub enum SelectError {
    /// The page must be JSON, and is not.
    NotJson,
    /// This index lacks the version, but another one may have it. Holds the whole message.
    NotInIndex(String),
    /// Clients could not install what the index has.
    Unusable {
        /// The package, as the message names it.
        subject: String,
        /// The rest of that sentence.
        reason: String,
    },
}

/// Implements [`PackageKind::version_order`](super::PackageKind::version_order) by a key.
pub(crate) fn order_by_key<K: Ord>(versions: &[&str], key_of: impl Fn(&str) -> K) -> Vec<usize> {
    let mut order: Vec<_> = (0..versions.len()).collect();
    order.sort_by_cached_key(|position| key_of(versions[*position]));
    order
}

/// The key that orders semantic versions with every release above all pre-releases, and malformed versions lowest.
pub(crate) fn semantic_rank(version: &str) -> Option<(bool, semver::Version)> {
    let version = semver::Version::parse(version).ok()?;
    Some((version.pre.is_empty(), version))
}
