//! The steps that make and restore backups, as cache files or as a bundle.
use std::collections::BTreeSet;
use std::fs;

use super::{Backup, Run};
use crate::node::commands::Outcome;
use crate::node::machine::{Machine, replace_file};
use crate::node::routes::MirrorSettings;
use crate::oracle::export::judge_backup;
use crate::oracle::judge::{Invariant, Violation};
use crate::oracle::observe::client_view;
use crate::scenario::{Command, HoldTime, Pick};
use crate::site::ROOMY_CACHE_BYTES;
use crate::world::wall_clock::now_ms;

impl Run {
    pub(super) fn back_up(&mut self, pick: Pick) {
        self.site.timeline.rest();
        let machine = &self.site.machines[self.site.pick_present(pick)];
        let paths = machine.cache_files().into_iter();
        self.backup = Some(Backup {
            machine: machine.number,
            cache_files: paths.map(|path| fs::read(path).expect("a cache file")).collect(),
            disk: pick % machine.disks(),
            models: self.models.clone(),
            is_of_member: machine.cluster.is_some(),
        });
    }

    /// A member gets what it has missed from the others, so one that is alone is left as it is.
    pub(super) fn restore(&mut self) -> Result<(), Violation> {
        let Some(backup) = self.backup.take() else { return Ok(()) };
        let is_this = |index: &usize| self.site.machines[*index].number == backup.machine;
        let Some(index) = self.site.present().into_iter().find(is_this) else { return Ok(()) };
        let file = &backup.cache_files[backup.disk];
        if self.site.log.is_none() {
            if self.has_one_disk() {
                return self.go_back_to(backup.models, |machine| {
                    replace_file(&machine.cache_file(), file);
                });
            }
            // Another disk has the newer ledger.
            self.change_models(|model| model.note_restored_disk(&backup.models, now_ms()));
        } else if !backup.is_of_member || self.site.machines.len() == 1 {
            return Ok(());
        }
        self.damage(index, |paths| replace_file(&paths[backup.disk], file))
    }

    pub(super) fn restore_all(&mut self) -> Result<(), Violation> {
        let backup = self.backup.take().filter(|_| self.site.log.is_none());
        let Some(Backup { cache_files, models, .. }) = backup else { return Ok(()) };
        self.go_back_to(models, |machine| {
            for (path, file) in machine.cache_files().iter().zip(&cache_files) {
                replace_file(path, file);
            }
            machine.forget_disks();
            machine.forget_checks();
        })
    }

    /// The new node is offline, and has the usual settings.
    pub(super) fn try_backup(&self, pick: Pick) -> Result<(), Violation> {
        let site = &self.site;
        let exporting = site.machines[site.pick_present(pick)]
            .spawn(|node| async move { node.back_up(BTreeSet::new()).await });
        let bundle = match site.finish(exporting) {
            Some(Ok(bundle)) => bundle,
            Some(Err(_)) if self.may_fail(Command::ExportKept) => return Ok(()),
            failure => {
                return Err(Invariant::Sound.broken(format_args!("the backup gives {failure:?}")));
            }
        };
        let mut machine = Machine::new(0, ROOMY_CACHE_BYTES);
        let mirrors = MirrorSettings { is_offline: true, edits: BTreeSet::new(), ..site.mirrors() };
        machine.start(&site.timeline, mirrors)?;
        machine.node().expect("a running node").transfers.lock().way = self.way;
        let import = Command::Import(bundle.versions[0], Some(HoldTime::Forever));
        let outcome = site.finish(machine.spawn(|node| node.run(import, Some(bundle.bytes))));
        let restored = site.finish(machine.spawn(|node| client_view(node, self.wanted())));
        drop(machine);
        let Some(restored) = restored.filter(|_| matches!(outcome, Some(Outcome::Done(_)))) else {
            return Err(Invariant::BackupServesKept
                .broken(format_args!("the import of the backup gives {outcome:?}")));
        };
        judge_backup(&self.models, &self.kept_tags, &restored, now_ms())
    }
}
