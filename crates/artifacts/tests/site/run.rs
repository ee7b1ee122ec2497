//! [`Run`]: takes the steps of a scenario at a site, and checks the invariants after each one.
mod machines;
mod quota;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;

use self::machines::flip_metadata;
pub(crate) use self::machines::{falsify_body, flip_body};
use crate::bundles;
use crate::cluster::link::{COPIES, Fate};
use crate::node::commands::Outcome;
use crate::node::start::{NAME_LIFETIME, StartError};
use crate::oracle::export::judge_export;
use crate::oracle::history::judge_history;
use crate::oracle::judge::{Invariant, Violation, judge};
use crate::oracle::model::{EndedCommand, Model};
use crate::oracle::observe::Observation;
use crate::scenario::{CatchUp, Command, HoldTime, Interruption, Pick, Scenario, Step, Variety};
use crate::site::{Site, TASK_LIMIT};
use crate::world::catalog::{File, Repository, Version};
use crate::world::service::{GUEST_LOGIN, LateAnswer};
use crate::world::time::Task;
use crate::world::wall_clock::now_ms;

/// The seconds that pass between the looks at a site that breaks an invariant which may lag.
const LAG_SECONDS: [u64; 6] = [1, 2, 4, 8, 16, 32];
/// How long a command may run while an earlier one stands still, because it may wait for that one.
pub(crate) const OVERTAKING_LIMIT: Duration = Duration::from_millis(200);
/// The time after which the work has ended that a command has left to tasks.
const AFTERMATH: Duration = Duration::from_secs(20);
/// A node ends a lease within this time if the command has never learned of it, because the answer was lost.
const ABANDONED_LEASE_LIMIT: Duration = Duration::from_secs(1);
const WRONG_CLOCK_TIME: Duration = Duration::from_mins(2);
/// Longer than the lease of a command that was cut off.
const LEASE_LIMIT: Duration = Duration::from_mins(7);

pub(crate) struct Run {
    site: Site,
    /// Each state that the steps and the observations so far allow.
    models: Vec<Model>,
    /// The versions that a step may have stored.
    versions: BTreeSet<Version>,
    backup: Option<Backup>,
    /// Whether the site may have stored files for another URL than a joining node has.
    has_had_new_url: bool,
    /// The number of a machine that is never absent or removed.
    needed_machine: Option<usize>,
    /// Counts the observations.
    turn: usize,
    /// A line for each step and each command that has ended.
    history: Vec<String>,
}

struct Backup {
    machine: usize,
    cache_file: Vec<u8>,
    /// Those of that moment, to which a single node goes back.
    models: Vec<Model>,
    is_of_member: bool,
}

/// A command that is under way.
struct Running {
    command: Command,
    began_ms: u64,
    task: Task<Outcome>,
}

/// A broken invariant, with what has led to it.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) violation: Violation,
    pub(crate) history: Vec<String>,
}

impl From<StartError> for Violation {
    fn from(error: StartError) -> Self {
        Invariant::Sound.broken(format_args!("a node does not start: {error}"))
    }
}

pub(crate) fn run(scenario: &Scenario) -> Result<(), Failure> {
    bundles::prepare_for(&scenario.steps);
    let site = Site::start(scenario.setup)
        .map_err(|error| Failure { violation: error.into(), history: Vec::new() })?;
    let mut run = Run {
        site,
        models: vec![Model::default()],
        versions: BTreeSet::new(),
        backup: None,
        has_had_new_url: false,
        needed_machine: needed_machine(scenario),
        turn: 0,
        history: Vec::new(),
    };
    let verdict = scenario.steps.iter().try_for_each(|step| run.take(*step));
    let verdict = verdict.and_then(|()| run.clean_up());
    verdict.map_err(|violation| Failure { violation, history: run.history })
}

/// The only machine with room for the large file, if a command stores that.
///
/// Without it, leased slices fill the small caches, whose regions are shorter than a part, until even the ledger finds no room. Each of
/// its writes then waits for seconds of real time, during which every simulated limit passes.
fn needed_machine(scenario: &Scenario) -> Option<usize> {
    let commands = scenario.steps.iter().copied().flat_map(Step::commands);
    let has_large_file =
        commands.flat_map(Command::stores).any(|version| version.repository == Repository::Large);
    (scenario.setup.variety == Variety::OneLarge && has_large_file).then_some(1)
}

