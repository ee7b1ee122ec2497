//! The steps of operators and clients.
use std::time::Duration;

use futures_util::future::join_all;
use straightway_artifacts::TagChanges;

use super::Run;
use crate::bundles;
use crate::node::commands::Outcome;
use crate::node::routes::NAME_LIFETIME;
use crate::oracle::export::judge_export;
use crate::oracle::judge::{Invariant, Violation};
use crate::oracle::model::{EndedCommand, Model};
use crate::scenario::transfer::Medium;
use crate::scenario::{Command, HoldTime, Interruption, Pick, Step};
use crate::site::TASK_LIMIT;
use crate::world::catalog::{File, Repository, Tag, Version};
use crate::world::service::{GUEST_LOGIN, LateAnswer};
use crate::world::time::Task;
use crate::world::wall_clock::now_ms;

/// How long a command may run while an earlier one stands still, because it may wait for that one.
pub(crate) const OVERTAKING_LIMIT: Duration = Duration::from_millis(200);
/// The time after which the work has ended that a command has left to tasks.
pub(crate) const AFTERMATH: Duration = Duration::from_secs(20);
/// A node ends a lease within this time if the command has never learned of it, because the answer was lost.
const ABANDONED_LEASE_LIMIT: Duration = Duration::from_secs(1);

/// A command that is under way.
pub(super) struct Running {
    command: Command,
    began_ms: u64,
    task: Task<Outcome>,
}

impl Run {
    pub(super) fn run_command(&mut self, pick: Pick, command: Command) -> Result<(), Violation> {
        self.printed_tags = None;
        if !self.applies(command) {
            return Ok(());
        }
        let running = self.begin(pick, command, false);
        let ended = self.end(vec![running])?.remove(0);
        if matches!(ended.outcome, Outcome::Done(_)) {
            let node = self.site.machines[self.site.pick_present(pick)].node();
            self.printed_tags = node.map(|node| node.printed_tags.lock().clone());
        }
        let has_succeeded = match &ended.outcome {
            Outcome::Done(kept) => !(command.keeps() && kept.is_empty()),
            Outcome::Exported(_) => true,
            Outcome::NoRoom => {
                matches!(command, Command::DryRun(version) | Command::Repair(version) if version.repository == Repository::Large)
                    || command
                        .stores()
                        .iter()
                        .any(|version| version.repository == Repository::Large)
            }
            Outcome::Failed(_) => self.may_fail(command),
        };
        if has_succeeded {
            return Ok(());
        }
        Err(Invariant::Sound.broken("a command has no effect, although nothing hinders it"))
    }

    /// The removal of a version's last tag would take the version too.
    fn applies(&self, command: Command) -> bool {
        let (Command::RemoveStable(version) | Command::ReleaseStable(version)) = command else {
            return true;
        };
        [Tag::Default, Tag::Stable].into_iter().all(|tag| self.kept_tags.contains(&(tag, version)))
    }

    pub(super) fn rehearse(&mut self, pick: Pick, version: Version) -> Result<(), Violation> {
        let plan = self.tags_printed_by(pick, Command::DryRun(version))?;
        let result =
            self.tags_printed_by(pick, Command::Import(version, Some(HoldTime::Forever)))?;
        Invariant::TagsArePrinted.demand(
            result.is_none() || plan == result,
            format_args!("the dry run prints {plan:?}, and the import {result:?}"),
        )
    }

    fn tags_printed_by(
        &mut self,
        pick: Pick,
        command: Command,
    ) -> Result<Option<TagChanges>, Violation> {
        self.take(Step::Run(pick, command))?;
        Ok(self.printed_tags.take())
    }

