//! [`RedirectCache`]: where a service redirects to. One signed URL serves the `GET` and all slices of a login.
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use straightway_mirrors::StorageForm;

use crate::bounded_table::BoundedTable;
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorRequest;
use crate::upstream::LastRedirect;

const MAX_BODIES: usize = 1024;
/// How long a link is reused, unless its server rejects it earlier. The hub signs its links for this time.
const REDIRECT_TTL: Duration = Duration::from_hours(1);

#[derive(Debug, Default)]
pub(crate) struct RedirectCache {
    /// The URL to which the service has last redirected a download, for each version of a file and each login.
    links: BoundedTable<Arc<LastRedirect>, MAX_BODIES>,
}

impl RedirectCache {
    /// Returns the link's slot for the version with `etag`. If that is a digest, all paths of a blob in its repository share the slot.
    pub(crate) fn slot(
        &self,
        request: &ProxyRequest,
        mirror_request: &MirrorRequest,
        etag: &HeaderValue,
        is_digest: bool,
    ) -> Arc<LastRedirect> {
        let located = &mirror_request.located;
        let repository = request
            .preset()
            .filter(|_| is_digest && mirror_request.form() == StorageForm::Blob)
            .and_then(|preset| preset.repository(mirror_request.path()));
        let file =
            (&located.root, repository.unwrap_or(mirror_request.key()), &located.place.query, etag);
        self.links.get_or_renew(
            (request.route.table_id, request.route.id(), file, &mirror_request.credentials),
            |_, age| age < REDIRECT_TTL,
        )
    }
}
