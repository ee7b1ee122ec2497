//! [`MirrorReader`]: reads additional mirror paths while handling a client's request, either with the client's credentials or anonymously.
use std::sync::Arc;

use futures_util::StreamExt as _;
use http::header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_LENGTH, VIA};
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use straightway_mirrors::{Resource, StorageForm};
use thiserror::Error;

use super::cache::MirrorEntries;
use super::coding;
use super::fields::{is_outage, stale_seconds};
use super::keys::{self, KeyScope};
use super::step_source::StepSource;
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::origin::accounts::BACKGROUND_HEADER;
use crate::request::mirrored::{MirrorRequest, MirrorStep, has_only_xet_hash, parse_header};
use crate::request::{ClientInfo, ProxyRequest};
use crate::route::{LocatedResource, MirrorRouting};

/// Maximum length of a body that is prefetched in the background.
pub(crate) const MAX_PREFETCH_BYTES: usize = 64 << 20;
/// Maximum number of cache keys returned by one prefix search.
const MAX_KEYS: usize = 4096;

/// Reads additional mirror paths, such as file lists, while handling a client's request. The cache keys depend on the client's credentials,
/// so it finds only responses that this client may read.
#[derive(Clone, Copy)]
pub(crate) struct MirrorReader<'a> {
    pub(crate) entries: &'a Arc<MirrorEntries>,
    pub(crate) client_request: &'a ProxyRequest,
    /// The upstream host that the client's request specifies, or `None` for the route's origin.
    pub(crate) host: Option<&'a str>,
    pub(crate) credentials: Option<&'a HeaderValue>,
    pub(crate) source: &'a StepSource,
}

/// A mirrored resource, together with the path and query under which this node serves it.
#[derive(Clone)]
pub(crate) struct NodePath {
    pub(crate) path_and_query: PathAndQuery,
    pub(crate) located: Arc<LocatedResource>,
}

impl NodePath {
    /// The same path, stored in another form.
    pub(crate) fn in_form(&self, form: StorageForm, accept: &'static str) -> Self {
        let resource = Resource { form, accept, ..self.located.resource.clone() };
        let located = Arc::new(LocatedResource { resource, ..(*self.located).clone() });
        Self { located, path_and_query: self.path_and_query.clone() }
    }
}

/// Why a mirror could not read a document that it needs itself, such as a file list or a package index.
#[derive(Debug, Error)]
pub(crate) enum ReadFailure {
    #[error("the body is longer than the limit")]
    TooLong,
    #[error("no usable response is available")]
    Unavailable,
    #[error("the response has the status {0}")]
    Status(StatusCode),
    #[error("the reading takes too long")]
    TimedOut,
    #[error(transparent)]
    Proxy(#[from] ProxyError),
}

impl<'a> MirrorReader<'a> {
    /// Creates a reader for the paths of the route's origin.
    pub(crate) fn at_origin(
        entries: &'a Arc<MirrorEntries>,
        client_request: &'a ProxyRequest,
        credentials: Option<&'a HeaderValue>,
        source: &'a StepSource,
    ) -> Self {
        Self { entries, client_request, host: None, credentials, source }
    }

    /// Creates a reader with the host and the credentials of a cache request.
    pub(crate) fn for_step(
        entries: &'a Arc<MirrorEntries>,
        client_request: &'a ProxyRequest,
        mirror_request: &'a MirrorRequest,
    ) -> Self {
        let credentials = mirror_request.credentials.as_ref();
        Self {
            entries,
            client_request,
            host: mirror_request.host(),
            credentials,
            source: &StepSource::Cache,
        }
    }

    pub(crate) fn anonymous(self) -> Self {
        Self { credentials: None, ..self }
    }

    /// Returns the readers to try in order: this reader and, if it has credentials, an anonymous reader for public responses.
    pub(crate) fn with_anonymous_fallback(self) -> Vec<Self> {
        [self].into_iter().chain(self.credentials.map(|_| self.anonymous())).collect()
    }

    /// Resolves `path`, relative to the mirror's route, to a cacheable resource on this reader's upstream host. Does not check whether the
    /// resource is stored.
    pub(crate) fn locate(self, path: &str) -> Option<NodePath> {
        let preset = self.client_request.preset()?;
        let path = self.host.map_or_else(|| path.to_owned(), |host| preset.path_on(host, path));
        self.locate_anywhere(&path)
            .filter(|node_path| node_path.located.place.host.as_deref() == self.host)
    }

