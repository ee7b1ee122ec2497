//! Converts a document between gzip and text. Its `Content-Encoding` says which of the two a response has, in the cache too.
use futures_util::{StreamExt as _, stream};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH};
use http::{HeaderMap, HeaderValue};
use straightway_mirrors::{DocumentError, DocumentFilter, Rewriter};

use crate::body::delivery::stream::Delivery;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::request::mirrored::DIGEST_HEADER;
use crate::upstream::BodyFilter;

/// A shorter text is not compressed, because it fits into one packet anyway.
pub(crate) const MIN_COMPRESSED_BYTES: usize = 1024;

/// Whether the body must be decoded to be read. A file with a digest is read as it is, because the digest covers those bytes.
pub(crate) fn is_gzip(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_ENCODING).is_some_and(|coding| coding == "gzip")
        && !headers.contains_key(DIGEST_HEADER)
}

pub(crate) fn label_gzip(headers: &mut HeaderMap) {
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
}

/// Makes `response` yield its text.
pub(crate) fn decode(response: &mut ProxyResponse) {
    if is_gzip(response.head.headers()) {
        recode(response, None, false);
    }
}

/// Makes `response` yield its text as changed by `rewriter`, and compressed if `to_gzip` is set.
pub(crate) fn recode(response: &mut ProxyResponse, rewriter: Option<Rewriter>, to_gzip: bool) {
    let headers = response.head.headers_mut();
    let mut filter = DocumentFilter::new(is_gzip(headers), rewriter).trusted();
    headers.remove(CONTENT_LENGTH);
    headers.remove(CONTENT_ENCODING);
    if to_gzip {
        label_gzip(headers);
        filter = filter.compressed();
    }
    if let Some(body) = std::mem::replace(&mut response.body, ProxyBody::Empty).into_delivery() {
        response.body = ProxyBody::Stream(filtered(body, filter));
    }
}

pub(crate) fn filtered(mut body: Delivery, filter: DocumentFilter) -> Delivery {
    let mut filter = BodyFilter::from(filter);
    let chunks = stream::poll_fn(move |cx| filter.poll_next(cx, |cx| body.poll_next_unpin(cx)));
    Delivery::from_stream(chunks, None)
}

/// Returns more than `len` bytes of the text in `gzip`, or else all of it.
pub(crate) fn decode_start(mut gzip: &[u8], len: usize) -> Result<Vec<u8>, DocumentError> {
    let mut filter = DocumentFilter::new(true, None);
    let mut text = Vec::new();
    while text.len() <= len {
        if gzip.is_empty() {
            filter.finish(&mut text)?;
            break;
        }
        gzip = &gzip[filter.step(gzip, &mut text)?..];
    }
    Ok(text)
}
