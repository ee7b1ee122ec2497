//! [`MirrorSite`]: selects the mirror for an import or export, and builds the cache requests for its files.
use std::sync::Arc;

use http::header::{ACCEPT_RANGES, ETAG};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Uri};
use straightway_mirrors::record::{RecordKind, RecordedFile};
use straightway_mirrors::{Digest, Form};

use super::error::TransferError;
use crate::mirror::keys;
use crate::mirror::service::MirrorService;
use crate::request::mirrored::{
    BodyName, DIGEST_HEADER, LENGTH_HEADER, MirrorRequest, MirrorStep, set_header,
};
use crate::request::{ClientInfo, ProxyRequest};
use crate::route::{HostPattern, MirrorRouting, Route, Routes, spelling};

/// The host, route and credentials of the user who runs an import or export.
#[derive(Debug, Clone, Default)]
pub struct BundleOperator {
    /// The host name through which the user reaches the node. It is matched against the `host` setting of the routes.
    pub host: String,
    /// The name of the only route to use. If `None`, the route is chosen by the artifact's kind.
    pub route: Option<String>,
    /// The user's `Authorization` header. Other members require it for private paths.
    pub token: Option<HeaderValue>,
}

/// The mirror that an import writes to, or an export reads from.
#[derive(Debug)]
pub struct MirrorSite {
    mirrors: Arc<MirrorService>,
    routes: Arc<Routes>,
    /// An anonymous request that serves as the template for each file's cache request.
    client: ProxyRequest,
}

/// Selects one of the cache entries that a mirror may have for a path.
#[derive(Debug, Clone)]
pub enum ResponseForm {
    /// The public name entry (a bodiless response that points to a shared body), which gives all clients access to the file.
    Name,
    /// Any response with a body, regardless of the credentials that fetched it.
    Any,
    /// The file with this digest and length.
    Bytes(Digest, u64),
}

impl ResponseForm {
    /// Selects the body with the digest and size of `file`.
    pub fn of(file: &RecordedFile) -> Self {
        Self::Bytes(file.digest.clone(), file.size)
    }
}

impl MirrorSite {
    /// Finds the mirror for an import or export.
    ///
    /// Uses `operator.route` if it is set. Otherwise considers the mirrors of `kind` that serve `operator.host`, and picks the mirror at
    /// `path`, or else the first.
    pub(crate) fn find(
        (mirrors, routes): (&Arc<MirrorService>, &Arc<Routes>),
        operator: &BundleOperator,
        kind: RecordKind,
        path: Option<&str>,
    ) -> Result<Self, TransferError> {
        let is_of_kind = |route: &&Arc<Route>| {
            route.preset().is_some_and(|preset| preset.about().name == kind.name())
        };
        let reaches =
            |route: &Arc<Route>, host| is_chosen_route(routes, route, host, &route.settings.path);
        let mut of_kind = routes.iter().filter(is_of_kind);
        let mut host = operator.host.as_str();
        let route = if let Some(name) = &operator.route {
            // Never fall back from the named route to another one, which different clients may be able to read.
            let route = of_kind.find(|route| **route.name() == **name);
            let route = route.ok_or_else(|| TransferError::NoRoute(name.clone(), kind.name()))?;
            if let Some(HostPattern::Exact(route_host)) = &route.settings.host
                && !reaches(route, host)
            {
                host = route_host;
            }
            if !reaches(route, host) {
                return Err(TransferError::OtherHost(name.clone(), host.to_owned()));
            }
            route
        } else {
            of_kind
                .filter(|route| reaches(route, host))
                .min_by_key(|route| Some(&*route.settings.path) != path)
                .ok_or(TransferError::NoMirror(kind.name()))?
        };
        let info = ClientInfo { token: operator.token.clone(), ..ClientInfo::default() };
        let uri = route.settings.path.parse().unwrap_or_default();
        let fields = HeaderMap::new();
        let client = ProxyRequest::new(route.clone(), host, Method::GET, uri, fields, info);
        Ok(Self { mirrors: mirrors.clone(), routes: routes.clone(), client })
    }

    /// The mirror's route.
    pub fn route(&self) -> &Arc<Route> {
        &self.client.route
    }

    /// A host by which clients reach the mirror.
    pub fn host(&self) -> &str {
        self.client.client_url().0
    }

    /// Returns the digest in the path of `request`, if the path is digest-addressed. `request` must come from [`Self::request`].
    pub fn digest_in(request: &ProxyRequest) -> Option<Digest> {
        request.mirrored.as_ref()?.located.resource.digest.clone()
    }

    /// The key prefix (stem) that decides which member stores the response to a request.
    pub fn stem_of(request: &ProxyRequest) -> &str {
        request.placement_key()
    }

    /// Returns the cache key prefix of the mirrored service that `request` targets.
    pub fn root_of(request: &ProxyRequest) -> Option<String> {
        Some(request.mirrored.as_ref()?.located.root.clone())
    }