    /// Returns where the body of the file at `located` with the name entry `name` is stored, if that is under another URL. A file with only
    /// a Xet hash is no blob, so its branches share the body of its commit. A branch could also move unnoticed during the download.
    pub(crate) fn locate_body(
        self,
        located: &LocatedResource,
        name: &HeaderMap,
    ) -> Option<NodePath> {
        if !has_only_xet_hash(name) {
            return None;
        }
        self.locate(&self.client_request.preset()?.versioned_path(&located.place.path, name)?)
    }

    /// Resolves `path`, relative to the mirror's route, to a resource on any upstream host. Returns `None` if the mirror does not cache
    /// such paths.
    pub(crate) fn locate_anywhere(self, path: &str) -> Option<NodePath> {
        let route = &self.client_request.route;
        let path_and_query: PathAndQuery = format!("{}{path}", route.settings.path).parse().ok()?;
        let MirrorRouting::Cached(located) = route.locate(&path_and_query.clone().into(), "")
        else {
            return None;
        };
        Some(NodePath { path_and_query, located: located.into() })
    }

    /// Builds a cache request for `path` with this reader's credentials. The response body will not be memory-mapped, so a network thread
    /// may read it.
    pub(crate) fn request(
        self,
        path: &NodePath,
        step: MirrorStep,
        method: Method,
        headers: HeaderMap,
    ) -> ProxyRequest {
        let located = path.located.clone();
        let credentials = self.credentials.cloned();
        let mirror_request =
            MirrorRequest { located, step, credentials, index_entry: Arc::default() };
        let mut request = keys::build_request(
            self.entries,
            self.client_request,
            path.path_and_query.clone(),
            mirror_request,
            method,
            headers,
        );
        // Remove `Via`, because this is a new request from this member. It may go to the member that forwarded the client's request, and
        // must not look like a loop there.
        request.headers.remove(VIA);
        request.client.is_member = false;
        request.client.takes_mapped = false;
        request
    }

    /// Like [`Self::request`], for a response whose body goes to the client instead of being read by the node.
    pub(crate) fn request_for_client(
        self,
        path: &NodePath,
        step: MirrorStep,
        method: Method,
        headers: HeaderMap,
    ) -> ProxyRequest {
        let mut request = self.request(path, step, method, headers);
        request.client.takes_mapped = self.client_request.client.takes_mapped;
        request
    }

    /// Sends a request through the cache. If the response's status indicates an origin outage, returns an error instead of the response.
    pub(crate) async fn send(self, request: ProxyRequest) -> Result<ProxyResponse, ReadFailure> {
        let pending_response =
            self.source.clone().read_in_any_scope(self.entries.clone(), Arc::new(request));
        let response = Box::pin(pending_response).await?;
        let status = response.head.status();
        if is_outage(status) { Err(ReadFailure::Status(status)) } else { Ok(response) }
    }

    /// Requests `path` with `no-cache`, so that the service is contacted even if a fresh response is cached.
    pub(crate) async fn fetch(
        self,
        path: &NodePath,
        step: MirrorStep,
    ) -> Result<ProxyResponse, ReadFailure> {
        let headers = [(CACHE_CONTROL, HeaderValue::from_static("no-cache"))].into_iter().collect();
        self.send(self.request(path, step, Method::GET, headers)).await
    }

    /// Returns the cached response if it is fresh or within its `stale-if-error` period. Never contacts the origin.
    pub(crate) async fn get_stored(
        self,
        path: &NodePath,
        step: MirrorStep,
    ) -> Option<ProxyResponse> {
        self.get_stored_for(self.request(path, step, Method::GET, HeaderMap::new())).await
    }

    /// Returns the cached response to `request` if it is fresh, kept or within its `stale-if-error` period. Never contacts the origin.
    pub(crate) async fn get_stored_for(self, mut request: ProxyRequest) -> Option<ProxyResponse> {
        let directives = if self.entries.store.is_kept_anywhere(request.key()) {
            "only-if-cached, max-stale".to_owned()
        } else {
            format!("only-if-cached, max-stale={}", stale_seconds(request.policy()))
        };
        request.headers.insert(CACHE_CONTROL, directives.try_into().ok()?);
        match self.send(request).await {
            // This is how `only-if-cached` reports an ordinary miss.
            Err(ReadFailure::Proxy(ProxyError::NotStored)) => None,
            result => result.ok_or_log("a stored response cannot be read"),
        }
    }

