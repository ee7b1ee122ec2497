//! [`TransferMirror`]: selects the mirror for an import or export, and builds the cache requests for its files.
use std::sync::Arc;

use http::header::{ACCEPT_RANGES, ETAG};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, Uri};
use straightway_mirrors::record::{RecordKind, RecordedFile};
use straightway_mirrors::{Digest, StorageForm};

use super::error::TransferError;
use crate::mirror::entries::{MirrorEntries, keys};
use crate::mirror::lookup::unrewritten_request;
use crate::request::mirrored::{
    COMPUTED_DIGEST_HEADER, DIGEST_HEADER, IMPORTED_HEADER, LENGTH_HEADER, MirrorRequest,
    MirrorStep, OWN_HEADER, SharedBodyId, set_header,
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
    /// The further addresses by which clients know the node, each as `HOST` or `HOST:PORT`. The name of an image may begin with one.
    pub addresses: Vec<String>,
}

/// The mirror that an import writes to, or an export reads from.
#[derive(Debug)]
pub struct TransferMirror {
    entries: Arc<MirrorEntries>,
    routes: Arc<Routes>,
    /// An anonymous request that serves as the template for each file's cache request.
    template_request: ProxyRequest,
}

/// Selects one of the cache entries that a mirror may have for a path.
#[derive(Debug, Clone)]
pub enum EntrySelector {
    /// The public name entry (a bodiless response that points to a shared body), which gives all clients access to the file.
    Name,
    /// Any response with a body, regardless of the credentials that fetched it.
    Any,
    /// The file with this digest and length.
    Bytes(Digest, u64),
}

impl EntrySelector {
    /// Selects the body with the digest and size of `file`.
    pub fn of(file: &RecordedFile) -> Self {
        Self::Bytes(file.digest.clone(), file.size)
    }
}

impl TransferMirror {
    /// Finds the mirror for an import or export.
    ///
    /// Uses `operator.route` if it is set. Otherwise considers the mirrors of `kind` that serve `operator.host`, and picks the mirror at
    /// `path`, or else the first.
    pub(crate) fn find(
        (entries, routes): (&Arc<MirrorEntries>, &Arc<Routes>),
        operator: &BundleOperator,
        kind: RecordKind,
        path: Option<&str>,
    ) -> Result<Self, TransferError> {
        let is_of_kind = |route: &&Arc<Route>| route.preset() == Some(kind.preset());
        let is_reachable =
            |route: &Arc<Route>, host| is_chosen_route(routes, route, host, &route.settings.path);
        let mut candidates = routes.iter().filter(is_of_kind);
        let mut host = operator.host.as_str();
        let route = if let Some(name) = &operator.route {
            // Never fall back from the named route to another one, which different clients may be able to read.
            let route = candidates.find(|route| **route.name() == **name);
            let route = route.ok_or_else(|| TransferError::NoRoute(name.clone(), kind.name()))?;
            if let Some(HostPattern::Exact(route_host)) = &route.settings.host
                && !is_reachable(route, host)
            {
                host = route_host;
            }
            if !is_reachable(route, host) {
                return Err(TransferError::HostMismatch(name.clone(), host.to_owned()));
            }
            route
        } else {
            candidates
                .filter(|route| is_reachable(route, host))
                .min_by_key(|route| Some(&*route.settings.path) != path)
                .ok_or(TransferError::NoMirror(kind.name()))?
        };
        let client_info = ClientInfo { token: operator.token.clone(), ..ClientInfo::default() };
        let uri = route.settings.path.parse().unwrap_or_default();
        let headers = HeaderMap::new();
        let template_request =
            ProxyRequest::new(route.clone(), host, Method::GET, uri, headers, client_info);
        Ok(Self { entries: entries.clone(), routes: routes.clone(), template_request })
    }

    /// The mirror's route.
    pub fn route(&self) -> &Arc<Route> {
        &self.template_request.route
    }

    /// A host by which clients reach the mirror.
    pub fn host(&self) -> &str {
        self.template_request.client_url().0
    }

    /// Whether a client's request for `path` below the mirror reaches it, and passes its rules.
    pub fn serves(&self, path: &str) -> bool {
        let route = self.route();
        let target = format!("{}{path}", route.settings.path).parse::<PathAndQuery>();
        target.is_ok_and(|target| {
            is_chosen_route(&self.routes, route, self.host(), target.path())
                && route.refusal(&target, false).is_none()
        })
    }

    /// Returns the digest in the path of `request`, if the path is digest-addressed. `request` must come from [`Self::request`].
    pub fn digest_in(request: &ProxyRequest) -> Option<Digest> {
        request.mirror_request.as_ref()?.located.resource.digest.clone()
    }

    /// The key prefix (stem) that decides which member stores the response to a request.
    pub fn stem_of(request: &ProxyRequest) -> &str {
        request.placement_key()
    }

    /// Returns the cache key prefix of the mirrored service that `request` targets.
    pub fn root_of(request: &ProxyRequest) -> Option<String> {
        Some(request.mirror_request.as_ref()?.located.root.clone())
    }

    /// The [key scope](Route::key_scope) of the entry for `request`. Routes never share the files of other hosts than their origin.
    pub fn scope_of(request: &ProxyRequest) -> String {
        match &request.mirror_request {
            Some(step) if step.located.external_url.is_some() => request.route.key_path(),
            _ => request.route.key_scope(),
        }
    }

