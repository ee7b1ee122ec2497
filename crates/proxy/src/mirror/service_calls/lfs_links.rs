//! [`LfsLinkCache`]: caches the download links from recent Git LFS batch responses. Hubs rate-limit batch requests, so the node must not
//! send one per file.
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use straightway_mirrors::{LfsBatch, LfsBatchResponse, LfsObject};

use crate::bounded_table::BoundedTable;
use crate::route::Route;

const MAX_LINKS: usize = 4096;
const MAX_LINK_BYTES: usize = 4096;
/// How long a Git LFS download link is reused. The time is short because reuse skips the service's access check, and access may have been
/// revoked.
const LINK_TTL: Duration = Duration::from_mins(1);

/// The download links from recent Git LFS batches. Their signatures grant access, so the links are never written to disk.
#[derive(Default)]
pub(crate) struct LfsLinkCache(BoundedTable<Arc<str>, MAX_LINKS>);

/// The route, repository and credentials for which a Git LFS download link was issued. Only requests that match all three may reuse it.
#[derive(Clone, Copy)]
pub(crate) struct LinkScope<'a> {
    pub(crate) route: &'a Route,
    pub(crate) repository: &'a str,
    /// The client's own credentials.
    pub(super) client_credentials: Option<&'a HeaderValue>,
}

impl LfsLinkCache {
    /// Replaces the cached download link of each object in `batch` with its new link from `links`. Removes the cached link of an object
    /// that the service now refuses.
    pub(crate) fn update(
        &self,
        scope: LinkScope<'_>,
        batch: &LfsBatch,
        links: Option<&LfsBatchResponse>,
    ) {
        for (object, link) in batch.with_links(links) {
            match link.filter(|link| link.len() <= MAX_LINK_BYTES) {
                Some(link) => self.0.insert(scope.key(object), link.into()),
                None => self.forget(scope, object),
            }
        }
    }

    /// Returns the cached download link for `object`, unless it has expired.
    ///
    /// Set `renews_access` if the request revalidates a user's access to a stored file. The link must then also be younger than the route's
    /// `ttl`.
    pub(super) fn link(
        &self,
        scope: LinkScope<'_>,
        object: &LfsObject,
        renews_access: bool,
    ) -> Option<Arc<str>> {
        let (link, age) = self.0.get(scope.key(object))?;
        let settings = &scope.route.settings;
        let ttl = settings.policy.default_lifetime.unwrap_or_default();
        if age >= LINK_TTL || renews_access && age >= ttl || settings.offline {
            // Remove the link. The service is asked next, and if it refuses access, the link must not remain usable.
            self.forget(scope, object);
            return None;
        }
        Some(link)
    }

    pub(crate) fn forget(&self, scope: LinkScope<'_>, object: &LfsObject) {
        self.0.remove(scope.key(object));
    }
}

impl std::fmt::Debug for LfsLinkCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LfsLinkCache").finish_non_exhaustive()
    }
}

impl<'a> LinkScope<'a> {
    /// The credentials to send to the service: the client's, or else the route's.
    pub(crate) fn credentials(self) -> Option<&'a HeaderValue> {
        self.client_credentials.or(self.route.settings.credentials.as_ref())
    }

    fn key(self, object: &LfsObject) -> impl std::hash::Hash {
        (self.route.id(), self.repository, self.credentials().map(HeaderValue::as_bytes), object)
    }
}
