//! Points the base URLs of a conda index to the node, as the index is sent.
//!
//! The cache holds the origin's bytes, because few channels state a base URL, and the others' indexes must not be stored again for each
//! address of the node.
//!
//! A base URL that the mirror does not serve would lead clients past its denials. Under denials it becomes the index's own URL, and the
//! node redirects a request for `repodata.json/FILE` to the base URL once the rules have let it pass.
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::{
    ACCEPT_RANGES, AUTHORIZATION, CACHE_CONTROL, CONTENT_LENGTH, ETAG, IF_NONE_MATCH,
    LAST_MODIFIED, LOCATION,
};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use straightway_caching::resolve_reference;
use straightway_mirrors::{IndexRelations, Preset, RepodataFormat, RepodataRewriter};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::PackageIndexes;
use crate::body::delivery::stream::Delivery;
use crate::cache::response::{ProxyBody, ProxyResponse, StoredBody};
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::keys::{self, select_headers};
use crate::mirror::entries::{MirrorResult, coding, internal_request};
use crate::mirror::lookup::locate;
use crate::mirror::responses::{ResponseDependencies, local_response};
use crate::mirror::server_handle::Stage;
use crate::reason::Reason;
use crate::request::mirrored::set_header;
use crate::request::{ClientInfo, ProxyRequest};
use crate::route::{FileListing, LifetimeRule, LocatedResource, MirrorRouting, RuleGap};
use crate::upstream::OriginError;

/// Limits how many decoders of the process hold a large window.
static LARGE_WINDOWS: Semaphore = Semaphore::const_new(4);
const WINDOW_TIMEOUT: Duration = Duration::from_mins(5);
/// Stands for a folder's files, because the mirror serves no folders.
const ANY_FILE: &str = "a-0-0.conda";

impl PackageIndexes {
    /// Answers a `GET` for a conda index. The response stays as it is unless the mirror serves one of its base URLs.
    pub(crate) async fn serve_repodata(
        self: &Arc<Self>,
        client_request: &ProxyRequest,
        preset: &'static dyn Preset,
        located: LocatedResource,
        ties: IndexRelations,
        format: RepodataFormat,
    ) -> MirrorResult {
        let request = unmapped_request(client_request, client_request.headers.clone());
        let mut response = self.serve_tracked(&request, preset, located.clone(), ties).await?;
        if matches!(response.head.status().as_u16(), 206 | 304 | 416) {
            ResponseDependencies::prevent_reuse(&mut response);
            // These statuses refer to the origin's bytes, so they hold only if the index needs no change.
            let headers = select_headers(&request.headers, &["authorization", "via"]);
            let whole_request = unmapped_request(client_request, headers);
            let serving = self.serve_as_stored(&whole_request, preset, located.clone());
            // If the whole index is unavailable, the first response is still better than an error.
            let failure = "a conda index cannot be searched for base URLs";
            if let Some(mut whole) = Box::pin(serving).await.ok_or_log(failure)
                && rewrite(&request, &located, format, &mut whole).await.ok_or_log(failure)
                    == Some(true)
            {
                return Ok(whole);
            }
        } else {
            rewrite(&request, &located, format, &mut response).await?;
        }
        Ok(response)
    }

    /// Answers a request for a package below the path of its index, which has this `format`.
    pub(crate) async fn redirect_to_base_url(
        &self,
        request: &ProxyRequest,
        preset: &'static dyn Preset,
        format: RepodataFormat,
    ) -> MirrorResult {
        let path = request.original.path_and_query.path();
        let (index_path, file) = path.rsplit_once('/').unwrap_or_default();
        let login = request.headers.get(AUTHORIZATION);
        let mut url = None;
        if let Some(index_request) = internal_request(request, login, index_path, "*/*")
            && let MirrorRouting::Cached(located) = locate(&index_request)
        {
            let mut index = self.serve_as_stored(&index_request, preset, *located.clone()).await?;
            if index.head.status() != StatusCode::OK {
                ResponseDependencies::prevent_reuse(&mut index);
                return Ok(index);
            }
            let base_url = stated_base_url(format, &start_of(format, &mut index).await?);
            url = base_url.and_then(|base_url| url_in_folder(request, &located, &base_url, file));
        }
        let location = url.and_then(|url| {
            let at_node = request.route.path_for_client(&url);
            let location = at_node.map_or(url.to_string(), |path| request.public_url() + &path);
            HeaderValue::try_from(location.into_bytes()).ok()
        });
        let mut answer = Response::new("");
        *answer.status_mut() =
            if location.is_some() { StatusCode::FOUND } else { StatusCode::NOT_FOUND };
        answer.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
        let mut response = local_response(request, preset, answer, Reason::OwnAnswer);
        // Only now, because a response is built with its `Location` taken for one of the origin.
        response.head.headers_mut().extend(location.map(|url| (LOCATION, url)));
        Ok(response)
    }

