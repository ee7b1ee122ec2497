//! [`MirrorBucket`]: a mirror as one S3 client sees it. It makes the client's requests to the mirror, and checks its rights.
use std::iter::once;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, HOST, LOCATION};
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use straightway_mirrors::{Family, HubQuery, HubRepository, HubRequest, Preset, UpstreamLocation};
use straightway_proxy::{Proxy, ProxyRequest, Reason, Route};
use straightway_s3::{ErrorCode, ModelFolder, S3Error};

use super::login::S3Identity;
use super::refusal;
use crate::auth::GuardedAction;
use crate::http::exchange::Exchange;
use crate::http::{admission, proxied, route_choice, text};
use crate::served::{ProxyCacheOutcome, RouteOutcome};

/// Maximum number of redirects to follow within a mirror, such as those for a renamed model.
const MAX_REDIRECTS: usize = 3;
const NO_BUCKET_MESSAGE: &str = "no mirror of Hugging Face has this name; use s3://huggingface/ORG/MODEL with path-style addressing \
                         (RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING=0)";

/// A model hub mirror, presented as a bucket to one S3 client. The `target` parameters of its methods are percent-encoded and relative to
/// the mirror's path.
pub(super) struct MirrorBucket<'a> {
    pub(super) name: String,
    pub(super) exchange: &'a Arc<Exchange>,
    pub(super) proxy: &'a Arc<Proxy>,
    pub(super) login: &'a S3Identity,
    pub(super) route: Arc<Route>,
    pub(super) preset: &'static dyn Preset,
    host: &'a str,
}

impl<'a> MirrorBucket<'a> {
    /// Returns one bucket for each model hub mirror that is reachable under the request's host.
    pub(super) fn all(
        exchange: &'a Arc<Exchange>,
        parts: &'a Parts,
        login: &'a S3Identity,
    ) -> Vec<Self> {
        let Some(proxy) = exchange.node().proxy() else { return Vec::new() };
        let host = route_choice::host_of(&parts.uri, &parts.headers);
        let routes = proxy.routes.load();
        let bucket_of = |route: &Arc<Route>| {
            let preset = route.preset().filter(|preset| preset.family() == Family::Hub)?;
            let matched_route = routes.choose(host, &route.settings.path).ok()??;
            let name = match route.settings.path.trim_matches('/') {
                "" => preset.about().name.to_owned(),
                path => path.replace('/', "-"),
            };
            Arc::ptr_eq(route, matched_route).then(|| Self {
                name,
                exchange,
                proxy,
                login,
                route: route.clone(),
                preset,
                host,
            })
        };
        routes.iter().filter_map(bucket_of).collect()
    }

