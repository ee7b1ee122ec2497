//! Encodes the metadata (attributes) stored with cached objects: response headers, slice layouts and links to `Vary` variants.
use std::cell::RefCell;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use straightway_cache::Object;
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
/// The number of slots in each network thread's cache of decoded response headers. A power of two.
const HEAD_CACHE_SLOTS: usize = 1024;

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

/// A slot of the decoding cache: raw attributes and their decoded form. Lookups compare the raw bytes, because object versions are not
/// unique across caches.
type DecodeCacheSlot = Option<(Bytes, DecodedAttributes)>;

thread_local! {
    static RECENT: RefCell<Box<[DecodeCacheSlot]>> = RefCell::new((0..HEAD_CACHE_SLOTS).map(|_| None).collect());
}

/// Whether these attributes belong to a cached origin response, or to a helper object such as a list of `Vary` variants.
pub fn is_response(attributes: &[u8]) -> bool {
    matches!(
        attributes.first(),
        Some(&(TYPE_RESPONSE | TYPE_VARIANTS | TYPE_ALIAS | TYPE_SLICES | TYPE_STRIPES))
    )
}

/// Decodes an object's attributes, using a per-thread cache. Returns `None` if the object does not belong to an origin response.
pub(crate) fn decode_cached(object: &Object) -> Option<DecodedAttributes> {
    let version = object.version();
    let attributes = object.attributes();
    let mut hasher = std::hash::DefaultHasher::new();
    version.hash(&mut hasher);
    let slot = usize::try_from(hasher.finish() % HEAD_CACHE_SLOTS as u64).unwrap_or_default();
    RECENT.with_borrow_mut(|cache| {
        if let Some((cached_bytes, decoded)) = &cache[slot]
            && (std::ptr::eq::<[u8]>(&raw const **cached_bytes, &raw const **attributes)
                || cached_bytes == attributes)
        {
            return Some(decoded.clone());
        }
        let decoded = decode(attributes.clone())?;
        cache[slot] = Some((attributes.clone(), decoded.clone()));
        Some(decoded)
    })
}

/// Decodes an object's raw attributes. Returns `None` if they are malformed or do not belong to an origin response.
pub(crate) fn decode(mut bytes: Bytes) -> Option<DecodedAttributes> {
    Some(match bytes.try_get_u8().ok()? {
        TYPE_RESPONSE => DecodedAttributes::Response(Arc::new(Stored::from_bytes(bytes)?), None),
        kind @ (TYPE_SLICES | TYPE_STRIPES) => {
            let body_id = bytes.try_get_u64_le().ok()?;
            let len = bytes.try_get_u64_le().ok()?;
            let layout = Some(SliceLayout { body_id, len, is_striped: kind == TYPE_STRIPES })
                .filter(|layout| layout.len > 0);
            DecodedAttributes::Response(Arc::new(Stored::from_bytes(bytes)?), Some(layout?))
        }
        TYPE_VARIANTS => DecodedAttributes::Variants(Arc::new(VariantList::from_bytes(bytes)?)),
        TYPE_ALIAS => DecodedAttributes::Alias(std::str::from_utf8(&bytes).ok()?.into()),
        _ => return None,
    })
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