    /// Serves the version of an index that clients have received, however old it is.
    async fn serve_as_stored(
        &self,
        request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        mut index: LocatedResource,
    ) -> MirrorResult {
        index.set_listing(FileListing { rule: LifetimeRule::Stored, ..FileListing::default() });
        self.server.serve_from(Stage::Lookup(index), request, preset).await
    }
}

/// Repeats the client's request with `headers`. Its response is not memory-mapped, so this thread may read it.
fn unmapped_request(request: &ProxyRequest, headers: HeaderMap) -> Arc<ProxyRequest> {
    let client = ClientInfo { takes_mapped: false, ..request.client.clone() };
    let host = request.client_url().0;
    let uri = request.original.path_and_query.clone().into();
    Arc::new(ProxyRequest::new(request.route.clone(), host, Method::GET, uri, headers, client))
}

/// Rewrites the index in `response` if it needs that, and returns whether it did.
async fn rewrite(
    request: &ProxyRequest,
    located: &LocatedResource,
    format: RepodataFormat,
    response: &mut ProxyResponse,
) -> Result<bool, ProxyError> {
    if response.head.status() != StatusCode::OK {
        return Ok(false);
    }
    let is_gzip = is_gzip_json(format, response);
    let prefix = start_of(format, response).await?;
    let new_urls = RefCell::new(String::new());
    let map = |folder: String, mirror_url: Option<String>| {
        new_urls.borrow_mut().extend([mirror_url.as_deref().unwrap_or_default(), "/", &folder]);
        Some(mirror_url? + &folder)
    };
    let rewriter = RepodataRewriter::new(
        format,
        &prefix,
        &|base_url| {
            let folder = folder_in_mirror(request, located, base_url)
                .or_else(|| redirecting_folder(request, located, base_url));
            let new_url = folder.and_then(|folder| map(folder, url_for_packages(request)));
            if new_url.is_none()
                && request.route.has_denials()
                && let Ok(url) = base_url.parse::<Uri>()
                && let Some(host) = url.host()
            {
                request.route.rule_gaps.note(RuleGap::DirectDownload, request.route.name(), host);
            }
            new_url
        },
        &|base_url| map(folder_in_mirror(request, located, base_url)?, url_for_shards(request)),
    );
    let new_urls = new_urls.into_inner();
    // Also if the index stays as it is for this client, because it would change for others.
    if !new_urls.is_empty() {
        ResponseDependencies::prevent_reuse(response);
    }
    let Some(rewriter) = rewriter.ok_or_log("a conda index cannot be decoded").flatten() else {
        return Ok(false);
    };
    if is_gzip {
        coding::decode(response);
    }
    let body = std::mem::replace(&mut response.body, ProxyBody::Empty);
    let headers = response.head.headers_mut();
    headers.remove(CONTENT_LENGTH);
    headers.remove(ACCEPT_RANGES);
    let date = headers.remove(LAST_MODIFIED);
    if let Some(validator) = headers.remove(ETAG).or(date) {
        let hash = keys::hash([0; 16], &[validator.as_bytes(), new_urls.as_bytes()]);
        set_header(headers, ETAG, format!("W/\"{hash}\""));
        let mut conditions = select_headers(&request.headers, &["if-none-match"]);
        request.map_public_conditions(&mut conditions);
        if conditions.get(IF_NONE_MATCH) == headers.get(ETAG) {
            *response.head.status_mut() = StatusCode::NOT_MODIFIED;
            return Ok(true);
        }
    }
    if let Some(body) = body.into_delivery() {
        response.body = ProxyBody::Stream(rewrite_body(body, rewriter));
    }
    if is_gzip && request.accepts_gzip() {
        coding::recode(response, None, true);
    }
    Ok(true)
}

fn is_gzip_json(format: RepodataFormat, response: &ProxyResponse) -> bool {
    matches!(format, RepodataFormat::Json) && coding::is_gzip(response.head.headers())
}

/// Returns the part of an index that has its base URLs, without consuming it.
async fn start_of(format: RepodataFormat, index: &mut ProxyResponse) -> Result<Bytes, ProxyError> {
    let len = format.prefix_bytes();
    if !is_gzip_json(format, index) {
        return peek(&mut index.body, len).await;
    }
    // Twice the length suffices even for text that does not shrink.
    let text = coding::decode_start(&peek(&mut index.body, 2 * len).await?, len);
    Ok(text.map_err(|error| OriginError::ResponseRejected(Box::new(error)))?.into())
}

fn stated_base_url(format: RepodataFormat, start: &[u8]) -> Option<String> {
    let found = RefCell::new(None);
    let note = |base_url: &str| {
        found.replace(Some(base_url.to_owned()));
        None
    };
    RepodataRewriter::new(format, start, &note, &|_| None)
        .ok_or_log("a conda index cannot be decoded")?;
    found.into_inner()
}

