//! [`RevocationDetector`]: decides whether a 404 for kept content means that a user's access was revoked, or that the content was withdrawn.
//!
//! One response cannot show the difference. But withdrawn content is served to no user, so a later success for another user proves a
//! revocation. The denied user then loses the stored response for that URL. That user's next 404 counts as a refusal, which ends access to
//! the whole repository. Two 404s are required because the first may be a transient fault, and this user's cache entries may be the only
//! references to kept files.
use std::time::Instant;

use http::{Method, Response, StatusCode};
use straightway_caching::ResponseDirectives;
use straightway_mirrors::HubRequest;

use crate::bounded_table::BoundedTable;
use crate::cache::service::HttpCache;
use crate::mirror::responses::SERVICE_STATUS;
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorStep;
use crate::upstream::{FromBackup, OriginBody, StatusClass};

/// Maximum number of entries in each table of [`RevocationDetector`]. A revocation is detected when the service denies one user and then serves
/// another. If an entry is evicted, detection is delayed until both users have sent new requests.
const MAX_ENTRIES: usize = 16 * 1024;
/// Maximum number of cache keys remembered per URL. These keys identify cached responses that the node still serves although the service
/// now returns a 404 or 410.
const MAX_KEYS: usize = 8;

/// Tracks which credentials the service has recently denied or accepted, to detect revoked access. Results are tracked per kept URL and per
/// hub repository.
#[derive(Debug, Default)]
pub(crate) struct RevocationDetector {
    /// The time of the first 404 or 410 since the last success, per URL or repository and per set of credentials.
    first_denials: BoundedTable<Instant, MAX_ENTRIES>,
    /// The time of the latest of those, per URL or repository.
    last_denials: BoundedTable<Instant, MAX_ENTRIES>,
    /// The time when the last successful request was sent, per URL or repository.
    last_successes: BoundedTable<Instant, MAX_ENTRIES>,
    /// For each URL, the keys of cached responses that are still served despite a 404 or 410, each with the time of that error.
    stale_served_keys: BoundedTable<Vec<(String, Instant)>, MAX_ENTRIES>,
}

impl RevocationDetector {
    /// Whether a hub has hidden the repository from one login, and has not served another since. Only its next answer can tell why.
    pub(crate) fn awaits_answer(
        &self,
        request: &ProxyRequest,
        root: &str,
        hub_request: &HubRequest,
    ) -> bool {
        let api_path = hub_request.repository.api_path().to_ascii_lowercase();
        let scope = (&request.route.settings.path, root, &*api_path);
        self.last_denials.get(scope).is_some_and(|(denied_at, _)| {
            self.last_successes.get(scope).is_none_or(|(served_at, _)| served_at < denied_at)
        })
    }

    /// Records the service's response to a request whose send time is `sent_at`. Converts a 404 or 410 to a 403 if the request's
    /// credentials turn out to be revoked.
    pub(crate) async fn detect_revocation(
        &self,
        cache: &HttpCache,
        request: &ProxyRequest,
        sent_at: Instant,
        response: &mut Response<OriginBody>,
    ) {
        let Some((preset, mirror_request)) =
            request.preset().zip(request.mirror_request.as_deref())
        else {
            return;
        };
        let status = response.status();
        let headers = response.headers();
        let located = &mirror_request.located;
        if response.extensions().get::<FromBackup>().is_some()
            || HubRequest::is_absent(status, headers)
        {
            return;
        }
        let route_path = &request.route.settings.path;
        let credentials = &mirror_request.credentials;
        let key = request.key();
        let store = &cache.store;
        let url_scope = store.is_kept_anywhere(key).then_some((
            route_path,
            &*located.target.key,
            located.resource.accept,
        ));
        let hub = HubRequest::of(preset, &located.place)
            .map(|hub| hub.repository.api_path().to_ascii_lowercase());
        let repository_scope = hub.as_deref().map(|path| (route_path, &*located.root, path));
        let form_key = (url_scope, matches!(mirror_request.step, MirrorStep::Name));
        if StatusClass::from_status(status) == StatusClass::Missing {
            let repository_scope =
                repository_scope.filter(|_| HubRequest::is_withdrawn(status, headers, true));
            let now = Instant::now();
            let mut is_revoked = false;
            for scope in url_scope.into_iter().chain(repository_scope) {
                if let Some((first_denial, _)) = self.first_denials.get((scope, credentials)) {
                    is_revoked |= self
                        .last_successes
                        .get(scope)
                        .is_some_and(|(last_success, _)| first_denial < last_success);
                } else {
                    self.first_denials.insert((scope, credentials), now);
                    self.last_denials.insert(scope, now);
                }
            }
            if is_revoked {
                response.headers_mut().insert(SERVICE_STATUS, status.as_u16().into());
                *response.status_mut() = StatusCode::FORBIDDEN;
            } else if url_scope.is_some() && store.may_contain(key) {
                let (mut keys, _) = self.stale_served_keys.get(form_key).unwrap_or_default();
                if keys.len() < MAX_KEYS && keys.iter().all(|(listed_key, _)| listed_key != key) {
                    keys.push((key.to_owned(), now));
                    self.stale_served_keys.insert(form_key, keys);
                }
            }
        // A `no-store` response does not count as a success, because it may be a login page.
        } else if matches!(status.as_u16(), 200 | 304)
            && !ResponseDirectives::of(headers, &[]).no_store
        {
            for scope in url_scope.into_iter().chain(repository_scope) {
                self.first_denials.remove((scope, credentials));
                self.last_successes.insert(scope, sent_at);
            }
            for (other_key, denied_at) in
                self.stale_served_keys.remove(form_key).unwrap_or_default()
            {
                // Remove the denied user's response only after a `GET`, because a `HEAD` stores no response that could replace it.
                if other_key != key && denied_at < sent_at && request.method == Method::GET {
                    cache.invalidate_stale(&other_key, true).await;
                }
            }
        }
    }
}
