//! Detects whether a mirror's origin is a centre (an upstream Straightway mirror), and learns its [`CentreUrls`].
//!
//! A Straightway entry in `Cache-Status` is not proof, because the upstream node may be a plain cache in front of a service. But most
//! services send no such entry, and so need no probe.
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use http::header::{AUTHORIZATION, HOST, USER_AGENT, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri};

use super::attempts::Attempts;
use crate::cache::service::HttpCache;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::fields::{has_passed_node, is_outage};
use crate::request::ProxyRequest;
use crate::route::{CENTRE_PROBE_PATH, CentreUrls, MIRROR_URL_HEADER, Route};
use crate::upstream::{
    NODE_USER_AGENT, OriginBody, OriginClient, OriginError, RequestBody, RequestedUrl, no_body,
};

/// How long a probe may delay a request. Some clients give up after ten seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(8);
/// If a probe takes this long and does not identify the origin as a Straightway mirror, later probes run in the background.
const SLOW_PROBE_THRESHOLD: Duration = Duration::from_secs(1);

/// Sends the probes, and lets concurrent requests share one.
#[derive(Debug)]
pub(super) struct CentreProbes {
    cache: Arc<HttpCache>,
    attempts: Attempts,
}

impl CentreProbes {
    pub(super) fn new(cache: Arc<HttpCache>) -> Self {
        Self { cache, attempts: Attempts::default() }
    }

    /// Sends `request` to the origin, and detects whether the origin is another Straightway mirror. If so, records that mirror's public address
    /// before returning, so that links in the response can be mapped.
    pub(super) async fn send_and_detect_centre(
        &self,
        client: &OriginClient,
        route: &Route,
        request: Request<RequestBody>,
    ) -> Result<Response<OriginBody>, OriginError> {
        let credentials = request.headers().get(AUTHORIZATION).cloned();
        let response = client.send(route, request).await?;
        if route.needs_centre_probe() {
            let is_serving = response.status().is_success();
            if has_passed_node(response.headers()) || is_serving && route.has_centre() {
                let is_centre =
                    Box::pin(self.probe(client, route, credentials.as_ref(), is_serving)).await;
                // Record the negative result, so that an origin that serves files but fails the probe is not probed again for every file.
                if is_serving && !is_centre {
                    route.note_centre(None);
                }
            } else if is_serving {
                route.note_centre(None);
            }
        }
        Ok(response)
    }

    /// Whether the origin is a centre (an upstream Straightway mirror). If so, requests for other hosts go through the origin too. May probe
    /// the origin with `credentials`.
    pub(super) async fn is_origin_centre(
        self: &Arc<Self>,
        request: &ProxyRequest,
        credentials: Option<&HeaderValue>,
    ) -> bool {
        let route = &*request.route;
        if route.has_centre() || !route.needs_centre_probe() {
            return route.has_centre();
        }
        if route.waits_for_probe() {
            let client = self.cache.origins.client_for(request);
            let started_at = Instant::now();
            let is_centre = Box::pin(self.probe(client, route, credentials, false)).await;
            if !is_centre && started_at.elapsed() >= SLOW_PROBE_THRESHOLD {
                route.try_begin_probe();
            }
            return is_centre;
        }
        if route.try_begin_probe() {
            let probes = self.clone();
            let request = request.subrequest(Method::HEAD, HeaderMap::new());
            let credentials = credentials.cloned();
            self.cache.background.spawn(async move {
                let client = probes.cache.origins.client_for(&request);
                Box::pin(probes.probe(client, &request.route, credentials.as_ref(), false)).await;
            });
        }
        false
    }

