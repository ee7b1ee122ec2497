//! The steps that happen to members.
use std::fs;
use std::time::Duration;

use straightway_artifacts::KeepError;
use straightway_ledger::LedgerError;
use tokio::time::Instant;

use super::{NOTICE_TIME, Run};
use crate::bundles;
use crate::node::commands::Outcome;
use crate::node::start::StartError;
use crate::oracle::judge::{Invariant, Violation, stays_served};
use crate::oracle::model::Model;
use crate::scenario::{CatchUp, Command, HoldTime, MAX_MEMBERS, Pick};
use crate::site::{Site, TASK_LIMIT};
use crate::world::catalog::{Repository, Version};
use crate::world::time::Task;
use crate::world::wall_clock::now_ms;

/// Most times that clients download while replicas move.
const MAX_LOOKS: usize = 6;

impl Run {
    pub(super) fn kill(&mut self, pick: Pick) -> Result<(), Violation> {
        let index = self.site.pick_present(pick);
        let stays_down = self.can_spare(index);
        self.site.kill(index);
        if !stays_down {
            self.site.start_machine(index)?;
        }
        Ok(())
    }

    pub(super) fn cut_off(&mut self, pick: Pick) {
        let index = self.site.pick_present(pick);
        if self.can_spare(index) {
            self.site.set_cut_off(index, true);
        }
    }

    fn can_spare(&self, index: usize) -> bool {
        self.site.can_spare_member()
            && self.needed_machine != Some(self.site.machines[index].number)
    }

    /// Each member must answer at once: with 503, with the right bytes of a file that it may serve, or with 404 for one that is not kept.
    /// The 404 is the service's, or that of a member that may serve its own names as it knows them.
    pub(super) fn lose_majority(&mut self, may_serve: bool) -> Result<(), Violation> {
        if self.site.machines.len() == 1 {
            return Ok(());
        }
        let was_down = std::mem::replace(&mut self.site.service.state().is_down, true);
        let present = self.site.present();
        let set_cut_off = |site: &mut Site, is_cut_off| {
            for &index in &present {
                site.set_cut_off(index, is_cut_off);
                let node = site.machines[index].node().expect("a running node");
                node.set_serve_without_majority(may_serve && is_cut_off);
            }
            site.timeline.run_until(NOTICE_TIME, || false);
        };
        set_cut_off(&mut self.site, true);
        for (&index, &version) in present
            .iter()
            .flat_map(|index| self.versions.iter().map(move |version| (index, version)))
        {
            let file = &version.files()[0];
            let download = self.site.machines[index].spawn(|node| async move {
                let began = Instant::now();
                let body = node.download(version.repository, &file.path, None).await;
                (body.map(|body| body == file.bytes), began.elapsed())
            });
            let (answer, time) = self.site.finish(download).expect("an end");
            let may_be_kept = self.models.iter().any(|model| model.may_be_held(version, now_ms()));
            let is_allowed = may_serve && may_be_kept && version.repository != Repository::Gated;
            let is_gone = (self.site.service.state().withdrawn.contains(&version)
                || may_serve && version.repository == Repository::Own)
                && !self.models.iter().all(|model| model.is_kept(version, now_ms()));
            if time >= Duration::from_secs(1)
                || !(answer == Err(503)
                    || answer == Ok(true) && is_allowed
                    || answer == Err(404) && is_gone)
            {
                return Err(Invariant::Sound.broken(format_args!(
                    "without a majority, {version:?} gets {answer:?} after {time:?}"
                )));
            }
        }
        set_cut_off(&mut self.site, false);
        self.site.service.state().is_down = was_down;
        Ok(())
    }

    pub(super) fn return_all(&mut self, catch_up: CatchUp) -> Result<(), Violation> {
        let has_absent = !self.site.absent().is_empty();
        self.site.return_all(catch_up)?;
        if has_absent {
            self.note_members();
            self.change_models(Model::note_return);
        }
        Ok(())
    }

