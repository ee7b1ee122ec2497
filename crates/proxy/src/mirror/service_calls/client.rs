//! [`ServiceClient`]: what the node remembers between its requests to the mirrored services.
use std::sync::Arc;

use super::centre_probe::CentreProbes;
use super::lfs::LfsClient;
use super::redirects::RedirectCache;
use super::revocations::RevocationDetector;
use crate::mirror::entries::MirrorEntries;
use crate::upstream::TokenCache;

/// The logins, links and refusals that the requests to all services share.
#[derive(Debug)]
pub(crate) struct ServiceClient {
    pub(crate) entries: Arc<MirrorEntries>,
    pub(crate) tokens: TokenCache,
    pub(crate) redirects: RedirectCache,
    pub(crate) denials: RevocationDetector,
    pub(super) centre: Arc<CentreProbes>,
    pub(crate) lfs: LfsClient,
}

impl ServiceClient {
    pub(crate) fn new(entries: Arc<MirrorEntries>) -> Self {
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