    /// Returns a cached 2xx response for this reader's credentials, or else a public one.
    pub(crate) async fn get_stored_or_public(
        self,
        path: &NodePath,
        step: MirrorStep,
    ) -> Option<ProxyResponse> {
        for reader in self.with_anonymous_fallback() {
            let stored = reader.get_stored(path, step.clone()).await;
            if stored.as_ref().is_some_and(|response| response.head.status().is_success()) {
                return stored;
            }
        }
        None
    }

    /// Returns the cache key suffixes, such as `#name-HASH`, that identify this reader's responses of the kind `step`. Those of the
    /// former scope are included, except for anonymous documents: callers remove documents, and these may belong to another route.
    pub(crate) fn key_suffixes(self, path: &NodePath, step: MirrorStep) -> Vec<String> {
        let located = path.located.clone();
        let credentials = self.credentials.cloned();
        let has_former = credentials.is_some() || matches!(step, MirrorStep::Name);
        let request = MirrorRequest { located, step, credentials, index_entry: Arc::default() };
        let scopes = [KeyScope::Current].into_iter().chain(has_former.then_some(KeyScope::Former));
        scopes
            .flat_map(|scope| {
                keys::key_suffixes(scope, self.entries, self.client_request, &request)
            })
            .collect()
    }

    /// Returns up to `MAX_KEYS` local cache keys that start with `prefix`, in sorted order.
    pub(crate) async fn keys(self, prefix: &str) -> Vec<String> {
        self.entries.store.sorted_keys(prefix, MAX_KEYS).await
    }
}

pub(crate) fn path_of(request: &ProxyRequest, mirror_request: &MirrorRequest) -> NodePath {
    NodePath {
        path_and_query: request.original.path_and_query.clone(),
        located: mirror_request.located.clone(),
    }
}

/// Builds an internal `GET` for `target` on the client's mirror route.
pub(crate) fn internal_request(
    client_request: &ProxyRequest,
    credentials: Option<&HeaderValue>,
    target: &str,
    accept: &str,
) -> Option<Arc<ProxyRequest>> {
    let mut headers = HeaderMap::from_iter([(ACCEPT, accept.try_into().ok()?)]);
    headers.extend(credentials.map(|value| (AUTHORIZATION, value.clone())));
    headers.extend(keys::select_headers(&client_request.headers, &[BACKGROUND_HEADER]));
    // Request a copy of the body, because this thread reads the bytes and must not access the memory-mapped cache file.
    let client_info =
        ClientInfo { takes_mapped: false, is_member: false, ..client_request.client.clone() };
    let route = client_request.route.clone();
    let host = client_request.client_url().0;
    let uri = target.parse().ok()?;
    Some(Arc::new(ProxyRequest::new(route, host, Method::GET, uri, headers, client_info)))
}

/// Passes each chunk of the response's text to `on_chunk`, however it is stored. Fails if the text exceeds `limit` bytes.
pub(crate) async fn read_body(
    mut response: ProxyResponse,
    limit: usize,
    mut on_chunk: impl FnMut(&[u8]),
) -> Result<(), ReadFailure> {
    if parse_header(response.head.headers(), &CONTENT_LENGTH) > Some(limit) {
        return Err(ReadFailure::TooLong);
    }
    coding::decode(&mut response);
    let Some(mut body) = response.body.into_delivery() else { return Ok(()) };
    let mut remaining = limit;
    while let Some(bytes) = body.next().await {
        let bytes = bytes?;
        remaining = remaining.checked_sub(bytes.len()).ok_or(ReadFailure::TooLong)?;
        on_chunk(&bytes);
        // Yield regularly, so that a long body does not delay the thread's other clients.
        tokio::task::coop::consume_budget().await;
    }
    Ok(())
}

pub(crate) async fn read_to_vec(
    response: ProxyResponse,
    limit: usize,
) -> Result<Vec<u8>, ReadFailure> {
    if response.head.status() != StatusCode::OK {
        return Err(ReadFailure::Status(response.head.status()));
    }
    let mut bytes = Vec::new();
    read_body(response, limit, |chunk| bytes.extend_from_slice(chunk)).await?;
    Ok(bytes)
}
