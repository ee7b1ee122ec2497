//! Each thread's cache of decoded attributes, which spares a hit the parsing of its response headers.
use std::cell::RefCell;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use straightway_cache::Object;

use crate::logged::LoggedResult as _;
use crate::store::attributes::{DecodedAttributes, decode};

/// The number of slots in each network thread's cache of decoded response headers. A power of two.
const HEAD_CACHE_SLOTS: usize = 1024;

/// A slot of the decoding cache: raw attributes and their decoded form. Lookups compare the raw bytes, because object versions are not
/// unique across caches.
type DecodeCacheSlot = Option<(Bytes, DecodedAttributes)>;

thread_local! {
    static RECENT: RefCell<Box<[DecodeCacheSlot]>> = RefCell::new((0..HEAD_CACHE_SLOTS).map(|_| None).collect());
}

/// Decodes an object's attributes, using a per-thread cache. Returns `None` if the object does not belong to an origin response.
/// Malformed attributes are logged and also give `None`, so that the response is fetched again.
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
        let decoded = decode(attributes.clone()).ok_or_log("a stored response is ignored")??;
        cache[slot] = Some((attributes.clone(), decoded.clone()));
        Some(decoded)
    })
}
