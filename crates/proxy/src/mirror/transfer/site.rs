//! [`MirrorSite`]: the mirror that an import or an export deals with, and the requests that stand for its responses.
use std::sync::Arc;

use http::header::{ACCEPT_RANGES, ETAG};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Uri};
use straightway_mirrors::record::{RecordKind, RecordedFile};
use straightway_mirrors::{Digest, Form};

use super::error::TransferError;
use crate::mirror::keys;
use crate::mirror::service::MirrorService;
use crate::request::mirrored::{BodyName, DIGEST, LENGTH, MirrorRequest, MirrorStep, set};
use crate::request::{ClientInfo, ProxyRequest};
use crate::route::{HostPattern, MirrorRouting, Route, Routes, spelling};

/// The operator who imports or exports.
#[derive(Debug, Clone, Default)]
pub struct BundleOperator {
    /// The host by which the operator reaches the data listener. It chooses among routes with a `host`.
    pub host: String,
    /// The name of a route, which is then the only one that is used.
    pub route: Option<String>,
    /// The operator's `Authorization`, which other members want for private paths.
    pub token: Option<HeaderValue>,
}

/// The mirror that an import writes to, or an export reads from.
#[derive(Debug)]
pub struct MirrorSite {
    mirrors: Arc<MirrorService>,
    routes: Arc<Routes>,
    /// A request without a login, from which the requests for files are derived.
    client: ProxyRequest,
}

/// Which of the responses for a path is meant.
#[derive(Debug, Clone)]
pub enum ResponseForm {
    /// The name: a head that gives all clients access to a file.
    Name,
    /// Any response that has a body, whichever login has fetched it.
    Any,
    /// The file with this digest and length.
    Bytes(Digest, u64),
}

impl ResponseForm {
    /// The bytes of a file.
    pub fn of(file: &RecordedFile) -> Self {
        Self::Bytes(file.digest.clone(), file.size)
    }
}

impl MirrorSite {
    /// The mirror that the operator names, or else one of a kind that the operator's requests would reach: that at `path`, or the first.
    pub(crate) fn find(
        (mirrors, routes): (&Arc<MirrorService>, &Arc<Routes>),
        operator: &BundleOperator,
        kind: RecordKind,
        path: Option<&str>,
    ) -> Result<Self, TransferError> {
        let is_of_kind = |route: &&Arc<Route>| {
            route.preset().is_some_and(|preset| preset.about().name == kind.name())
        };
        let reaches = |route: &Arc<Route>, host| takes(routes, route, host, &route.settings.path);
        let mut of_kind = routes.iter().filter(is_of_kind);
        let mut host = operator.host.as_str();
        let route = if let Some(name) = &operator.route {
            // No other route may stand in, because other clients can read it.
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

    /// The digest that the path of a request from [`Self::request`] promises.
    pub fn digest_in(request: &ProxyRequest) -> Option<Digest> {
        request.mirrored.as_ref()?.located.resource.digest.clone()
    }

    /// The key prefix (stem) that decides which member stores the response to a request.
    pub fn stem_of(request: &ProxyRequest) -> &str {
        request.placement()
    }

    /// The prefix of the keys of the service that a request is for.
    pub fn root_of(request: &ProxyRequest) -> Option<String> {
        Some(request.mirrored.as_ref()?.located.root.clone())
    }

    /// Fails if another route would serve the response to one of this mirror's requests.
    pub fn require_own(&self, request: &ProxyRequest) -> Result<(), TransferError> {
        let located = request.mirrored.as_ref().map(|mirrored| &mirrored.located);
        // The keys for other servers name their route.
        let Some(located) = located.filter(|located| located.elsewhere.is_none()) else {
            return Ok(());
        };
        self.routes.sharing(self.route(), &located.target.key).map_or(Ok(()), |other| {
            Err(TransferError::Shared(self.route().name().clone(), other.name().clone()))
        })
    }

    /// The request for a response at a path below the mirror's.
    pub fn request(&self, path: &str, form: &ResponseForm) -> Result<ProxyRequest, TransferError> {
        self.try_request(path, form, "").ok_or_else(|| TransferError::NotServed(path.to_owned()))
    }

    /// The requests of a client without a login for each form of a page. `link` shows by which name that client reaches the node.
    pub fn anonymous_requests(&self, path: &str, link: Option<&str>) -> Vec<ProxyRequest> {
        let linked = link.and_then(|link| self.reached_by(link));
        let site = linked.as_ref().unwrap_or(self);
        let usual = site.try_request(path, &ResponseForm::Any, "");
        let other = usual.as_ref().and_then(|usual| {
            let accept = usual.mirrored.as_ref()?.located.resource.accept;
            site.try_request(path, &ResponseForm::Any, usual.preset()?.other_form(accept)?)
        });
        usual.into_iter().chain(other).collect()
    }

    fn reached_by(&self, link: &str) -> Option<Self> {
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
            _ if !takes(&self.routes, route, host, at.path()) => return None,
            (ResponseForm::Any, _) | (ResponseForm::Bytes(..), Form::File) => MirrorStep::Whole,
            (ResponseForm::Name, Form::Blob) => MirrorStep::Name,
            (ResponseForm::Bytes(digest, len), Form::Blob) => {
                let etag = tag_of(digest)?;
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
        Some(keys::request(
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
fn tag_of(digest: &Digest) -> Option<HeaderValue> {
    format!("\"{}\"", digest.hex()).try_into().ok()
}

fn takes(routes: &Routes, route: &Arc<Route>, host: &str, path: &str) -> bool {
    matches!(routes.choose(host, path), Ok(Some(chosen)) if Arc::ptr_eq(chosen, route))
}

/// The fields by which a mirror knows a file.
pub fn file_fields(digest: &Digest, len: u64) -> HeaderMap {
    let mut fields = HeaderMap::from_iter([
        (ACCEPT_RANGES, HeaderValue::from_static("bytes")),
        (LENGTH, len.into()),
    ]);
    fields.extend(tag_of(digest).map(|tag| (ETAG, tag)));
    set(&mut fields, DIGEST, digest.to_string());
    fields
}