    /// Marks an entry to store as a replacement for one that the route's credentials have fetched. Unlike an import, it is no longer read
    /// once the route loses them.
    pub fn bind_to_credentials(headers: &mut HeaderMap) {
        headers.insert(IMPORTED_HEADER, HeaderValue::from_static("0"));
    }

    /// Marks an entry to store as a part of an own version, so that no route with further readers takes it for the service's.
    pub fn mark_as_own(headers: &mut HeaderMap) {
        headers.insert(OWN_HEADER, HeaderValue::from_static("1"));
    }

    /// Notes the SHA-256 of a body to store whose own digest is not verifiable, so that `verify` can check it.
    pub fn note_computed_digest(headers: &mut HeaderMap, sha256: &Digest) {
        set_header(headers, COMPUTED_DIGEST_HEADER, sha256.to_string());
    }

    /// Checks that no other route shares the cache entry for `request`. Such a route would expose the imported file to its own clients.
    pub fn require_unshared(&self, request: &ProxyRequest) -> Result<(), TransferError> {
        let located = request.mirror_request.as_ref().map(|mirror_request| &mirror_request.located);
        // A file from a host other than the origin is never shared, because its cache key includes the route.
        let Some(located) = located.filter(|located| located.external_url.is_none()) else {
            return Ok(());
        };
        self.routes.other_route_serving(self.route(), &located.target.key).map_or(Ok(()), |other| {
            Err(TransferError::SharedRoute(self.route().name().clone(), other.name().clone()))
        })
    }

    /// Builds the cache request for `path`, which is relative to the mirror's route.
    pub fn request(&self, path: &str, form: &EntrySelector) -> Result<ProxyRequest, TransferError> {
        self.try_request(path, form, "").ok_or_else(|| TransferError::NotServed(path.to_owned()))
    }

    /// Builds an anonymous cache request for each stored variant of the page at `path`. If `link` is given, the requests use its scheme
    /// and host as the node's address.
    pub fn anonymous_requests(&self, path: &str, link: Option<&str>) -> Vec<ProxyRequest> {
        let linked_site = link.and_then(|link| self.with_host_of_link(link));
        let site = linked_site.as_ref().unwrap_or(self);
        let default_request = site.try_request(path, &EntrySelector::Any, "");
        let alternate_request = default_request.as_ref().and_then(|default_request| {
            let accept = default_request.mirror_request.as_ref()?.located.resource.accept;
            site.try_request(
                path,
                &EntrySelector::Any,
                default_request.preset()?.other_form(accept)?,
            )
        });
        let any_host_request = default_request.as_ref().and_then(|request| {
            let step = unrewritten_request(request, request.mirror_request.as_deref()?)?;
            let path = request.original.path_and_query.clone();
            Some(keys::build_request(
                &self.entries,
                request,
                path,
                step,
                Method::GET,
                HeaderMap::new(),
            ))
        });
        default_request.into_iter().chain(alternate_request).chain(any_host_request).collect()
    }

    fn with_host_of_link(&self, link: &str) -> Option<Self> {
        let link: Uri = link.parse().ok()?;
        let is_https = link.scheme_str() == Some("https");
        let client_info = ClientInfo {
            is_https,
            token: self.template_request.client.token.clone(),
            ..ClientInfo::default()
        };
        let uri = self.route().settings.path.parse().ok()?;
        let template_request = ProxyRequest::new(
            self.route().clone(),
            link.authority()?.as_str(),
            Method::GET,
            uri,
            HeaderMap::new(),
            client_info,
        );
        Some(Self { entries: self.entries.clone(), routes: self.routes.clone(), template_request })
    }

    fn try_request(&self, path: &str, form: &EntrySelector, accept: &str) -> Option<ProxyRequest> {
        let route = &self.template_request.route;
        let (host, _) = self.template_request.client_url();
        let node_path = format!("{}{}", route.settings.path, spelling::path_before_query(path));
        let node_path: PathAndQuery = node_path.parse().ok()?;
        let MirrorRouting::Cached(located) = route.locate(&Uri::from(node_path.clone()), accept)
        else {
            return None;
        };
        let step = match (form, located.resource.form) {
            _ if !is_chosen_route(&self.routes, route, host, node_path.path()) => return None,
            (EntrySelector::Any, _) | (EntrySelector::Bytes(..), StorageForm::File) => {
                MirrorStep::Whole
            }
            (EntrySelector::Name, StorageForm::Blob) => MirrorStep::Name,
            (EntrySelector::Bytes(digest, len), StorageForm::Blob) => {
                let etag = etag_of(digest)?;
                let digest = Some(digest.clone());
                MirrorStep::Body(SharedBodyId {
                    etag,
                    digest,
                    len: Some(*len),
                    versioned_path: None,
                    is_beside_kept: false,
                })
            }
            _ => return None,
        };
        let mirror_request = MirrorRequest {
            located: located.into(),
            step,
            credentials: None,
            index_entry: Arc::default(),
        };
        Some(keys::build_request(
            &self.entries,
            &self.template_request,
            node_path,
            mirror_request,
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
pub fn file_headers(digest: &Digest, len: u64) -> HeaderMap {
    let mut headers = HeaderMap::from_iter([
        (ACCEPT_RANGES, HeaderValue::from_static("bytes")),
        (LENGTH_HEADER, len.into()),
    ]);
    headers.extend(etag_of(digest).map(|etag| (ETAG, etag)));
    set_header(&mut headers, DIGEST_HEADER, digest.to_string());
    headers
}
