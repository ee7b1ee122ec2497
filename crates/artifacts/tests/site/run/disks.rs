//! The steps that happen to disks.
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::metadata::{BLOCK_BYTES, regions_offset};
use super::{NOTICE_TIME, Run};
use crate::node::machine::{Machine, change_file};
use crate::oracle::judge::{Invariant, Violation};
use crate::oracle::model::Model;
use crate::scenario::{Command, MAX_DISKS, Pick, Step, Stretch, Variety};
use crate::world::catalog::{Repository, Version};
use crate::world::service::NAMESAKE_BYTES;
use crate::world::wall_clock::now_ms;

/// Within this time after its start, a member has found a damaged replica and has made it again.
const MENDING_TIME: Duration = Duration::from_secs(45);
/// Within this time, a node has noted a change of its ledger.
const NOTE_LAG: Duration = Duration::from_secs(12);

impl Run {
    /// Kills a node, and starts it with changed cache files.
    pub(super) fn damage(
        &mut self,
        index: usize,
        change: impl FnOnce(&[PathBuf]),
    ) -> Result<(), Violation> {
        self.site.kill(index);
        change(&self.site.machines[index].cache_files());
        let number = self.site.machines[index].number;
        self.change_models(|model| model.note_damage(number));
        if self.site.machines[index].disks() > 1 {
            self.change_models(Model::note_partial_loss);
        }
        Ok(self.site.start_machine(index)?)
    }

    pub(super) fn damage_disk(
        &mut self,
        pick: Pick,
        change: impl FnOnce(&Path),
    ) -> Result<(), Violation> {
        self.damage(self.site.pick_present(pick), |paths| change(&paths[pick % paths.len()]))
    }

    pub(super) fn flip_bodies(&mut self, pick: Pick, version: Version) -> Result<(), Violation> {
        self.damage(self.site.pick_present(pick), |paths| {
            for path in paths {
                change_file(path, |file| flip_body(file, version));
            }
        })
    }

    pub(super) fn flip_name(
        &mut self,
        pick: Pick,
        version: Version,
        choice: usize,
    ) -> Result<(), Violation> {
        self.damage_disk(pick, |path| {
            change_file(path, |file| flip_metadata(file, version, choice));
        })
    }

    pub(super) fn wipe(&mut self, pick: Pick, stretch: Stretch) -> Result<(), Violation> {
        if self.has_one_disk() && self.site.setup.variety != Variety::Roomy {
            return Ok(());
        }
        self.change_models(Model::note_partial_loss);
        self.damage_disk(pick, |path| change_file(path, |file| zero(file, stretch)))
    }

    pub(super) fn lose_disk(&mut self, pick: Pick) -> Result<(), Violation> {
        if !self.has_one_disk() {
            return self.damage_disk(pick, |path| fs::remove_file(path).expect("a cache file"));
        }
        if self.site.log.is_some() {
            return Ok(());
        }
        self.backup = None;
        self.go_back_to(vec![Model::default()], |machine| {
            fs::remove_file(machine.cache_file()).expect("a cache file");
            machine.empty_data_dir();
        })
    }

    pub(super) fn add_disk(&mut self) -> Result<(), Violation> {
        if self.site.log.is_some() || self.site.machines[0].disks() == MAX_DISKS {
            return Ok(());
        }
        self.site.kill(0);
        self.site.machines[0].add_disk();
        self.backup = None;
        Ok(self.site.start_machine(0)?)
    }

    /// All that was kept before or meanwhile must be whole afterwards. A node without any of its disks gets no command.
    pub(super) fn unmount(
        &mut self,
        pick: Pick,
        command: Option<Command>,
    ) -> Result<(), Violation> {
        if self.site.log.is_some() {
            return Ok(());
        }
        let disk = pick % self.site.machines[0].disks();
        if self.has_one_disk() {
            self.start_with_ledger_of(&[Model::default()], |machine| machine.unmount(disk))?;
        } else {
            self.site.kill(0);
            self.site.machines[0].unmount(disk);
            self.site.start_machine(0)?;
            self.change_models(Model::note_unmount);
            self.take(Step::Wait(NOTICE_TIME))?;
            command.map_or(Ok(()), |command| self.take(Step::Run(0, command)))?;
            self.change_models(Model::note_mount);
        }
        self.history.push("  the disk is mounted again".to_owned());
        self.site.kill(0);
        self.site.machines[0].mount(disk);
        Ok(self.site.start_machine(0)?)
    }

    /// `change` gives a single node the caches of an earlier state, and the operator confirms that.
    pub(super) fn go_back_to(
        &mut self,
        earlier: Vec<Model>,
        change: impl FnOnce(&Machine),
    ) -> Result<(), Violation> {
        self.start_with_ledger_of(&earlier, change)?;
        self.models = earlier;
        let confirming = self.site.machines[0].spawn(|node| async move { node.confirm().await });
        let outcome = self.site.finish(confirming);
        Invariant::Sound
            .demand(matches!(outcome, Some(Ok(()))), format_args!("confirm gives {outcome:?}"))
    }