    /// Checks that no other route shares the cache entry for `request`. Such a route would expose the imported file to its own clients.
    pub fn require_own(&self, request: &ProxyRequest) -> Result<(), TransferError> {
        let located = request.mirrored.as_ref().map(|mirrored| &mirrored.located);
        // A file from a host other than the origin is never shared, because its cache key includes the route.
        let Some(located) = located.filter(|located| located.elsewhere.is_none()) else {
            return Ok(());
        };
        self.routes.other_route_serving(self.route(), &located.target.key).map_or(Ok(()), |other| {
            Err(TransferError::Shared(self.route().name().clone(), other.name().clone()))
        })
    }

    /// Builds the cache request for `path`, which is relative to the mirror's route.
    pub fn request(&self, path: &str, form: &ResponseForm) -> Result<ProxyRequest, TransferError> {
        self.try_request(path, form, "").ok_or_else(|| TransferError::NotServed(path.to_owned()))
    }

    /// Builds an anonymous cache request for each `Accept` variant of the page at `path`. If `link` is given, the requests use its scheme
    /// and host as the node's address.
    pub fn anonymous_requests(&self, path: &str, link: Option<&str>) -> Vec<ProxyRequest> {
        let linked = link.and_then(|link| self.with_host_of_link(link));
        let site = linked.as_ref().unwrap_or(self);
        let usual = site.try_request(path, &ResponseForm::Any, "");
        let other = usual.as_ref().and_then(|usual| {
            let accept = usual.mirrored.as_ref()?.located.resource.accept;
            site.try_request(path, &ResponseForm::Any, usual.preset()?.other_form(accept)?)
        });
        usual.into_iter().chain(other).collect()
    }

    fn with_host_of_link(&self, link: &str) -> Option<Self> {
        let link: Uri = link.parse().ok()?;
        let is_https = link.scheme_str() == Some("https");
        let info = ClientInfo {
            is_https,
            token: self.client.client.token.clone(),
            ..ClientInfo::default()
        };
        let uri = self.route().settings.path.parse().ok()?;
        let client = ProxyRequest::new(
            self.route().clone(),
            link.authority()?.as_str(),
            Method::GET,
            uri,
            HeaderMap::new(),
            info,
        );
        Some(Self { mirrors: self.mirrors.clone(), routes: self.routes.clone(), client })
    }

    fn try_request(&self, path: &str, form: &ResponseForm, accept: &str) -> Option<ProxyRequest> {
        let route = &self.client.route;
        let (host, _) = self.client.client_url();
        let (path, query) = path.split_at(path.find('?').unwrap_or(path.len()));
        let at = format!("{}{}{query}", route.settings.path, spelling::path(path));
        let at: PathAndQuery = at.parse().ok()?;
        let MirrorRouting::Cached(located) = route.locate(&Uri::from(at.clone()), accept) else {
            return None;
        };
        let step = match (form, located.resource.form) {
            _ if !is_chosen_route(&self.routes, route, host, at.path()) => return None,
            (ResponseForm::Any, _) | (ResponseForm::Bytes(..), Form::File) => MirrorStep::Whole,
            (ResponseForm::Name, Form::Blob) => MirrorStep::Name,
            (ResponseForm::Bytes(digest, len), Form::Blob) => {
                let etag = etag_of(digest)?;
                let digest = Some(digest.clone());
                MirrorStep::Body(BodyName { etag, digest, len: Some(*len), versioned_path: None })
            }
            _ => return None,
        };
        let mirrored = MirrorRequest {
            located: located.into(),
            step,
            credentials: None,
            listed: Arc::default(),
        };
        Some(keys::build_request(
            &self.mirrors,
            &self.client,
            at,
            mirrored,
            Method::GET,
            HeaderMap::new(),
        ))
    }
}

/// The `ETag` that a mirror gives to a file with this digest.
fn etag_of(digest: &Digest) -> Option<HeaderValue> {
    format!("\"{}\"", digest.hex()).try_into().ok()
}

fn is_chosen_route(routes: &Routes, route: &Arc<Route>, host: &str, path: &str) -> bool {
    matches!(routes.choose(host, path), Ok(Some(chosen)) if Arc::ptr_eq(chosen, route))
}

/// Builds the headers that a mirror stores with a file: its `ETag`, digest, length and `Accept-Ranges`.
pub fn file_fields(digest: &Digest, len: u64) -> HeaderMap {
    let mut fields = HeaderMap::from_iter([
        (ACCEPT_RANGES, HeaderValue::from_static("bytes")),
        (LENGTH_HEADER, len.into()),
    ]);
    fields.extend(etag_of(digest).map(|tag| (ETAG, tag)));
    set_header(&mut fields, DIGEST_HEADER, digest.to_string());
    fields
}
