//! The checksum of a type's layout.
//!
//! The checksum is normally taken of the archive of the type's example value. That archive can vary between runs if it holds a `HashMap` or
//! `HashSet`: rkyv inserts the entries into its own table in iteration order, which is random, and the order matters if two keys collide.
//! In that case, the checksum is taken of an outline of the example, a serialised form with sorted entries.
mod outline;
mod tables;

use straightway_buffer::{BufferPool, PoolConfig};

use self::outline::{CollectionOrder, ValueOutline};
use self::tables::ArchivedTable;
use crate::archive::{Archived, RkyvCodec, WireType};
use crate::codec::Codec;
use crate::error::CodecError;

/// Computes a checksum of a type's archived layout, from [`WireType::example`]. It changes with the fields, their order, enum tags and the
/// format. Peers exchange it when they connect, because validation alone cannot tell types apart.
///
/// Equal examples give the same checksum in every call and process, whatever the iteration order of their hash maps and sets.
pub fn fingerprint<T: WireType>() -> u32 {
    let example = T::example();
    // Encoding fails only if the example exceeds the maximum message size. Both peers then use the checksum of an empty archive, so they
    // still agree.
    let pool = BufferPool::new(PoolConfig::tiered());
    let archive = pool.map_err(CodecError::from).and_then(|pool| RkyvCodec.encode(&example, &pool));
    let archive = archive.as_deref().unwrap_or_default();
    let outline = ValueOutline::from_value(&example);
    if archive.is_empty() || !depends_on_order(&tables::find(archive), &outline.collections) {
        return checksum(archive);
    }
    // The outline omits the fields that serde skips. Include the sizes of the archive and its root, so that those fields still affect the
    // checksum.
    let sizes = [archive.len(), size_of::<Archived<T>>()].map(|size| (size as u64).to_le_bytes());
    checksum(&[sizes.as_flattened(), &outline.bytes].concat())
}

/// Whether equal values may produce different archives because of hash table iteration order. Returns `true` unless the archive is proven
/// to be independent of that order.
fn depends_on_order(tables: &[ArchivedTable<'_>], collections: &[CollectionOrder]) -> bool {
    let is_fixed = |collection: &CollectionOrder| match collection {
        CollectionOrder::Fixed => true,
        CollectionOrder::Random { key_hashes } => {
            tables.iter().any(|table| table.has_keys_in_home_slots(key_hashes))
        }
    };
    tables.len() > collections.len() || !collections.iter().all(is_fixed)
}

fn checksum(bytes: &[u8]) -> u32 {
    let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes);
    u32::try_from(sum).unwrap_or(u32::MAX)
}
