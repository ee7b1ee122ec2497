//! Rewrites and compresses a document as it arrives from the origin.
use http::header::{
    ACCEPT_ENCODING, ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, ETAG,
    IF_NONE_MATCH, IF_RANGE, RANGE,
};
use http::{HeaderMap, HeaderValue, Response, StatusCode, Uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_decode, percent_encode};
use straightway_mirrors::{DocumentFilter, Rewrite, Rewriter};

use crate::mirror::entries::coding::{MIN_COMPRESSED_BYTES, label_gzip};
use crate::mirror::entries::{MirrorEntries, link_map};
use crate::request::ProxyRequest;
use crate::request::mirrored::parse_header;
use crate::upstream::{BodyFilter, OriginBody, OriginError};

/// A shorter gzip is stored as text, which then has about [`MIN_COMPRESSED_BYTES`].
const MIN_GZIP_BYTES: usize = 256;
/// The bytes to percent-encode when the origin's `ETag` is embedded in the node's own `ETag`.
const ETAG_ENCODE_SET: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%').add(b',').add(b'\\');

/// Prepares the origin request headers for a metadata document: accepts gzip, removes ranges, and restores the origin's `ETag` in
/// `If-None-Match`.
pub(super) fn prepare(headers: &mut HeaderMap) {
    headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
    // Always request the whole document. A resumed transfer uses offsets in the stored form, which may not match the
    // origin's bytes.
    headers.remove(RANGE);
    headers.remove(IF_RANGE);
    if let Some(etag) =
        headers.remove(IF_NONE_MATCH).and_then(|client_etag| unwrap_origin_etag(&client_etag))
    {
        headers.insert(IF_NONE_MATCH, etag);
    }
}

/// Converts the origin's response into its stored form by rewriting its links and compressing it. `url` is the response's final URL.
/// `request_etag` is the request's original `If-None-Match` value, before [`prepare`] changed it. A 304 response gets that value as its
/// `ETag`. `resumed_coding` is the coding of the body that this response is to continue.
pub(super) async fn receive(
    entries: &MirrorEntries,
    request: &ProxyRequest,
    rewrite: Option<Rewrite>,
    request_etag: Option<HeaderValue>,
    resumed_coding: Option<HeaderValue>,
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
    let min_bytes = if is_gzip { MIN_GZIP_BYTES } else { MIN_COMPRESSED_BYTES };
    let is_long =
        parse_header::<usize>(headers, &CONTENT_LENGTH).is_none_or(|len| len >= min_bytes);
    let to_gzip = match resumed_coding {
        _ if head.status != StatusCode::OK => false,
        Some(coding) => coding == "gzip",
        None => is_long && entries.may_store_gzip().await,
    };
    let filter = match (is_gzip, rewriter, to_gzip) {
        (false, None, false) => return Ok(Response::from_parts(head, body)),
        (true, None, true) => BodyFilter::checking_gzip(),
        (_, rewriter, true) => DocumentFilter::new(is_gzip, rewriter).compressed().into(),
        (_, rewriter, false) => DocumentFilter::new(is_gzip, rewriter).into(),
    };
    if to_gzip {
        label_gzip(headers);
    }
    // Also for unchanged bytes, because a reader that knows the length would stop before the filter's last check.
    headers.remove(CONTENT_LENGTH);
    Ok(Response::from_parts(head, body.filtered(filter)))
}

/// The `ETag` for a body that the node has changed. It is weak, and contains the origin's `ETag`.
fn wrap_origin_etag(origin_etag: &HeaderValue) -> Option<HeaderValue> {
    format!("W/\"{}\"", percent_encode(origin_etag.as_bytes(), ETAG_ENCODE_SET)).try_into().ok()
}

fn unwrap_origin_etag(client_etag: &HeaderValue) -> Option<HeaderValue> {
    let encoded = client_etag.as_bytes().strip_prefix(b"W/\"")?.strip_suffix(b"\"")?;
    HeaderValue::from_bytes(&percent_decode(encoded).collect::<Vec<_>>()).ok()
}
