//! Variants: responses for the same URL that differ by the request headers named in `Vary`.
use bytes::{Buf, BufMut, Bytes};
use data_encoding::HEXLOWER;
use http::HeaderValue;
use http::header::{ACCEPT_ENCODING, HeaderMap, VARY};
use straightway_caching::{Stored, variant_key};
use straightway_mirrors::Sha256;

use crate::upstream::fields::X_FORWARDED_PROTO;

/// The first attribute byte of a cache object that holds a [`VariantList`].
pub(crate) const TYPE_VARIANTS: u8 = 0xc2;

/// The `Vary` headers seen for one key, from which the keys of its variants are derived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VariantList {
    /// A random ID that is part of each variant's key, so that a new list never finds the variants of a purged list.
    pub(crate) id: u64,
    /// The distinct `Vary` headers of the responses, newest first. An empty map stands for responses without `Vary`, and comes last.
    pub(crate) vary_sets: Vec<HeaderMap>,
}

impl VariantList {
    /// Returns the key of the variant that `request_headers` selects under `vary`. `None` if `vary` can never match, as with `Vary: *`.
    pub(crate) fn key(
        &self,
        key: &str,
        request_headers: &HeaderMap,
        vary: &HeaderMap,
    ) -> Option<String> {
        let digest = Sha256::digest(variant_key(request_headers, vary)?);
        Some(format!("{key}#{:016x}-{}", self.id, HEXLOWER.encode(&digest[..16])))
    }

    /// Whether some variants are keyed by the request scheme (http or https), through `X-Forwarded-Proto`.
    pub(crate) fn varies_by_scheme(&self) -> bool {
        let mut lines = self.vary_sets.iter().flat_map(HeaderMap::values);
        lines.any(|line| line.as_bytes().ends_with(X_FORWARDED_PROTO.as_str().as_bytes()))
    }

    /// Whether two requests select the same variant under every `Vary` header in this list.
    pub(crate) fn select_same_variant(
        &self,
        headers: &HeaderMap,
        other_headers: &HeaderMap,
    ) -> bool {
        self.vary_sets
            .iter()
            .all(|set| variant_key(headers, set) == variant_key(other_headers, set))
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = vec![TYPE_VARIANTS];
        bytes.put_u64_le(self.id);
        for set in &self.vary_sets {
            let lines: Vec<&[u8]> = set.values().map(HeaderValue::as_bytes).collect();
            let line = lines.join(&b", "[..]);
            bytes.put_u16_le(u16::try_from(line.len()).unwrap_or(u16::MAX));
            bytes.extend_from_slice(&line);
        }
        bytes.into()
    }

    pub(crate) fn from_bytes(mut bytes: Bytes) -> Option<Self> {
        let id = bytes.try_get_u64_le().ok()?;
        let mut vary_sets = Vec::new();
        while !bytes.is_empty() {
            let len = usize::from(bytes.try_get_u16_le().ok()?);
            let line = (len <= bytes.len()).then(|| bytes.split_to(len))?;
            let line = (len > 0).then(|| HeaderValue::from_maybe_shared(line)).transpose().ok()?;
            vary_sets.push(line.map(|line| (VARY, line)).into_iter().collect());
        }
        Some(Self { id, vary_sets })
    }
}

/// Joins several `Vary` lines into one, the form in which a [`VariantList`] stores them.
pub(crate) fn join_vary_lines(vary: &HeaderMap) -> HeaderMap {
    let lines: Vec<&[u8]> = vary.values().map(HeaderValue::as_bytes).collect();
    let line = HeaderValue::from_bytes(&lines.join(&b", "[..])).ok();
    line.filter(|line| !line.is_empty()).map(|line| (VARY, line)).into_iter().collect()
}

/// Sets `Accept-Encoding` in `request_headers`, the request headers that choose a variant, to the response's actual content coding. All
/// requests that get this coding then share one variant key.
pub(crate) fn use_response_coding(request_headers: &mut HeaderMap, head: &Stored) {
    if let Some(Ok(coding)) = head.shared_coding().map(HeaderValue::from_bytes) {
        request_headers.insert(ACCEPT_ENCODING, coding);
    }
}
