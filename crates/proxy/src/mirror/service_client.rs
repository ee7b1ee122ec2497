//! [`ServiceClient`]: what the node remembers between its requests to the mirrored services.
use std::sync::Arc;

use super::centre_probe::CentreProbes;
use super::entry_cache::MirrorEntries;
use super::lfs::LfsClient;
use super::redirects::RedirectCache;
use super::revoked::RevocationDetector;
use crate::upstream::TokenCache;

/// The logins, links and refusals that the requests to all services share.
#[derive(Debug)]
pub(crate) struct ServiceClient {
    pub(super) entries: Arc<MirrorEntries>,
    pub(super) tokens: TokenCache,
    pub(super) redirects: RedirectCache,
    pub(super) denials: RevocationDetector,
    pub(super) centre: Arc<CentreProbes>,
    pub(crate) lfs: LfsClient,
}

impl ServiceClient {
    pub(super) fn new(entries: Arc<MirrorEntries>) -> Self {
        let centre = Arc::new(CentreProbes::new(entries.cache.clone()));
        Self {
            lfs: LfsClient::new(entries.origins.clone(), centre.clone()),
            entries,
            tokens: TokenCache::default(),
            redirects: RedirectCache::default(),
            denials: RevocationDetector::default(),
            centre,
        }
    }
}