    /// Whether a command may lack the service, or content that it builds on.
    pub(super) fn may_fail(&self, command: Command) -> bool {
        let service = self.site.service.state();
        let is_offered = |version: &Version| {
            version.repository != Repository::Own && !service.withdrawn.contains(version)
        };
        let absent = self.site.absent();
        let is_safe = |version| self.is_safe(version);
        let has_all = match command {
            Command::Import(..)
            | Command::ImportStable(_)
            | Command::DryRun(_)
            | Command::RemoveStable(_)
            | Command::ReleaseStable(_)
            | Command::PurgeAll
            | Command::Purge(_) => true,
            Command::Warm(target, _) => {
                !self.site.setup.is_offline
                    && !service.is_down
                    && target.versions().iter().all(is_offered)
            }
            Command::Verify(version)
            | Command::Export(version)
            | Command::Remove(version)
            | Command::Tag(version, _) => is_safe(version),
            Command::ExportKept => {
                let held = self.versions.iter().copied().filter(|version| {
                    self.models.iter().any(|model| model.may_be_held(*version, now_ms()))
                });
                let mut held = held.peekable();
                held.peek().is_some() && held.all(is_safe)
            }
            // An absent member may have files of the earlier versions that it lists.
            Command::UpdateKept(version) => {
                let base = version.repository.version(version.number - 1);
                absent.is_empty() && (is_safe(base) || is_safe(version))
            }
            Command::UpdateStable(repository) => {
                absent.is_empty() && is_safe(repository.version(0))
            }
            Command::Repair(version) => {
                self.models.iter().all(|model| model.is_kept(version, now_ms()))
            }
            Command::Prune(repository) => repository.versions().any(is_safe),
            Command::RemoveAll(_) => !absent.is_empty(),
            _ => false,
        };
        !has_all
    }

    pub(super) fn interrupt(
        &mut self,
        pick: Pick,
        command: Command,
        events: u32,
        how: Interruption,
    ) -> Result<(), Violation> {
        let network = self.site.network.clone();
        network.breakpoint.arm(events);
        let mut first = self.begin(pick, command, true);
        self.site
            .timeline
            .run_until(TASK_LIMIT, || network.breakpoint.is_hit() || first.task.has_ended());
        network.breakpoint.arm(0);
        let mut second = None;
        match how {
            Interruption::Leave => first.task.abort(),
            Interruption::Kill(pick) => self.kill(pick)?,
            Interruption::CutOff(pick) => self.cut_off(pick),
            Interruption::Lose(fate) => *network.next_fate.lock() = fate,
            Interruption::Run(pick, command) => {
                let running = self.begin(pick, command, false);
                let running = second.insert(running);
                self.site.timeline.run_until(OVERTAKING_LIMIT, || running.task.has_ended());
            }
        }
        network.breakpoint.release();
        self.end([first].into_iter().chain(second).collect())?;
        if matches!(how, Interruption::Lose(_)) {
            self.site.timeline.pass(ABANDONED_LEASE_LIMIT);
        }
        Ok(())
    }

    pub(super) fn begin(&mut self, pick: Pick, command: Command, is_watched: bool) -> Running {
        self.versions.extend(command.stores());
        self.has_stable_tags |=
            matches!(command, Command::ImportStable(_) | Command::Tag(_, Tag::Stable));
        if let Command::DryRun(version) | Command::Repair(version) = command
            && self.versions.insert(version)
        {
            self.change_models(|model| model.note_unknown(version));
        }
        if let Command::Warm(target, _) = command
            && !self.site.setup.is_offline
        {
            let mut versions = target.versions();
            versions.retain(|version| self.site.service.state().may_have_tagged(*version));
            self.change_models(|model| model.note_services_tag(&versions));
        }
        self.share_way();
        let began_ms = now_ms();
        let network = self.site.network.clone();
        let task = self.site.machines[self.site.pick_present(pick)].spawn(|node| async move {
            let running = Box::pin(node.run(command, bundles::for_command(command)));
            if is_watched { network.breakpoint.watch(running).await } else { running.await }
        });
        Running { command, began_ms, task }
    }