impl Run {
    fn take(&mut self, step: Step) -> Result<(), Violation> {
        self.history.push(format!("{step:?}"));
        let network = self.site.network.clone();
        network.is_slow.store(self.site.setup.network.is_some(), Ordering::Relaxed);
        let had_own_name = self.has_own_name();
        self.act(step)?;
        network.is_slow.store(false, Ordering::Relaxed);
        *network.next_fate.lock() = Fate::Delivered;
        let may_free_name = step.commands().len() > 1 || matches!(step, Step::Join(_));
        if !had_own_name || may_free_name || !self.has_own_name() {
            // These requests may have been sent while the name was no own one.
            self.site.timeline.rest();
            self.site.service.state().own_name_requests = 0;
        }
        self.check(matches!(step, Step::Return(_)), matches!(step, Step::Run(..)))
    }

    /// A hold may end between the answers of two members.
    fn check_history(&self) -> Result<(), Violation> {
        for seconds in LAG_SECONDS {
            if judge_history(&self.site).is_ok() {
                return Ok(());
            }
            self.site.timeline.pass(Duration::from_secs(seconds));
        }
        judge_history(&self.site)
    }

    fn has_own_name(&self) -> bool {
        self.models.iter().all(Model::has_own_name)
    }

    fn act(&mut self, step: Step) -> Result<(), Violation> {
        let site = &mut self.site;
        match step {
            Step::Run(pick, command) => self.run_command(pick, command)?,
            Step::Interrupt(pick, command, events, how) => {
                self.interrupt(pick, command, events, how)?;
            }
            Step::Pull(pick, version) => self.pull(pick, version),
            Step::Overtake(client, operator, version, answer) => {
                self.overtake(client, operator, version, answer)?;
            }
            Step::RefuseRebuilt(pick, version) => self.refuse_rebuilt(pick, version)?,
            Step::Wait(time) => site.timeline.pass(time),
            Step::Kill(pick) => self.kill(pick)?,
            Step::CutOff(pick) => self.cut_off(pick),
            Step::LoseMajority(serves) => self.lose_majority(serves)?,
            Step::Return(catch_up) => self.return_all(catch_up)?,
            Step::Join(content) => self.join(content)?,
            Step::RemoveMember(pick) => self.remove_member(pick)?,
            Step::Rescue(founder, first) => self.rescue(founder, first)?,
            Step::LoseDisk(_) if site.machines.len() == 1 => {}
            Step::LoseDisk(pick) => self.damage(self.site.pick_present(pick), |_| None)?,
            Step::AddDisk => self.add_disk()?,
            Step::BackUp(pick) => self.back_up(pick),
            Step::Restore => self.restore()?,
            Step::FlipBody(pick, version) => {
                self.damage(self.site.pick_present(pick), |file| Some(flip_body(file, version)))?;
            }
            Step::Falsify(pick, operator, version) => self.falsify(pick, operator, version)?,
            Step::Decay(version) => self.decay(version)?,
            Step::FlipMetadata(pick, version, place) => {
                let flip = |file| Some(flip_metadata(file, version, place));
                self.damage(self.site.pick_present(pick), flip)?;
            }
            Step::Flood => {
                let present = site.machines.iter().filter(|machine| machine.is_present());
                let floods: Vec<_> = present
                    .map(|machine| machine.spawn(|node| async move { node.flood().await }))
                    .collect();
                for flood in floods {
                    site.finish(flood);
                }
            }
            Step::Outage(is_down) => site.service.state().is_down = is_down,
            Step::ExhaustQuota(pick, target, quota) => self.exhaust_quota(pick, target, quota)?,
            Step::MoveTag(version) => {
                site.service.state().tags.insert(version.repository, version.number);
                site.timeline.pass(2 * NAME_LIFETIME);
            }
            Step::Withdraw(version) => {
                site.service.state().withdrawn.insert(version);
                site.timeline.pass(2 * NAME_LIFETIME);
            }
            Step::Revoke(pick) => self.revoke(pick),
            Step::NewUrl => {
                self.has_had_new_url = true;
                site.service.state().has_moved ^= true;
                for machine in site.machines.iter().filter(|machine| machine.node().is_some()) {
                    let mirrors = site.mirrors();
                    site.finish(machine.spawn(|node| async move { node.set_mirrors(&mirrors) }));
                }
            }
            Step::WrongClock(pick, error_seconds, command) => {
                let clock = site.machines[site.pick_present(pick)].clock;
                clock.set_error(error_seconds * 1000);
                self.change_models(|model| model.note_wrong_clock(now_ms()));
                command.map_or(Ok(()), |command| self.run_command(pick, command))?;
                self.site.timeline.pass(WRONG_CLOCK_TIME);
                clock.set_error(0);
            }
        }
        Ok(())
    }