    pub(super) fn find_by_name<'b>(buckets: &'b [Self], name: &str) -> Result<&'b Self, S3Error> {
        let found = buckets.iter().find(|bucket| bucket.name == name);
        found.ok_or_else(|| S3Error::new(ErrorCode::NoSuchBucket, NO_BUCKET_MESSAGE))
    }

    /// Checks that the bucket is visible to the client, which requires read access to at least one path in it.
    pub(super) fn check_visible(&self) -> Result<(), S3Error> {
        let Err(refusal) = self.check_read_access("") else { return Ok(()) };
        let boundary_paths = self
            .exchange
            .node()
            .tokens
            .access_boundaries(&self.build_parts(Method::GET, "")?.headers);
        let is_readable = |path: &str| {
            let target = text::encode_path(path).to_string();
            self.build_parts(Method::GET, &target).is_ok_and(|parts| self.route_of(&parts).is_ok())
                && self.check_read_access(&target).is_ok()
        };
        let mut paths_in_bucket =
            boundary_paths.iter().filter_map(|path| path.strip_prefix(&self.route.settings.path));
        if paths_in_bucket.any(is_readable) { Ok(()) } else { Err(refusal) }
    }

    /// Checks that the client may list the files of the model revision in `folder`.
    pub(super) fn check_folder(&self, folder: &ModelFolder) -> Result<(), S3Error> {
        self.check_list(&HubRepository::from_name(folder.repository()), &folder.encoded_revision())
    }

    /// Checks that the client may list the files of `revision`, which requires read access to those files. If the hub's listing endpoint is
    /// private, the client also needs a token for either that endpoint or the files.
    fn check_list(&self, repository: &HubRepository, revision: &str) -> Result<(), S3Error> {
        let files_path = format!("{}{revision}/", repository.files_path());
        self.check_read_access(&files_path)?;
        let Err(refusal) = self.check_read_access(&repository.list_path(revision)) else {
            return Ok(());
        };
        let Parts { uri, headers, .. } = self.build_parts(Method::GET, &files_path)?;
        let tokens = &self.exchange.node().tokens;
        tokens.authorize_any(&headers, once(GuardedAction::Read(uri.path()))).map_err(|_| refusal)
    }

    /// Checks that the node's private paths and `allow_clients` lists let the client read `target`.
    pub(super) fn check_read_access(&self, target: &str) -> Result<(), S3Error> {
        let rejection =
            admission::check_read_access(self.exchange, &self.build_parts(Method::GET, target)?);
        match (rejection, &self.login.bearer) {
            (None, _) => Ok(()),
            (Some(problem), Err(error)) if problem.status() == StatusCode::UNAUTHORIZED => {
                Err(error.clone())
            }
            (Some(problem), _) => Err(refusal::from_problem(problem)),
        }
    }

    /// Builds an internal request to the mirror. Only the host is copied from the client's request, so the S3 signature cannot leak to the
    /// hub.
    pub(super) fn build_parts(&self, method: Method, target: &str) -> Result<Parts, S3Error> {
        let uri = format!("{}{target}", self.route.settings.path);
        let mut request = Request::builder().method(method).uri(uri).header(HOST, self.host);
        if let Ok(bearer) = &self.login.bearer {
            request = request.header(AUTHORIZATION, bearer);
        }
        let request = request
            .body(())
            .map_err(|error| S3Error::new(ErrorCode::InvalidURI, error.to_string()))?;
        Ok(request.into_parts().0)
    }

    /// Returns the mirror's route for a request built by [`Self::build_parts`]. Fails if a different route matches the path, because that
    /// route has its own permissions.
    pub(super) fn route_of(&self, parts: &Parts) -> Result<Arc<Route>, S3Error> {
        let route = route_choice::find_route(self.exchange.node(), self.proxy, parts)
            .map_err(refusal::from_problem)?;
        let route = route.filter(|route| {
            route.preset() == Some(self.preset) && route.settings.path == self.route.settings.path
        });
        route.ok_or_else(|| {
            S3Error::new(ErrorCode::AccessDenied, "another route of the node takes this path")
        })
    }

    pub(super) fn build_request(&self, parts: Parts) -> Result<Arc<ProxyRequest>, S3Error> {
        Ok(proxied::build_request(self.exchange, self.route_of(&parts)?, parts))
    }

    /// Fetches an API document or a file's headers from the mirror, following redirects. Returns the response and the final target. The
    /// caller must have checked access to the initial `target`.
    pub(super) async fn fetch(
        &self,
        method: Method,
        mut target: String,
    ) -> Result<(Response<Bytes>, String), S3Error> {
        for _ in 0..=MAX_REDIRECTS {
            let parts = self.build_parts(method.clone(), &target)?;
            if let Some(head) = self.cached_head(&parts) {
                return Ok((head, target));
            }
            let request = self.build_request(parts)?;
            let response = self.proxy.read_document(&request).await;
            let (response, result) = response.map_err(|error| {
                self.record_subrequest(ProxyCacheOutcome::Failed, Some(Reason::OriginError));
                refusal::from_document_error(&error)
            })?;
            self.record_subrequest(result.served, result.reason);
            if response.status() == StatusCode::OK {
                return Ok((response, target));
            }
            let Some((redirect_target, hub_request)) = self.parse_redirect(response.headers())
            else {
                return Err(refusal::from_response(
                    response.status(),
                    response.headers(),
                    self.has_hub_login(),
                ));
            };
            match hub_request.question {
                HubQuery::File(_) => self.check_read_access(&redirect_target)?,
                _ => self.check_list(&hub_request.repository, &hub_request.revision)?,
            }
            target = redirect_target;
        }
        Err(refusal::unavailable("the hub redirects too often; use the model's present name"))
    }

    pub(super) fn has_hub_login(&self) -> bool {
        self.route.settings.credentials.is_some()
    }

    pub(super) fn record_subrequest(&self, served: ProxyCacheOutcome, reason: Option<Reason>) {
        self.exchange.record_s3_subrequest(RouteOutcome { route: self.route.id(), served, reason });
    }

    /// Serves a `HEAD` request from this thread's cache of recent responses, or returns `None`. This speeds up S3 range reads, each of
    /// which starts with a `HEAD` for the same file.
    fn cached_head(&self, parts: &Parts) -> Option<Response<Bytes>> {
        if parts.method != Method::HEAD {
            return None;
        }
        let (hit, mirror_hit) = self.proxy.find_hot(parts, self.exchange.is_https())?;
        let result = mirror_hit.filter(|_| hit.status == StatusCode::OK)?.result;
        self.record_subrequest(result.served, result.reason);
        let mut head = Response::new(Bytes::new());
        *head.headers_mut() = hit.fields;
        Some(head)
    }

    /// Parses a redirect's `Location` header. Returns the target relative to the mirror's path, and the model hub request that it
    /// represents. Returns `None` unless it is a hub request within this mirror.
    fn parse_redirect(&self, headers: &HeaderMap) -> Option<(String, HubRequest)> {
        let location: Uri = headers.get(LOCATION)?.to_str().ok()?.parse().ok()?;
        if location.authority().is_some_and(|host| host.as_str() != self.host) {
            return None;
        }
        let target = location.path_and_query()?.as_str().strip_prefix(&self.route.settings.path)?;
        Some((target.to_owned(), self.parse_target(target)?))
    }

    pub(super) fn parse_target(&self, target: &str) -> Option<HubRequest> {
        let path = target.split('?').next()?.to_owned();
        HubRequest::of(self.preset, &UpstreamLocation { host: None, path, query: None })
    }
}