    /// Waits for commands that overlap, and lets them take effect in each order.
    pub(super) fn end(
        &mut self,
        mut commands: Vec<Running>,
    ) -> Result<Vec<EndedCommand>, Violation> {
        let timeline = &self.site.timeline;
        if !timeline
            .run_until(TASK_LIMIT, || commands.iter_mut().all(|started| started.task.has_ended()))
        {
            return Err(Invariant::Sound.broken("a command does not end"));
        }
        let outputs: Vec<_> = commands
            .into_iter()
            .map(|started| (started.command, started.began_ms, started.task.output()))
            .collect();
        if outputs.iter().any(|(.., outcome)| outcome.is_none()) {
            timeline.pass(AFTERMATH);
        }
        let mut ended = Vec::new();
        for (command, began_ms, outcome) in outputs {
            let outcome = outcome.unwrap_or_else(Outcome::cut_off);
            self.history.push(format!("  {command:?}: {outcome:?}"));
            let absent = self.site.absent();
            ended.push(EndedCommand { command, outcome, began_ms, ended_ms: now_ms(), absent });
        }
        for overlapping in ended.iter().filter(|_| ended.len() > 1) {
            self.change_models(|model| model.note_begun(overlapping.command));
        }
        let earlier = std::mem::take(&mut self.models);
        for _ in 0..ended.len() {
            let follow = |models: Vec<Model>, ended| {
                models.iter().flat_map(|model| model.after(ended)).collect()
            };
            for model in ended.iter().fold(earlier.clone(), follow) {
                if !self.models.contains(&model) {
                    self.models.push(model);
                }
            }
            ended.reverse();
        }
        for command in &ended {
            judge_export(command, &earlier, &self.models)?;
        }
        Ok(ended)
    }

    /// The gated model is pulled by the guest.
    pub(super) fn pull(&mut self, pick: Pick, version: Version) {
        let login = (version.repository == Repository::Gated).then_some(GUEST_LOGIN);
        let pulling = self.site.machines[self.site.pick_present(pick)].spawn(|node| async move {
            for file in version.files() {
                drop(node.download(version.repository, &file.path, login).await);
            }
        });
        self.site.finish(pulling);
        self.versions.insert(version);
        if !self.site.setup.is_offline {
            self.change_models(|model| model.note_pull(version));
        }
    }

    pub(super) fn overtake(
        &mut self,
        client: Pick,
        operator: Pick,
        version: Version,
        answer: LateAnswer,
    ) -> Result<(), Violation> {
        self.site.service.state().late_answer = Some(answer);
        let pulling = self.site.machines[self.site.pick_present(client)].spawn(|node| async move {
            let download =
                |file: &'static File| node.download(version.repository, &file.path, None);
            join_all(version.files().iter().map(download)).await;
        });
        self.site.timeline.pass(OVERTAKING_LIMIT);
        self.change_models(|model| model.note_pull(version));
        let imported =
            self.run_command(operator, Command::Import(version, Some(HoldTime::Forever)));
        let was_down = std::mem::replace(&mut self.site.service.state().is_down, true);
        self.site.service.state().end_delay();
        self.site.finish(pulling);
        self.site.timeline.pass(AFTERMATH);
        self.site.service.state().is_down = was_down;
        imported
    }

    /// The models stay as they are, because the import must have no effect.
    pub(super) fn refuse_rebuilt(&self, pick: Pick, version: Version) -> Result<(), Violation> {
        if !self.is_safe(version) {
            return Ok(());
        }
        let mut bundle = bundles::rebuilt_package(version);
        bundle.truncate(bundle.len() - 1);
        for time in [Some(HoldTime::Forever), None] {
            let importing = self.site.machines[self.site.pick_present(pick)].spawn(|node| {
                // With a file, the command finds the cut before the node gets anything.
                node.transfers.lock().way.medium = Medium::Pipe;
                node.run(Command::Import(version, time), Some(bundle.clone()))
            });
            let outcome = self.site.finish(importing);
            if !matches!(&outcome, Some(Outcome::Failed(reason)) if reason.contains("is cut off")) {
                return Err(Invariant::Sound.broken(format_args!("a cut bundle gives {outcome:?}")));
            }
        }
        Ok(())
    }

    pub(super) fn revoke(&mut self, pick: Pick) {
        self.site.service.state().is_guest_revoked = true;
        self.site.timeline.pass(2 * NAME_LIFETIME);
        let gated = self.versions.iter().filter(|version| version.repository == Repository::Gated);
        let mut is_refused = true;
        for version in gated.copied().collect::<Vec<_>>() {
            self.site.service.state().guest_refusals = 0;
            self.pull(pick, version);
            is_refused &= self.site.service.state().guest_refusals > 0;
        }
        self.site.timeline.pass(NAME_LIFETIME);
        self.change_models(|model| model.is_guest_revoked |= is_refused);
    }
}
