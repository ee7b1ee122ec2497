//! Checks a crash point without starting a cache: recovers the index, and compares each key with the model.
use super::keeps::NAMES;
use super::medium::CrashImage;
use super::model::CacheModel;
use crate::device::Device;
use crate::durable::recover::{RecoveredState, recover};
use crate::format::extent::{self, ChecksumStamp, ExtentHeader};
use crate::format::hash::hash_key;
use crate::format::keep::{Keep, blob_number};
use crate::format::superblock::Superblock;
use crate::format::units::UNIT_BYTES;
use crate::format::{BLOCK_BYTES, crc32c};
use crate::write::blobs::blob_hash;
use crate::write::keeps::used_slots;

/// Panics if a cache on this image would find a version that the model forbids. Bodies are not read.
pub(super) fn check(
    image: &CrashImage,
    keys: &[String],
    model: &CacheModel,
    now_ms: u64,
    is_sound: bool,
) {
    let superblock = [0, BLOCK_BYTES as u64].into_iter().find_map(|offset| {
        let mut block = [0; BLOCK_BYTES];
        image.read_at(&mut block, offset).expect("read");
        Superblock::decode(&block).ok()
    });
    let Superblock { layout, epoch, secret, .. } = superblock.expect("a sound superblock");
    let mut recovered = recover(image, &layout, epoch, None, |_| false).expect("recovered");
    let slots = used_slots(&recovered.index, &layout, &secret).into_iter();
    let hashes = slots.map(|slot| blob_hash(&secret, blob_number(slot, 0)));
    let records: Vec<_> = hashes.filter_map(|hash| keep_of(image, &mut recovered, hash)).collect();
    for name in NAMES {
        let newest = records
            .iter()
            .filter(|(keep, _)| keep.name == name)
            .max_by_key(|(_, sequence)| sequence);
        model.keeps.judge(name, newest.map(|(keep, _)| keep), now_ms, is_sound);
    }
    for key in model.keeps.guarded().filter(|_| is_sound) {
        let header = whole_header(image, &mut recovered, hash_key(&secret, key));
        assert!(header.is_some(), "the kept object {key} is lost");
    }
    for key in keys {
        let Some(location) = recovered.index.find(hash_key(&secret, key)) else { continue };
        let seq = recovered.space_map.segment_of_mut(location).expect("an entry's segment").seq;
        let Some(bytes) = header_at(image, location.offset_units() * UNIT_BYTES) else { continue };
        let Ok(header) = ExtentHeader::parse(&bytes) else { continue };
        let mut rules = recovered.purges.rules.iter();
        let is_hidden = header.seq() != seq
            || header.key() != key
            || header.expires_ms().is_some_and(|end| end <= now_ms)
                && !header.extras().outlives_expiry
            || rules.any(|rule| rule.covers(header.generation(), key, header.tags()));
        if !is_hidden {
            model.judge(key, &header.extras().attributes, header.body_len());
        }
    }
}

/// The offset and the header of the extent of a hash, if the header is the one that the index means.
fn whole_header(
    image: &CrashImage,
    recovered: &mut RecoveredState,
    hash: u64,
) -> Option<(u64, Vec<u8>)> {
    let location = recovered.index.find(hash)?;
    let offset = location.offset_units() * UNIT_BYTES;
    let seq = recovered.space_map.segment_of_mut(location)?.seq;
    let bytes = header_at(image, offset)?;
    let is_meant = ExtentHeader::parse(&bytes)
        .is_ok_and(|header| header.seq() == seq && header.key_hash() == hash);
    is_meant.then_some((offset, bytes))
}

/// A record of one piece, with its sequence number.
fn keep_of(image: &CrashImage, recovered: &mut RecoveredState, hash: u64) -> Option<(Keep, u64)> {
    let (offset, bytes) = whole_header(image, recovered, hash)?;
    let header = ExtentHeader::parse(&bytes).ok()?;
    let len = usize::try_from(header.body_len()).ok()?;
    let mut body = vec![0; len + 8];
    image.read_at(&mut body, offset + u64::from(header.body_offset())).ok()?;
    let (record, trailer) = body.split_at(len);
    let stamp = ChecksumStamp { hash, stored_ms: header.stored_ms() };
    Keep::decode(record)
        .ok()
        .filter(|_| trailer == extent::encode_trailer(&[crc32c(record)], stamp))
}

fn header_at(image: &CrashImage, offset: u64) -> Option<Vec<u8>> {
    let mut start = [0; 8];
    image.read_at(&mut start, offset).ok()?;
    let mut header = vec![0; ExtentHeader::peek_len(&start)?];
    image.read_at(&mut header, offset).ok()?;
    Some(header)
}
