//! [`Setting`]: the keys of a mirror's route that an operator edits.
use crate::world::packages::Package;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Setting {
    Host,
    Path,
    FurtherOrigin,
    NextOrigin,
    AllowHosts,
    Ttl,
    NotFoundTtl,
    ServeStale,
    StaleWhileRevalidate,
    HostHeader,
    AllowAll,
    AllowOthers,
    DenyOthers,
    DenyAll,
    AllowClients,
    CredentialsFile,
    CaFile,
    ClientCert,
    TlsName,
    Proxy,
    RequestHeaders,
    ResponseHeaders,
    RewriteLocation,
    MaxObject,
    FillConnections,
    FetchAhead,
    XetFrom,
    Timeouts,
    Offline,
    NoRoute,
    PythonMirror,
    /// There is a mirror for each kind that is kept only by locks.
    LockMirrors,
    OwnNames,
    /// `keep_last = 2` and `keep_tags = ["v*"]`.
    Retention,
    /// Each mirror has a second route to its origin, which more clients may read.
    OpenRoutes,
    /// All versions of the package but its first, and the first own one.
    DenyVersions,
    /// Every version of the service is too young.
    MinAge,
    /// One version at its mirror among [`Self::LockMirrors`].
    DenyLocked(Package),
    /// One version of the image, by its digest.
    DenyImage(u8),
    /// Every crate but the first is too young.
    MinAgeOfCrates,
    /// The mirrors among [`Self::LockMirrors`] have credentials, and each has an open route before it.
    PrivateLockMirrors,
}

impl Setting {
    /// All but those that only the scenarios of own packages, of locks and of the rules for versions use.
    pub(crate) const ALL: [Self; 30] = [
        Self::Host,
        Self::Path,
        Self::FurtherOrigin,
        Self::NextOrigin,
        Self::AllowHosts,
        Self::Ttl,
        Self::NotFoundTtl,
        Self::ServeStale,
        Self::StaleWhileRevalidate,
        Self::HostHeader,
        Self::AllowAll,
        Self::AllowOthers,
        Self::DenyOthers,
        Self::DenyAll,
        Self::AllowClients,
        Self::CredentialsFile,
        Self::CaFile,
        Self::ClientCert,
        Self::TlsName,
        Self::Proxy,
        Self::RequestHeaders,
        Self::ResponseHeaders,
        Self::RewriteLocation,
        Self::MaxObject,
        Self::FillConnections,
        Self::FetchAhead,
        Self::XetFrom,
        Self::Timeouts,
        Self::Offline,
        Self::NoRoute,
    ];

    /// Whether it keeps clients or commands from their work, as the operator has asked.
    pub(crate) fn restricts(self) -> bool {
        matches!(
            self,
            Self::AllowOthers | Self::DenyAll | Self::MaxObject | Self::Offline | Self::NoRoute
        )
    }

    /// Whether the service may take it for a login. Files that were fetched with it are hidden without it.
    pub(crate) fn is_login(self) -> bool {
        matches!(self, Self::CredentialsFile | Self::ClientCert | Self::RequestHeaders)
    }

    /// Whether the ledger may recognize a mirror by it.
    pub(crate) fn is_address(self) -> bool {
        matches!(self, Self::Host | Self::Path | Self::HostHeader)
    }
}
