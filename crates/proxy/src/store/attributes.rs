//! Encodes the metadata (attributes) stored with cached objects: response headers, slice layouts and links to `Vary` variants.
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use straightway_caching::Stored;

use crate::store::variants::{TYPE_VARIANTS, VariantList};

/// The type byte that starts the attributes of an unsliced response. The output of [`Stored::to_bytes`] follows it. Objects that are not
/// origin responses use the type byte 1.
const TYPE_RESPONSE: u8 = 0xc1;
/// The type byte that starts the attributes of an alias, which maps a language to a `Vary` variant. The variant's key suffix follows.
pub(crate) const TYPE_ALIAS: u8 = 0xc3;
/// The type byte that starts the attributes of a sliced response. The body's ID, the slice length and the head follow.
const TYPE_SLICES: u8 = 0xc4;
/// The type byte that starts the attributes of a response whose slices are spread across cluster members. The body's ID, the slice length
/// and the response head follow.
const TYPE_STRIPES: u8 = 0xc5;

/// The layout of a large body's slices, of which some may be missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SliceLayout {
    /// The body's random ID, which is part of each slice's cache key.
    pub(crate) body_id: u64,
    /// The length in bytes of each slice but the last.
    pub(crate) len: u64,
    /// Whether the slices are spread across the cluster, each on the member chosen for it by hashing.
    pub(crate) is_striped: bool,
}

impl SliceLayout {
    /// Returns the byte range of slice `index` in a body of `body_len` bytes.
    pub(crate) fn range(self, index: u64, body_len: u64) -> Range<u64> {
        let offset_of = |index: u64| index.saturating_mul(self.len).min(body_len);
        offset_of(index)..offset_of(index.saturating_add(1))
    }
}

/// The decoded attributes of a cached object.
#[derive(Debug, Clone)]
pub(crate) enum DecodedAttributes {
    Response(Arc<Stored>, Option<SliceLayout>),
    Variants(Arc<VariantList>),
    /// A link to a variant. Holds the suffix of the variant's key.
    Alias(Arc<str>),
}

/// The error for stored attributes that cannot be decoded. Holds the name of the malformed part.
#[derive(Debug)]
pub(crate) struct MalformedAttributes(&'static str);

impl fmt::Display for MalformedAttributes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the stored {} is malformed", self.0)
    }
}

impl std::error::Error for MalformedAttributes {}

/// Whether these attributes belong to a cached origin response, or to a helper object such as a list of `Vary` variants.
pub fn is_response(attributes: &[u8]) -> bool {
    matches!(
        attributes.first(),
        Some(&(TYPE_RESPONSE | TYPE_VARIANTS | TYPE_ALIAS | TYPE_SLICES | TYPE_STRIPES))
    )
}

/// Decodes an object's raw attributes. Returns `None` if they do not belong to an origin response.
pub(crate) fn decode(mut bytes: Bytes) -> Result<Option<DecodedAttributes>, MalformedAttributes> {
    let decoded = match bytes.try_get_u8() {
        Ok(TYPE_RESPONSE) => DecodedAttributes::Response(decode_head(bytes)?, None),
        Ok(kind @ (TYPE_SLICES | TYPE_STRIPES)) => {
            let body_id = bytes.try_get_u64_le().map_err(|_| MalformedAttributes("body ID"))?;
            let Ok(len @ 1..) = bytes.try_get_u64_le() else {
                return Err(MalformedAttributes("slice length"));
            };
            let layout = SliceLayout { body_id, len, is_striped: kind == TYPE_STRIPES };
            DecodedAttributes::Response(decode_head(bytes)?, Some(layout))
        }
        Ok(TYPE_VARIANTS) => {
            let list = VariantList::from_bytes(bytes).ok_or(MalformedAttributes("variant list"))?;
            DecodedAttributes::Variants(Arc::new(list))
        }
        Ok(TYPE_ALIAS) => {
            let key_suffix = str::from_utf8(&bytes).map_err(|_| MalformedAttributes("alias"))?;
            DecodedAttributes::Alias(key_suffix.into())
        }
        _ => return Ok(None),
    };
    Ok(Some(decoded))
}

fn decode_head(bytes: Bytes) -> Result<Arc<Stored>, MalformedAttributes> {
    Stored::from_bytes(bytes).map(Arc::new).ok_or(MalformedAttributes("response head"))
}

pub(crate) fn encode_response(head: &Stored, layout: Option<SliceLayout>) -> Bytes {
    let head = head.to_bytes();
    let mut bytes = Vec::with_capacity(1 + layout.map_or(0, |_| 16) + head.len());
    bytes.push(layout.map_or(TYPE_RESPONSE, |layout| {
        if layout.is_striped { TYPE_STRIPES } else { TYPE_SLICES }
    }));
    if let Some(SliceLayout { body_id, len, .. }) = layout {
        bytes.put_u64_le(body_id);
        bytes.put_u64_le(len);
    }
    bytes.extend(head);
    bytes.into()
}
