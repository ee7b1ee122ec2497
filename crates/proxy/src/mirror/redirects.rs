//! [`RedirectCache`]: caches the signed URLs to which a service redirects downloads, so that later range requests skip the redirect.
use std::sync::Arc;
use std::time::Duration;

use crate::bounded_table::BoundedTable;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::upstream::LastRedirect;

const MAX_BODIES: usize = 1024;
/// How long a cached redirect target is reused, unless its server rejects it earlier.
const REDIRECT_TTL: Duration = Duration::from_mins(10);

/// Caches the URL to which the service last redirected a download, per body version, path and set of credentials.
#[derive(Debug, Default)]
pub(super) struct RedirectCache(BoundedTable<Arc<LastRedirect>, MAX_BODIES>);

impl RedirectCache {
    /// Returns the cache slot for the URL to which the origin redirects this download. Requests for the same version of a file share the
    /// slot. Only [`MirrorStep::Body`] requests have a slot, because the content of other URLs may change.
    pub(super) fn for_body(
        &self,
        request: &ProxyRequest,
        mirror_request: &MirrorRequest,
    ) -> Option<Arc<LastRedirect>> {
        let MirrorStep::Body(_) = mirror_request.step else { return None };
        let key = (
            request.route.id(),
            request.key(),
            &mirror_request.located.target.key,
            &mirror_request.credentials,
        );
        if let Some((cached_slot, _)) = self.0.get(key).filter(|(_, age)| *age < REDIRECT_TTL) {
            return Some(cached_slot);
        }
        let new_slot = Arc::<LastRedirect>::default();
        self.0.insert(key, new_slot.clone());
        Some(new_slot)
    }
}
