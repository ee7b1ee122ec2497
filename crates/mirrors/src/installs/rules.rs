//! [`InstallRules`]: what one kind of package knows about its installers.
use super::guess::Guess;
use super::item::InstallItem;
use crate::releases::ReleaseTable;

/// Reads the requests with which a client installs packages, and the answers to them.
pub trait InstallRules: Sync {
    /// The item at a client's path below the mirror, if that is a package's document or one of its files.
    fn item_at(&self, path: &str, accept: &'static str) -> Option<InstallItem>;

    /// Returns what the client with this `user_agent` will need after the item of `guess`. Takes time in proportion to `content`.
    fn follow(&self, guess: &Guess, content: GuessedContent<'_>, user_agent: &str) -> Vec<Guess>;

    /// Whether clients `POST` an [`Audit`](crate::Audit) to this path.
    fn is_audit(&self, _path: &str) -> bool {
        false
    }

    /// The path below the mirror to which a client posts all versions of a project before it downloads them.
    fn project_audit_path(&self) -> Option<&'static str> {
        None
    }

    /// The archives that such a `body` names. There are none if it is malformed.
    fn audited_files(&self, _body: &[u8], _user_agent: &str) -> AuditedFiles {
        AuditedFiles::default()
    }
}

/// What the service has for a guess.
#[derive(Debug, Clone, Copy)]
pub enum GuessedContent<'a> {
    /// A package's document.
    Document {
        /// Its versions, with the links that the node serves.
        table: &'a ReleaseTable,
        /// The path of the mirror in those links, with a trailing slash.
        mirror_path: &'a str,
    },
    /// The first [`Self::MAX_METADATA_BYTES`] of a version's metadata.
    Metadata(&'a [u8]),
}

impl GuessedContent<'_> {
    /// How much of a version's metadata is needed. The dependencies come before the description.
    pub const MAX_METADATA_BYTES: usize = 256 << 10;
}

/// The archives of a project.
#[derive(Debug, Default)]
pub struct AuditedFiles {
    /// The programs for the client's platform, which are the longest downloads.
    pub(crate) native: Vec<InstallItem>,
    /// The archives for all platforms, in the order in which the client downloads them.
    pub(crate) portable: Vec<InstallItem>,
}