/// The mirror's URL in `base_url`. It is absolute, because mamba takes no other.
///
/// Returns `None` if the node's token is the client's password. It may then be part of the channel's URL, and mamba and pixi would not send
/// it to another URL. The node must not add it either, because clients write these URLs into lock files.
fn url_for_packages(request: &ProxyRequest) -> Option<String> {
    let token = request.client.token.as_ref();
    let is_password = token.is_some_and(|token| token.as_bytes().starts_with(b"Basic "));
    (!is_password).then(|| request.public_url() + request.route_path())
}

/// The mirror's URL in `shards_base_url`. It is relative, which keeps a token in the channel's URL. It does not begin with a slash, because
/// mamba would append that path to the index's folder.
fn url_for_shards(request: &ProxyRequest) -> Option<String> {
    let path = request.original.path_and_query.path().strip_prefix(request.route_path())?;
    Some("../".repeat(path.matches('/').count()))
}

/// Maps a base URL in `index` to a path relative to the mirror. Returns `None` if the URL is relative to the index, or if the mirror does
/// not serve it.
fn folder_in_mirror(
    request: &ProxyRequest,
    index: &LocatedResource,
    base_url: &str,
) -> Option<String> {
    let path =
        request.route.path_for_client(&url_in_folder(request, index, base_url, ANY_FILE)?)?;
    Some(path.strip_prefix(request.route_path())?.strip_suffix(ANY_FILE)?.to_owned())
}

/// The path, relative to the mirror, below which it redirects to a base URL in `index`. Returns `None` if no denial needs that.
fn redirecting_folder(
    request: &ProxyRequest,
    index: &LocatedResource,
    base_url: &str,
) -> Option<String> {
    if !request.route.has_denials() {
        return None;
    }
    url_in_folder(request, index, base_url, ANY_FILE)?;
    Some(format!("{}/", request.original.path_and_query.path().strip_prefix(request.route_path())?))
}

/// The URL of `file` below a base URL in `index`. Returns `None` if the base URL is relative to the index, or has a query.
fn url_in_folder(
    request: &ProxyRequest,
    index: &LocatedResource,
    base_url: &str,
    file: &str,
) -> Option<Uri> {
    let folder = base_url.trim_end_matches('/');
    let is_absolute = folder.starts_with('/') || folder.contains("://");
    if !is_absolute || folder.contains(['?', '#']) {
        return None;
    }
    let root = index.url_of(&request.route, &index.root).parse().ok()?;
    resolve_reference(&root, format!("{folder}/{file}").as_bytes())
}

/// Returns at least the first `len` bytes of `body`, or all of it, without consuming them.
async fn peek(body: &mut ProxyBody, len: usize) -> Result<Bytes, ProxyError> {
    let delivery = match body {
        // Leave a stored body in place, so that it can be sent without a copy.
        ProxyBody::Stored(stored) => StoredBody::clone(stored).resume_after(0),
        _ => std::mem::replace(body, ProxyBody::Empty).into_delivery(),
    };
    let Some(delivery) = delivery else { return Ok(Bytes::new()) };
    let total_len = delivery.content_length();
    let mut chunks = delivery.fuse();
    let mut prefix = Vec::new();
    while prefix.len() < len
        && let Some(chunk) = chunks.next().await
    {
        prefix.extend_from_slice(&chunk?);
    }
    let prefix = Bytes::from(prefix);
    if matches!(body, ProxyBody::Empty) {
        let chunks = stream::iter([Ok(prefix.clone())]).chain(chunks);
        *body = ProxyBody::Stream(Delivery::from_stream(chunks, total_len));
    }
    Ok(prefix)
}

fn rewrite_body(body: Delivery, rewriter: RepodataRewriter) -> Delivery {
    let state = Some((body, Bytes::new(), rewriter, None));
    let chunks = stream::try_unfold(state, |state| async move {
        let Some((mut body, mut input, mut rewriter, mut permit)) = state else { return Ok(None) };
        let rejected = |error| OriginError::ResponseRejected(Box::new(error));
        loop {
            // Yield after each step, so that a long index does not delay the thread's other clients.
            tokio::task::yield_now().await;
            if permit.is_none() && rewriter.may_hold_large_window() {
                let acquired = timeout(WINDOW_TIMEOUT, LARGE_WINDOWS.acquire()).await;
                permit = Some(acquired.map_err(|_| OriginError::TimedOut)?);
            }
            let mut rest = &input[..];
            let output = rewriter.step(&mut rest).map_err(rejected)?;
            input = input.slice_ref(rest);
            match output {
                Some(output) if output.is_empty() => {}
                Some(output) => {
                    return Ok(Some((output.into(), Some((body, input, rewriter, permit)))));
                }
                None => match body.next().await {
                    Some(chunk) => input = chunk?,
                    None => return Ok(Some((rewriter.finish().map_err(rejected)?.into(), None))),
                },
            }
        }
    });
    Delivery::from_stream(chunks, None)
}
