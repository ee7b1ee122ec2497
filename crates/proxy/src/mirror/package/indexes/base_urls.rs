//! Points the base URLs of a conda index to the node, as the index is sent.
//!
//! The cache holds the origin's bytes, because few channels state a base URL, and the others' indexes must not be stored again for each
//! address of the node.
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, ETAG, IF_NONE_MATCH, LAST_MODIFIED};
use http::{HeaderMap, Method, StatusCode, Uri};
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
use crate::mirror::entries::{MirrorResult, coding};
use crate::mirror::responses::ResponseDependencies;
use crate::mirror::server_handle::Stage;
use crate::request::mirrored::set_header;
use crate::request::{ClientInfo, ProxyRequest};
use crate::route::{FileListing, LifetimeRule, LocatedResource, RuleGap};
use crate::upstream::OriginError;

/// Limits how many decoders of the process hold a large window.
static LARGE_WINDOWS: Semaphore = Semaphore::const_new(4);
const WINDOW_TIMEOUT: Duration = Duration::from_mins(5);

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
            let mut stored = located.clone();
            stored
                .set_listing(FileListing { rule: LifetimeRule::Stored, ..FileListing::default() });
            let serving = self.server.serve_from(Stage::Lookup(stored), &whole_request, preset);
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
    let is_gzip =
        matches!(format, RepodataFormat::Json) && coding::is_gzip(response.head.headers());
    let len = format.prefix_bytes();
    let prefix = if is_gzip {
        // Twice the length suffices even for text that does not shrink.
        let text = coding::decode_start(&peek(&mut response.body, 2 * len).await?, len);
        Bytes::from(text.map_err(|error| OriginError::ResponseRejected(Box::new(error)))?)
    } else {
        peek(&mut response.body, len).await?
    };
    let new_urls = RefCell::new(String::new());
    let map = |base_url: &str, mirror_url: Option<String>| {
        let folder = folder_in_mirror(request, located, base_url)?;
        new_urls.borrow_mut().extend([mirror_url.as_deref().unwrap_or_default(), "/", &folder]);
        Some(mirror_url? + &folder)
    };
    let rewriter = RepodataRewriter::new(
        format,
        &prefix,
        &|base_url| {
            let new_url = map(base_url, url_for_packages(request));
            if new_url.is_none()
                && request.route.has_denials()
                && let Ok(url) = base_url.parse::<Uri>()
                && let Some(host) = url.host()
            {
                request.route.rule_gaps.note(RuleGap::DirectDownload, request.route.name(), host);
            }
            new_url
        },
        &|base_url| map(base_url, url_for_shards(request)),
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
    let folder = base_url.trim_end_matches('/');
    let is_absolute = folder.starts_with('/') || folder.contains("://");
    if !is_absolute || folder.contains(['?', '#']) {
        return None;
    }
    // Map a file in the folder, because the mirror serves no folders.
    let file = "a-0-0.conda";
    let root = index.url_of(&request.route, &index.root).parse().ok()?;
    let url = resolve_reference(&root, format!("{folder}/{file}").as_bytes())?;
    let path = request.route.path_for_client(&url)?;
    Some(path.strip_prefix(request.route_path())?.strip_suffix(file)?.to_owned())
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