    /// Health must report a ledger that lacks a kept version, and own names must stay own.
    fn start_with_ledger_of(
        &mut self,
        earlier: &[Model],
        change: impl FnOnce(&Machine),
    ) -> Result<(), Violation> {
        self.site.timeline.pass(NOTE_LAG);
        self.site.kill(0);
        change(&self.site.machines[0]);
        self.site.start_machine(0)?;
        let machine = &self.site.machines[0];
        if self.has_own_name() {
            let pulling = machine.spawn(|node| async move {
                node.download(Repository::Own, &Repository::Own.tag_path(), None).await
            });
            let is_namesake = self.site.finish(pulling) == Some(Ok(NAMESAKE_BYTES.to_vec()));
            let requests = self.site.service.state().own_name_requests;
            Invariant::OwnNamesStayOwn.demand(
                !is_namesake && requests == 0,
                format_args!("a node without its ledger asks the hub for the own name"),
            )?;
        }
        let lost = self.versions.iter().copied().find(|version| {
            self.models.iter().all(|model| model.is_kept(*version, now_ms()))
                && !earlier.iter().any(|model| model.may_be_held(*version, now_ms()))
        });
        Invariant::HealthTellsAll.demand(
            lost.is_none() || machine.node().is_some_and(|node| node.health().misses_ledger),
            format_args!("the ledger has lost {lost:?}, but health names nothing"),
        )
    }

    /// Whether no other disk or member has the ledger.
    pub(super) fn has_one_disk(&self) -> bool {
        matches!(&self.site.machines[..], [only] if only.disks() == 1)
    }

    /// The models learn of no damage, because each replica is to be mended before the next one is damaged.
    pub(super) fn decay(&mut self, version: Version) -> Result<(), Violation> {
        let can_spare = |model: &Model| model.outlasts_any_damage(version, now_ms());
        if !self.site.absent().is_empty() || !self.models.iter().all(can_spare) {
            return Ok(());
        }
        let was_down = std::mem::replace(&mut self.site.service.state().is_down, true);
        for index in 0..self.site.machines.len() {
            self.site.kill(index);
            let machine = &self.site.machines[index];
            for path in machine.cache_files() {
                change_file(&path, |file| flip_body(file, version));
            }
            machine.forget_checks();
            self.site.start_machine(index)?;
            self.site.timeline.run_until(MENDING_TIME, || false);
        }
        self.site.service.state().is_down = was_down;
        Ok(())
    }

    /// The models learn of no damage, because `verify` is to mend it.
    pub(super) fn falsify(
        &mut self,
        pick: Pick,
        operator: Pick,
        version: Version,
    ) -> Result<(), Violation> {
        let can_spare = |model: &Model| model.outlasts_any_damage(version, now_ms());
        if !self.site.absent().is_empty() || !self.models.iter().all(can_spare) {
            return Ok(());
        }
        self.site.damage(self.site.pick_present(pick), version, falsify_body);
        self.site.timeline.pass(NOTICE_TIME);
        self.run_command(operator, Command::Verify(version))
    }
}

/// Flips a bit in each copy of the last file of a version.
pub(crate) fn flip_body(cache_file: Vec<u8>, version: Version) -> Vec<u8> {
    change_body(cache_file, version, 1000, &[1])
}

/// Adds the polynomial of CRC-32C to each such copy, which leaves its checksums as they are.
pub(crate) fn falsify_body(cache_file: Vec<u8>, version: Version) -> Vec<u8> {
    // Two tarballs differ only in their first bytes.
    change_body(cache_file, version, 0, &[0xf1, 0x76, 0xec, 0x05, 0x01])
}

fn change_body(mut cache_file: Vec<u8>, version: Version, offset: usize, mask: &[u8]) -> Vec<u8> {
    let body = &version.files().last().expect("a file").bytes;
    let places: Vec<_> = memchr::memmem::find_iter(&cache_file, &body[offset..][..32]).collect();
    for place in places {
        for (byte, bits) in cache_file[place..].iter_mut().zip(mask) {
            *byte ^= bits;
        }
    }
    cache_file
}

fn flip_metadata(mut cache_file: Vec<u8>, version: Version, choice: usize) -> Vec<u8> {
    let text =
        if choice.is_multiple_of(2) { version.name() } else { version.revision().to_owned() };
    let places: Vec<_> = memchr::memmem::find_iter(&cache_file, &text).collect();
    if let Some(place) = places.get(choice / 2 % places.len().max(1)) {
        cache_file[*place] ^= 1;
    }
    cache_file
}

/// Spares the areas before the regions, whose copies lie close together in a small cache.
fn zero(mut cache_file: Vec<u8>, Stretch { bytes, version, choice }: Stretch) -> Vec<u8> {
    let offset = regions_offset(&cache_file);
    let regions = &mut cache_file[offset..];
    let target: &[u8] = match version {
        Some(version) => &version.files().last().expect("a file").bytes[1000..1032],
        None => b"ledger/",
    };
    let places: Vec<_> = memchr::memmem::find_iter(&*regions, target).collect();
    if let Some(place) = places.get(choice / 4 % places.len().max(1)) {
        let blocks_before = bytes / BLOCK_BYTES * (choice % 4) / 4;
        let start = (place / BLOCK_BYTES).saturating_sub(blocks_before) * BLOCK_BYTES;
        let end = regions.len().min(start + bytes);
        regions[start..end].fill(0);
    }
    cache_file
}
