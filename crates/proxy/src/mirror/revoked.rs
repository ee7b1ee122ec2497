//! [`DeniedLogins`]: tells the 404 for a revoked login from the withdrawal of kept content.
//!
//! One answer cannot show the difference. But withdrawn content is served to no login, so a success for another one after the 404 does.
//! The denied login then loses its stored response for that URL. Its next 404 counts as a refusal, which ends its access to the whole
//! repository. That waits for the second 404, because the first may have been a fault, and this login may have the only names of kept files.
use std::time::Instant;

use http::{HeaderName, Method, Response, StatusCode};
use straightway_caching::ResponseDirectives;
use straightway_mirrors::HubRequest;

use crate::bounded_table::BoundedTable;
use crate::cache::service::HttpCache;
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorStep;
use crate::upstream::{FromBackup, OriginBody, StatusClass};

/// The header that carries the service's status in an answer that was turned into a 403. The cache and the members of
/// all versions take that for a refusal.
const SERVICE_STATUS: HeaderName = HeaderName::from_static("straightway-service-status");
/// Entries of each table. A forgotten one delays the verdict until both logins have asked again.
const MAX_ENTRIES: usize = 16 * 1024;
/// Maximum number of stored responses that are noted for one URL.
const MAX_KEYS: usize = 8;

/// Tracks which logins the service has recently denied or served. The *scope* of an answer is a kept URL, or a
/// repository that its hub reports as unknown.
#[derive(Debug, Default)]
pub(super) struct DeniedLogins {
    /// By scope and login: when the first denial since its last success has arrived.
    denied: BoundedTable<Instant, MAX_ENTRIES>,
    /// By scope: when the last successful request was sent.
    served: BoundedTable<Instant, MAX_ENTRIES>,
    /// By URL: the keys of the responses that stand in for a denial, each with its time.
    standing_in: BoundedTable<Vec<(String, Instant)>, MAX_ENTRIES>,
}

impl DeniedLogins {
    /// Notes the answer to a step that was sent at `sent`, and turns it into a refusal if its login is revoked.
    pub(super) async fn judge(
        &self,
        cache: &HttpCache,
        request: &ProxyRequest,
        sent: Instant,
        answer: &mut Response<OriginBody>,
    ) {
        let Some((preset, mirrored)) = request.preset().zip(request.mirrored.as_deref()) else {
            return;
        };
        let status = answer.status();
        let fields = answer.headers();
        let located = &mirrored.located;
        if answer.extensions().get::<FromBackup>().is_some()
            || HubRequest::is_absent(status, fields)
        {
            return;
        }
        let route = &request.route.settings.path;
        let login = &mirrored.credentials;
        let key = request.key();
        let store = &cache.store;
        let url = store.is_kept_anywhere(key).then_some((
            route,
            &*located.target.key,
            located.resource.accept,
        ));
        let hub = HubRequest::of(preset, &located.place).map(|hub| hub.repository.api_path());
        let repository = hub.as_deref().map(|path| (route, &*located.root, path));
        let form = (url, matches!(mirrored.step, MirrorStep::Name));
        if StatusClass::of(status) == StatusClass::Missing {
            let repository = repository.filter(|_| HubRequest::is_withdrawn(status, fields, true));
            let now = Instant::now();
            let mut is_revoked = false;
            for scope in url.into_iter().chain(repository) {
                match self.denied.get((scope, login)) {
                    Some((first, _)) => {
                        is_revoked |= self.served.get(scope).is_some_and(|(last, _)| first < last);
                    }
                    None => self.denied.insert((scope, login), now),
                }
            }
            if is_revoked {
                answer.headers_mut().insert(SERVICE_STATUS, status.as_u16().into());
                *answer.status_mut() = StatusCode::FORBIDDEN;
            } else if url.is_some() && store.may_hold(key) {
                let (mut keys, _) = self.standing_in.get(form).unwrap_or_default();
                if keys.len() < MAX_KEYS && keys.iter().all(|(known, _)| known != key) {
                    keys.push((key.to_owned(), now));
                    self.standing_in.insert(form, keys);
                }
            }
        // A response that must not be stored may be a login page.
        } else if matches!(status.as_u16(), 200 | 304)
            && !ResponseDirectives::of(fields, &[]).no_store
        {
            for scope in url.into_iter().chain(repository) {
                self.denied.remove((scope, login));
                self.served.insert(scope, sent);
            }
            for (other, denied) in self.standing_in.remove(form).unwrap_or_default() {
                // A `HEAD` stores nothing that could take its place.
                if other != key && denied < sent && request.method == Method::GET {
                    cache.invalidate_stale(&other, true).await;
                }
            }
        }
    }
}

/// Gives a client the status that the service has sent.
pub(super) fn restore_status(head: &mut Response<()>) {
    if head.status() == StatusCode::FORBIDDEN
        && let Some(status) = head.headers_mut().remove(SERVICE_STATUS)
    {
        *head.status_mut() = if status == "410" { StatusCode::GONE } else { StatusCode::NOT_FOUND };
    }
}
