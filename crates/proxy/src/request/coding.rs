//! Whether a client accepts gzip, and the `ETag` under which it gets a compressed document.
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue};
use straightway_caching::Stored;
use straightway_mirrors::StorageForm;

use super::ProxyRequest;

/// Replaces the closing quote of a text's `ETag`. No such tag ends like this, because the service's part is percent-encoded.
const GZIP_ETAG_END: &str = "%gzip\"";

impl ProxyRequest {
    pub(crate) fn accepts_gzip(&self) -> bool {
        accepts_gzip(&self.headers)
    }

    /// Whether this is a mirror's cache request for a document.
    pub(crate) fn is_document_step(&self) -> bool {
        self.mirror_request
            .as_ref()
            .is_some_and(|step| matches!(step.form(), StorageForm::Document(_)))
    }

    /// Whether the validator in `head` proves a body's bytes. That of a compressed document proves only its text.
    pub(crate) fn trusts_validator(&self, head: &Stored) -> bool {
        head.has_safe_validator()
            && !(self.is_document_step() && head.headers().contains_key(CONTENT_ENCODING))
    }

    /// Converts the tags of compressed copies in `If-None-Match` to the stored ones, if the client still accepts gzip.
    pub(super) fn map_gzip_conditions(&self, headers: &mut HeaderMap) {
        for (_, line) in headers.iter_mut().filter(|(name, _)| **name == IF_NONE_MATCH) {
            if let Ok(etags) = line.to_str()
                && self.accepts_gzip()
                && let Ok(stored_etags) = HeaderValue::try_from(etags.replace(GZIP_ETAG_END, "\""))
            {
                *line = stored_etags;
            }
        }
    }

    /// Whether `If-None-Match` lists `etag`.
    pub(crate) fn holds_etag(&self, etag: &HeaderValue) -> bool {
        let Ok(etag) = etag.to_str() else { return false };
        let mut lines = self.headers.get_all(IF_NONE_MATCH).iter().flat_map(HeaderValue::to_str);
        lines.any(|line| line.contains(etag.trim_start_matches("W/")))
    }
}

/// Whether `Accept-Encoding` allows gzip, and does not prefer `identity` (RFC 9110 §12.5.3).
pub(crate) fn accepts_gzip(headers: &HeaderMap) -> bool {
    let weight_of = |wanted: &str| {
        let lines = headers.get_all(ACCEPT_ENCODING).iter().flat_map(HeaderValue::to_str);
        lines.flat_map(|line| line.split(',')).find_map(|item| {
            let (name, weight) = item.split_once(';').unwrap_or((item, "q=1"));
            let weight = weight.trim_start_matches([' ', '\t', 'q', 'Q', '=']).trim_end();
            name.trim().eq_ignore_ascii_case(wanted).then(|| weight.parse().unwrap_or(0.0_f32))
        })
    };
    let weight = ["gzip", "x-gzip", "*"].into_iter().find_map(weight_of);
    weight > Some(0.0) && (weight >= Some(1.0) || weight >= weight_of("identity"))
}

pub(crate) fn gzip_etag(text_etag: &HeaderValue) -> Option<HeaderValue> {
    format!("{}{GZIP_ETAG_END}", text_etag.to_str().ok()?.strip_suffix('"')?).try_into().ok()
}