    /// Runs [`Self::probe_and_record`], or waits for the result of an equal probe that is running.
    async fn probe(
        &self,
        client: &OriginClient,
        route: &Route,
        credentials: Option<&HeaderValue>,
        is_serving: bool,
    ) -> bool {
        let attempt = async {
            // Another probe may have ended since the caller's check.
            if !route.needs_centre_probe() {
                return (route.has_centre(), Duration::ZERO);
            }
            (self.probe_and_record(client, route, credentials, is_serving).await, Duration::ZERO)
        };
        let key = ("centre", route.table_id, route.id(), credentials, is_serving);
        self.attempts.run_once(key, attempt.boxed()).await
    }

    /// Probes whether the origin is a centre (an upstream Straightway mirror), and records a conclusive result. Returns whether to treat the
    /// origin as a centre for this request.
    ///
    /// `is_serving` is true if the origin has just sent content. Only then does a 4xx reply to the probe prove that the origin is no longer a
    /// centre. Otherwise the 4xx may come from a reverse proxy whose backend is down.
    async fn probe_and_record(
        &self,
        client: &OriginClient,
        route: &Route,
        credentials: Option<&HeaderValue>,
        is_serving: bool,
    ) -> bool {
        let failure_message = "the origin does not say whether it is a mirror";
        let Some(mut head) = send_probe(client, route, None).await.ok_or_log(failure_message)
        else {
            return false;
        };
        if wants_node_token(head.headers()) {
            let is_authorized = |head: &Response<()>| {
                !matches!(head.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
            };
            // Treat the origin as a centre even if the token is missing or wrong. Otherwise the request would bypass the centre.
            let Some(authorized_head) = send_probe(client, route, credentials)
                .await
                .ok_or_log(failure_message)
                .filter(is_authorized)
            else {
                return true;
            };
            head = authorized_head;
        }
        if !is_outage(head.status()) {
            let centres_file = &self.cache.store.centres;
            let centre = parse_centre(&head);
            if let Some(CentreUrls { origin, public_url: public }) = &centre {
                centres_file.set(origin.to_string(), Some(public.to_string())).await;
            } else if is_serving
                && head.status().is_client_error()
                && let Some(former_centre) = route.take_centre()
            {
                centres_file.set(former_centre.origin.to_string(), None).await;
            }
            route.note_centre(centre);
        }
        route.has_centre()
    }
}

/// Sends the `HEAD` request that tests whether the origin is a Straightway mirror.
async fn send_probe(
    client: &OriginClient,
    route: &Route,
    credentials: Option<&HeaderValue>,
) -> Result<Response<()>, OriginError> {
    let target = route
        .target_below(CENTRE_PROBE_PATH)
        .ok_or_else(|| OriginError::Unreachable("the route has no URL for the probe".into()))?;
    let mut request = Request::new(no_body());
    *request.method_mut() = Method::HEAD;
    *request.uri_mut() = target.path_and_query.into();
    request.headers_mut().extend([(HOST, target.host), (USER_AGENT, NODE_USER_AGENT)]);
    request.headers_mut().extend(credentials.map(|value| (AUTHORIZATION, value.clone())));
    let response = tokio::time::timeout(PROBE_TIMEOUT, client.send(route, request))
        .await
        .map_err(|_| OriginError::TimedOut)?;
    Ok(response?.map(drop))
}

fn parse_centre(head: &Response<()>) -> Option<CentreUrls> {
    let public_url: Uri = head.headers().get(MIRROR_URL_HEADER)?.to_str().ok()?.parse().ok()?;
    let RequestedUrl(probe_url) = head.extensions().get::<RequestedUrl>()?;
    let origin: Uri = probe_url.to_string().strip_suffix(CENTRE_PROBE_PATH)?.parse().ok()?;
    let is_folder = public_url.scheme().is_some() && public_url.path().ends_with('/');
    is_folder.then_some(CentreUrls { origin, public_url })
}

fn wants_node_token(headers: &HeaderMap) -> bool {
    let mut lines = headers.get_all(WWW_AUTHENTICATE).iter();
    lines.any(|line| line.as_bytes().ends_with(b" realm=\"straightway\""))
}