    pub(super) fn join(&mut self, content: Option<Version>) -> Result<(), Violation> {
        if self.site.machines.len() == MAX_MEMBERS {
            return Ok(());
        }
        if self.site.log.is_none() {
            self.site.kill(0);
            self.site.found_cluster();
            let founder = self.site.machines.remove(0);
            self.site.add(founder)?;
            self.note_members();
        }
        let mut machine = self.site.new_machine();
        if let Some(version) = content {
            machine.start(&self.site.timeline, self.site.mirrors())?;
            let command = Command::Import(version, Some(HoldTime::Forever));
            let importing = machine.spawn(|node| node.run(command, bundles::for_command(command)));
            assert!(matches!(self.site.finish(importing), Some(Outcome::Done(_))), "{command:?}");
            machine.kill(&self.site.timeline);
        }
        match self.site.add(machine) {
            Err(error) if self.has_had_new_url && is_mirror_conflict(&error) => {
                let refused = self
                    .site
                    .machines
                    .pop()
                    .and_then(|machine| machine.cluster.clone())
                    .expect("a member");
                refused.log.note_killed(refused.id);
                refused.log.remove(refused.id);
            }
            joined => {
                joined?;
                if let Some(version) = content {
                    self.versions.insert(version);
                    self.change_models(|model| model.merge(version));
                }
            }
        }
        self.note_members();
        Ok(())
    }

    pub(super) fn remove_member(&mut self, pick: Pick) -> Result<(), Violation> {
        let index = pick % self.site.machines.len();
        let machine = &self.site.machines[index];
        let other = self.site.present().into_iter().find(|other| *other != index);
        let Some((other, member)) = other.zip(machine.cluster.clone()) else { return Ok(()) };
        let number = machine.number;
        let is_present = machine.is_present();
        let remaining = self.site.present().len() - usize::from(is_present);
        if 2 * remaining < self.site.machines.len() || self.needed_machine == Some(number) {
            return Ok(());
        }
        let draining = self.download_during(|site| {
            site.machines[other].spawn(|node| async move { node.drain(member.id).await })
        })?;
        if let Some(Ok(())) = self.site.finish(draining) {
            member.log.remove(member.id);
            self.site.machines.remove(index);
            if !is_present {
                self.change_models(|model| model.note_damage(number));
            }
            self.note_members();
        }
        Ok(())
    }

    /// Starts a task that moves replicas. Until it ends, clients must go on getting the kept versions that they got before.
    fn download_during<T>(
        &mut self,
        start: impl FnOnce(&Site) -> Task<T>,
    ) -> Result<Task<T>, Violation> {
        let was_down = std::mem::replace(&mut self.site.service.state().is_down, true);
        let before = self.observe()?;
        let network = self.site.network.clone();
        network.holds_copies.send_replace(true);
        let mut task = start(&self.site);
        for _ in 0..MAX_LOOKS {
            self.site.timeline.run_until(TASK_LIMIT, || network.holds_a_copy() || task.has_ended());
            if task.has_ended() {
                break;
            }
            self.site.timeline.rest();
            stays_served(&before, &self.observe()?)?;
            network.holds_copies.send_replace(true);
            self.site.timeline.rest();
        }
        network.holds_copies.send_replace(false);
        self.site.service.state().is_down = was_down;
        Ok(task)
    }

    pub(super) fn rescue(&mut self, founder: Pick, first_joiner: Pick) -> Result<(), Violation> {
        if self.site.machines.len() == 1 {
            return Ok(());
        }
        let founder = self.site.pick_present(founder);
        (0..self.site.machines.len()).for_each(|index| self.site.kill(index));
        let mut machines = std::mem::take(&mut self.site.machines);
        let founder = machines.remove(founder);
        for path in founder.cache_files() {
            fs::remove_file(path).expect("a cache file");
        }
        self.change_models(|model| model.note_damage(founder.number));
        let first_joiner = first_joiner % machines.len();
        machines.rotate_left(first_joiner);
        self.site.found_cluster();
        for machine in [founder].into_iter().chain(machines) {
            machine.empty_data_dir();
            self.site.add(machine)?;
        }
        self.note_members();
        Ok(())
    }

    /// Gives the members a moment to notice each other, as an operator would who waits for readiness.
    fn note_members(&mut self) {
        let max_members = self.site.machines.len();
        self.change_models(|model| model.note_members(max_members));
        self.site.timeline.pass(Duration::from_secs(2));
    }
}

fn is_mirror_conflict(error: &StartError) -> bool {
    matches!(error.downcast_ref(), Some(KeepError::Ledger(LedgerError::MirrorConflict { .. })))
}
