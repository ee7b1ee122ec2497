//! [`EntryFiller`]: the mirror as the origin of its own entries.
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use http::{StatusCode, request};
use straightway_mirrors::{Family, HubRequest};

use super::fetch::{EntryFetch, OriginResult, to_origin_result};
use super::hub_fetch::HubFetch;
use super::prefetcher::Prefetcher;
use super::revoker::Revoker;
use crate::mirror::entries::{MirrorEntries, fields};
use crate::mirror::hub::Hub;
use crate::mirror::kept::OwnNames;
use crate::mirror::package::PackageIndexes;
use crate::mirror::service_calls::ServiceClient;
use crate::request::{ProxyRequest, StepOrigin};
use crate::upstream::fields::apply_response_headers;
use crate::upstream::{FromBackup, OriginError};

/// Makes the entries that the cache lacks or has to revalidate.
#[derive(Debug)]
pub(crate) struct EntryFiller {
    pub(crate) entries: Arc<MirrorEntries>,
    pub(crate) own_names: OwnNames,
    pub(crate) calls: Arc<ServiceClient>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) indexes: Arc<PackageIndexes>,
    pub(crate) prefetcher: Arc<Prefetcher>,
}

impl StepOrigin for EntryFiller {
    fn make_entry(
        self: Arc<Self>,
        request: &ProxyRequest,
        request::Parts { method, headers, .. }: request::Parts,
    ) -> BoxFuture<'_, OriginResult> {
        Box::pin(async move {
            let Some((preset, mirror_request)) =
                request.preset().zip(request.mirror_request.as_deref())
            else {
                return Err(OriginError::ResponseRejected(
                    "the request is not a step of a mirror".into(),
                ));
            };
            // Requests for an own name must not reach the service. Check here too, because prefetches, repairs and requests from other
            // members skip the check for client requests.
            if self.own_names.is_about_own_name(request).await {
                return Err(OriginError::OwnName);
            }
            let hub_request = HubRequest::of(preset, &mirror_request.located.place);
            let fetch = EntryFetch {
                entries: &self.entries,
                calls: &self.calls,
                hub: &self.hub,
                indexes: &self.indexes,
                request,
                mirror_request,
                preset,
                hub_request: hub_request.as_ref(),
            };
            let revoker =
                Revoker { reader: fetch.reader(), denials: &self.calls.denials, mirror_request };
            let mut response = match preset.family() {
                Family::Hub => {
                    Box::pin(HubFetch { fetch, revoker }.derive_or_fetch(method, headers)).await?
                }
                Family::Image | Family::Package(_) => {
                    let sent_at = Instant::now();
                    let result = Box::pin(fetch.fetch_and_normalize(method, headers)).await;
                    revoker.judge(sent_at, to_origin_result(result)).await?
                }
            };
            // A mirror should serve stale responses in any outage, but the caching rules allow that only for some statuses. Convert the
            // other outage statuses to 502.
            if fields::is_outage(response.status())
                && !matches!(response.status().as_u16(), 429 | 502..=504)
            {
                *response.status_mut() = StatusCode::BAD_GATEWAY;
            }
            let header_rules = &request.route.settings.response_headers;
            apply_response_headers(response.status(), response.headers_mut(), header_rules);
            // Ignore an error from a backup origin, because it may only mean that the backup lacks the file.
            if response.status().as_u16() < 400
                || response.extensions().get::<FromBackup>().is_none()
            {
                self.prefetcher
                    .prefetch_metadata(request, response.status(), response.headers())
                    .await;
            }
            Ok(response)
        })
    }
}
