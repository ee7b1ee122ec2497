//! Checks a crash point without starting a cache: recovers the index, and compares each key with the model.
use super::medium::Image;
use super::model::Model;
use crate::device::Device;
use crate::durable::recover::recover;
use crate::format::BLOCK_BYTES;
use crate::format::extent::ExtentHeader;
use crate::format::hash::hash_key;
use crate::format::superblock::Superblock;
use crate::format::units::UNIT_BYTES;

/// Panics if a cache on this image would find a version that the model forbids. Bodies are not read.
pub(super) fn check(image: &Image, keys: &[String], model: &Model, now_ms: u64) {
    let superblock = [0, BLOCK_BYTES as u64].into_iter().find_map(|offset| {
        let mut block = [0; BLOCK_BYTES];
        image.read_at(&mut block, offset).expect("read");
        Superblock::decode(&block).ok()
    });
    let Superblock { layout, epoch, secret, .. } = superblock.expect("a sound superblock");
    let mut recovered = recover(image, &layout, epoch, None).expect("recovered");
    for key in keys {
        let Some(location) = recovered.index.find(hash_key(&secret, key)) else { continue };
        let seq = recovered.map.segment_of_mut(location).expect("an entry's segment").seq;
        let Some(bytes) = header_at(image, location.unit() * UNIT_BYTES) else { continue };
        let Ok(header) = ExtentHeader::parse(&bytes) else { continue };
        let mut rules = recovered.purges.rules.iter();
        let is_hidden = header.seq() != seq
            || header.key() != key
            || header.expires_ms().is_some_and(|end| end <= now_ms) && !header.annex().outlives
            || rules.any(|rule| rule.covers(header.generation(), key, header.tags()));
        if !is_hidden {
            model.judge(key, &header.annex().attributes);
        }
    }
}

fn header_at(image: &Image, offset: u64) -> Option<Vec<u8>> {
    let mut start = [0; 8];
    image.read_at(&mut start, offset).ok()?;
    let mut header = vec![0; ExtentHeader::len_of(&start)?];
    image.read_at(&mut header, offset).ok()?;
    Some(header)
}