    /// Drops the models that contradict the site. Fails if none is left, also after the members had time to notice what has happened.
    fn check(&mut self, has_healed: bool, follows_command: bool) -> Result<(), Violation> {
        // Otherwise the service would make up for a loss.
        let was_down = std::mem::replace(&mut self.site.service.state().is_down, true);
        let mut waits = LAG_SECONDS.into_iter().map(Duration::from_secs);
        loop {
            let seen = self.observe()?;
            let verdicts = self.models.iter().map(|model| judge(model, &seen, has_healed));
            let verdicts: Vec<_> = verdicts.collect();
            if verdicts.iter().any(Result::is_ok) {
                let mut verdicts = verdicts.iter();
                self.models.retain(|_| verdicts.next().is_some_and(Result::is_ok));
                if has_healed {
                    self.note_mended(&seen);
                }
                self.site.service.state().is_down = was_down;
                return Ok(());
            }
            let violations: Vec<_> = verdicts.into_iter().filter_map(Result::err).collect();
            let may_lag =
                violations.iter().any(|violation| violation.invariant.may_lag(follows_command));
            match waits.next().filter(|_| may_lag) {
                Some(wait) => self.site.timeline.pass(wait),
                None => return Err(combined(violations)),
            }
        }
    }

    fn observe(&mut self) -> Result<Observation, Violation> {
        self.turn += 1;
        Observation::of(&self.site, &self.versions, self.turn)
            .ok_or_else(|| Invariant::Sound.broken("a request does not end"))
    }

    fn note_mended(&mut self, seen: &Observation) {
        let replicas = self.site.machines.len().min(COPIES);
        for version in self.versions.clone() {
            if seen.serves(version) && seen.has_all_replicas(version) {
                self.change_models(|model| model.note_mended(version, replicas));
            }
        }
    }

    /// Ends all faults, waits for all replicas, and removes everything. Then no byte may stay protected.
    fn clean_up(&mut self) -> Result<(), Violation> {
        self.site.service.state().is_down = false;
        if self.site.log.is_some() {
            self.take(Step::Return(CatchUp::ByLog))?;
        }
        self.site.setup.network = None;
        self.await_one_body_per_head()?;
        self.check_history()?;
        let repositories: BTreeSet<_> =
            self.versions.iter().map(|version| version.repository).collect();
        for repository in repositories {
            self.take(Step::Run(0, Command::RemoveAll(repository)))?;
        }
        let nodes = || self.site.machines.iter().filter_map(|machine| machine.node());
        let kept_bytes = || nodes().map(|node| node.kept_bytes()).collect::<Vec<_>>();
        if self
            .site
            .timeline
            .run_until(LEASE_LIMIT, || kept_bytes().iter().all(|bytes| *bytes == 0))
        {
            return Ok(());
        }
        let detail = format!("all is removed, but the members protect {:?} bytes", kept_bytes());
        Err(Invariant::ReplicasConverge.broken(detail))
    }

    /// The slices of a command or a copy that was cut off must not stay protected beside those that requests find.
    fn await_one_body_per_head(&self) -> Result<(), Violation> {
        let nodes = || self.site.machines.iter().filter_map(|machine| machine.node());
        let strays = || {
            let bodies = nodes().flat_map(|node| node.kept_sliced_bodies());
            bodies.filter(|(_, numbers)| numbers.len() > 1).collect::<Vec<_>>()
        };
        if self.site.timeline.run_until(LEASE_LIMIT, || strays().is_empty()) {
            return Ok(());
        }
        let detail = format!("slices of several bodies are protected under {:?}", strays());
        Err(Invariant::ReplicasConverge.broken(detail))
    }

