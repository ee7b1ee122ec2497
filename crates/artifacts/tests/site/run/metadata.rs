//! The steps that damage the structures of which a disk has two copies.
use std::fs;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use super::{NOTICE_TIME, Run};
use crate::node::machine::change_file;
use crate::oracle::judge::Violation;
use crate::oracle::model::Model;
use crate::scenario::{Metadata, Pick};

pub(super) const BLOCK_BYTES: usize = 4096;
/// Where the superblock states the offsets of the regions, of both journals, and of both checkpoints.
const REGIONS_FIELD: usize = 80;
const JOURNAL_FIELDS: [usize; 2] = [112, 120];
const CHECKPOINT_FIELDS: [usize; 2] = [128, 136];
/// Where the record of a keep has its name, with the length in front.
const NAME_FIELD: usize = 32;
/// Within this time, the scrubber begins a round.
const SCRUB_TIME: Duration = Duration::from_hours(2);

impl Run {
    /// The models learn of no damage, because either copy is enough.
    pub(super) fn wipe_copy(
        &mut self,
        pick: Pick,
        metadata: Metadata,
        copy: usize,
    ) -> Result<(), Violation> {
        let index = self.site.pick_present(pick);
        self.site.kill(index);
        let paths = self.site.machines[index].cache_files();
        zero(&paths[pick % paths.len()], |file| area(file, metadata, copy));
        Ok(self.site.start_machine(index)?)
    }

    pub(super) fn lose_index(&mut self, pick: Pick) -> Result<(), Violation> {
        let index_area = |file: &[u8]| offset_in(file, JOURNAL_FIELDS[0])..regions_offset(file);
        if !self.has_one_disk() {
            return self.damage_disk(pick, |path| zero(path, index_area));
        }
        if self.site.log.is_some() {
            return Ok(());
        }
        self.backup = None;
        self.go_back_to(vec![Model::default()], |machine| zero(&machine.cache_file(), index_area))
    }

    /// The models learn of no damage, because the scrubber is to mend the first copy in time.
    pub(super) fn decay_ledger(&mut self, first_copy: usize) -> Result<(), Violation> {
        if self.site.log.is_some() {
            return Ok(());
        }
        let paths = self.site.machines[0].cache_files();
        self.site.timeline.pass(NOTICE_TIME);
        for path in &paths {
            damage_ledger(path, first_copy);
        }
        self.site.timeline.pass(SCRUB_TIME);
        self.site.kill(0);
        for path in &paths {
            damage_ledger(path, 1 - first_copy);
        }
        Ok(self.site.start_machine(0)?)
    }
}

pub(super) fn regions_offset(cache_file: &[u8]) -> usize {
    offset_in(cache_file, REGIONS_FIELD)
}

fn offset_in(cache_file: &[u8], field: usize) -> usize {
    assert!(cache_file.starts_with(b"STRTWAY"), "a start has not mended the first superblock");
    let bytes = cache_file[field..].first_chunk().expect("a superblock");
    usize::try_from(u64::from_le_bytes(*bytes)).expect("an offset")
}

fn area(cache_file: &[u8], metadata: Metadata, copy: usize) -> Range<usize> {
    let starts = match metadata {
        Metadata::Superblock => [0, BLOCK_BYTES],
        Metadata::Journal => JOURNAL_FIELDS.map(|field| offset_in(cache_file, field)),
        Metadata::Checkpoint => CHECKPOINT_FIELDS.map(|field| offset_in(cache_file, field)),
    };
    starts[copy]..starts[copy] + starts[1] - starts[0]
}

fn zero(path: &Path, area: impl FnOnce(&[u8]) -> Range<usize>) {
    change_file(path, |mut file| {
        let area = area(&file);
        file[area].fill(0);
        file
    });
}

/// Changes a byte in one copy of each record. It writes in place, because the node may have the file open.
fn damage_ledger(path: &Path, copy: usize) {
    let bytes = fs::read(path).expect("a cache file");
    let file = fs::File::options().write(true).open(path).expect("a cache file");
    for place in memchr::memmem::find_iter(&bytes, b"SwKeeper") {
        let (len, rest) = bytes[place + NAME_FIELD..].split_first_chunk().expect("a record");
        let name = rest.get(..u32::from_le_bytes(*len) as usize).unwrap_or_default();
        if name.ends_with([b"/a", b"/b"][copy]) {
            file.write_all_at(&[0], place as u64).expect("a write");
        }
    }
}
