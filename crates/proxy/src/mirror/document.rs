//! Decodes and rewrites a document as it arrives from the origin.
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG,
    IF_NONE_MATCH, IF_RANGE, RANGE,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode, Uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use straightway_caching::resolve_reference;
use straightway_mirrors::{DocumentFilter, LinkMap, Rewrite, Rewriter};

use crate::body::delivery::stream::Delivery;
use crate::request::ProxyRequest;
use crate::route::Route;
use crate::upstream::{OriginBody, OriginError};

/// The bytes to percent-encode when the origin's `ETag` is embedded in the node's own `ETag`.
const ETAG_ENCODE_SET: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%').add(b',').add(b'\\');

/// Prepares the origin request headers for a metadata document: accepts gzip, removes ranges, and restores the origin's `ETag` in
/// `If-None-Match`.
pub(super) fn prepare(headers: &mut HeaderMap) {
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    // Always request the whole document. A resumed transfer uses offsets in the decompressed and rewritten text, which do not match the
    // origin's bytes.
    headers.remove(RANGE);
    headers.remove(IF_RANGE);
    if let Some(etag) =
        headers.remove(IF_NONE_MATCH).and_then(|client_etag| unwrap_origin_etag(&client_etag))
    {
        headers.insert(IF_NONE_MATCH, etag);
    }
}

/// Converts the origin's response into its stored form by decompressing it and rewriting its links. `url` is the response's final URL.
/// `request_etag` is the request's original `If-None-Match` value, before [`prepare`] changed it. A 304 response gets that value as its
/// `ETag`.
pub(super) fn receive(
    request: &ProxyRequest,
    rewrite: Option<Rewrite>,
    request_etag: Option<HeaderValue>,
    url: Uri,
    response: Response<OriginBody>,
) -> Result<Response<OriginBody>, OriginError> {
    let (mut head, body) = response.into_parts();
    let headers = &mut head.headers;
    headers.remove(ACCEPT_RANGES);
    let etag = headers.remove(ETAG).and_then(|etag| wrap_origin_etag(&etag));
    // For a 304, reuse the requested `ETag`. Some servers mark the `ETag` of a compressed body as weak, but send it unmarked in a 304.
    let etag = if head.status == StatusCode::NOT_MODIFIED { request_etag } else { etag };
    headers.extend(etag.map(|etag| (ETAG, etag)));
    let coding =
        headers.remove(CONTENT_ENCODING).map(|coding| coding.as_bytes().to_ascii_lowercase());
    let is_gzip = match coding.as_deref() {
        None | Some(b"identity") => false,
        Some(b"gzip" | b"x-gzip") => true,
        Some(_) => {
            return Err(OriginError::ResponseRejected(
                "it has a coding that was not asked for".into(),
            ));
        }
    };
    let rewriter = rewrite.filter(|_| head.status == StatusCode::OK).map(|rewrite| {
        let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
        Rewriter::new(rewrite, content_type.unwrap_or_default(), link_map(request, rewrite, url))
            .skip_files_above(request.route.xet_threshold())
    });
    if !is_gzip && rewriter.is_none() {
        return Ok(Response::from_parts(head, body));
    }
    headers.remove(CONTENT_LENGTH);
    Ok(Response::from_parts(head, body.filtered(DocumentFilter::new(is_gzip, rewriter))))
}

pub(super) fn link_map(request: &ProxyRequest, rewrite: Rewrite, url: Uri) -> LinkMap {
    let route: Arc<Route> = request.route.clone();
    let node_url = if rewrite.emits_absolute_urls() { request.node_url() } else { String::new() };
    if let Rewrite::Fixed(_, path) = rewrite {
        return Box::new(move |_| Some(format!("{node_url}{}{path}", route.settings.path)));
    }
    Box::new(move |link| {
        let fragment = link.find('#').map_or("", |index| &link[index..]);
        let path = route.path_for_client(&resolve_reference(&url, link.as_bytes())?)?;
        Some(format!("{node_url}{path}{fragment}"))
    })
}

/// Wraps `body` in a stream that applies `rewriter` to each chunk.
pub(super) fn rewrite_body(body: Delivery, rewriter: Rewriter) -> Delivery {
    let state = Some((body, rewriter));
    let chunks = stream::try_unfold(state, |state| async move {
        let Some((mut body, mut rewriter)) = state else { return Ok(None) };
        let mut out = Vec::new();
        while let Some(bytes) = body.next().await {
            rewriter.push(&bytes?, &mut out);
            // Yield regularly, so that a long document does not delay the thread's other clients.
            tokio::task::coop::consume_budget().await;
            if !out.is_empty() {
                return Ok(Some((out.into(), Some((body, rewriter)))));
            }
        }
        rewriter.finish(&mut out);
        Ok((!out.is_empty()).then(|| (out.into(), None)))
    });
    Delivery::from_stream(chunks, None)
}

/// The `ETag` for a body that the node has changed. It is weak, and contains the origin's `ETag`.
fn wrap_origin_etag(origin_etag: &HeaderValue) -> Option<HeaderValue> {
    format!("W/\"{}\"", percent_encode(origin_etag.as_bytes(), ETAG_ENCODE_SET)).try_into().ok()
}

fn unwrap_origin_etag(client_etag: &HeaderValue) -> Option<HeaderValue> {
    let encoded = client_etag.as_bytes().strip_prefix(b"W/\"")?.strip_suffix(b"\"")?;
    HeaderValue::from_bytes(&percent_decode(encoded).collect::<Vec<_>>()).ok()
}
