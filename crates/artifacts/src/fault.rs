//! [`KeepFault`]: why clients do not get a kept version.
use thiserror::Error;

const REMEDY: &str = "import it again with --keep, or run warm --keep";

/// Why clients do not get a kept version or path while its service is down. The text follows "NAME is kept, but".
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum KeepFault {
    /// No route maps a path to the keys of its files.
    #[error("no route leads to its files; restore the route with its path, origin and allow_hosts")]
    Unrouted,
    /// Its route does not read the cache.
    #[error("its route has cache = false; remove that setting")]
    Uncached,
    /// `allow` or `deny` refuses it, with this message.
    #[error("{0}; change the rule, or remove the version with rm")]
    Refused(String),
    /// Its route has lost the credentials that fetched it.
    #[error(
        "its route no longer has the credentials_file, certificate or request_headers that fetched it; restore them, or {REMEDY}"
    )]
    RouteCredentials,
    /// An own model, image or package has taken its name.
    #[error("an own {0} of that name hides it; remove one of them with rm")]
    OwnName(&'static str),
    /// It comes from the service, but its route reserves its name.
    #[error(
        "own_names reserves its name, and it is no own version; change the rule, or remove the version with rm. An image becomes an own one if you export and import it"
    )]
    Reserved,
    /// Its record lists this file, but its keep does not have it.
    #[error(
        "it lacks {0}, which was purged or was not in its bundle; import a complete bundle with --keep, or run warm --keep"
    )]
    LacksFile(String),
    /// The request for this path of a file or list fails.
    #[error("clients do not get {0} without the service; {REMEDY}")]
    Path(String),
    /// The request for this branch or tag fails.
    #[error("its tag {0} leads nowhere without the service; {REMEDY}")]
    Tag(String),
}

impl KeepFault {
    /// Whether a lost response would explain the fault.
    pub(crate) fn may_be_loss(&self) -> bool {
        matches!(self, Self::Path(_) | Self::Tag(_))
    }
}