    fn change_models(&mut self, change: impl Fn(&mut Model)) {
        self.models.iter_mut().for_each(change);
    }
}

/// Commands and clients.
impl Run {
    fn run_command(&mut self, pick: Pick, command: Command) -> Result<(), Violation> {
        let running = self.begin(pick, command, false);
        let ended = self.end(vec![running])?.remove(0);
        let has_succeeded = match &ended.outcome {
            Outcome::Done(kept) => !(command.keeps() && kept.is_empty()),
            Outcome::Exported(_) => true,
            Outcome::NoRoom => {
                command.stores().iter().any(|version| version.repository == Repository::Large)
            }
            Outcome::Failed(_) => self.may_fail(command),
        };
        if has_succeeded {
            return Ok(());
        }
        Err(Invariant::Sound.broken("a command has no effect, although nothing hinders it"))
    }

    /// Whether a command may lack the service, or content that it builds on.
    fn may_fail(&self, command: Command) -> bool {
        let service = self.site.service.state();
        let is_offered = |version: &Version| {
            version.repository != Repository::Own && !service.withdrawn.contains(version)
        };
        let absent = self.site.absent();
        let is_safe = |version: Version| {
            self.models.iter().all(|model| model.is_safe(version, now_ms(), &absent))
        };
        let has_all = match command {
            Command::Import(..) | Command::PurgeAll | Command::Purge(_) => true,
            Command::Warm(target, _) => {
                !self.site.setup.is_offline
                    && !service.is_down
                    && target.versions().iter().all(is_offered)
            }
            Command::Verify(version) | Command::Export(version) | Command::Remove(version) => {
                is_safe(version)
            }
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
            Command::Prune(repository) => repository.versions().any(is_safe),
            Command::RemoveAll(_) => !absent.is_empty(),
            _ => false,
        };
        !has_all
    }

    fn interrupt(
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

    fn begin(&mut self, pick: Pick, command: Command, is_watched: bool) -> Running {
        self.versions.extend(command.stores());
        let began_ms = now_ms();
        let network = self.site.network.clone();
        let task = self.site.machines[self.site.pick_present(pick)].spawn(|node| async move {
            let running = Box::pin(node.run(command, bundles::for_command(command)));
            if is_watched { network.breakpoint.watch(running).await } else { running.await }
        });
        Running { command, began_ms, task }
    }

    /// Waits for commands that overlap, and lets them take effect in each order.
    fn end(&mut self, mut commands: Vec<Running>) -> Result<Vec<EndedCommand>, Violation> {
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
    fn pull(&mut self, pick: Pick, version: Version) {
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

    fn overtake(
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
    fn refuse_rebuilt(&self, pick: Pick, version: Version) -> Result<(), Violation> {
        if !self.models.iter().all(|model| model.is_safe(version, now_ms(), &self.site.absent())) {
            return Ok(());
        }
        let mut bundle = bundles::rebuilt_package(version);
        bundle.truncate(bundle.len() - 1);
        for time in [Some(HoldTime::Forever), None] {
            let importing = self.site.machines[self.site.pick_present(pick)]
                .spawn(|node| node.run(Command::Import(version, time), Some(bundle.clone())));
            let outcome = self.site.finish(importing);
            if !matches!(&outcome, Some(Outcome::Failed(reason)) if reason.contains("is cut off")) {
                return Err(Invariant::Sound.broken(format_args!("a cut bundle gives {outcome:?}")));
            }
        }
        Ok(())
    }

    fn revoke(&mut self, pick: Pick) {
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

/// The violation of the only model, or else that of all or nothing.
fn combined(mut violations: Vec<Violation>) -> Violation {
    violations.dedup_by(|violation, other| violation.detail == other.detail);
    if violations.len() == 1 {
        return violations.remove(0);
    }
    let details: Vec<_> = violations.iter().map(|violation| &*violation.detail).collect();
    Invariant::AllOrNothing.broken(format_args!("no outcome fits: {}", details.join("; or ")))
}
