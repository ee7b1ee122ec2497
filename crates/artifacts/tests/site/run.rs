//! [`Run`]: takes the steps of a scenario at a site, and checks the invariants after each one.
mod backups;
mod commands;
mod disks;
mod machines;
mod metadata;
mod quota;
mod settings;
mod transfers;
mod wrong_answers;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use straightway_artifacts::TagChanges;

pub(crate) use self::commands::{AFTERMATH, OVERTAKING_LIMIT};
pub(crate) use self::disks::{falsify_body, flip_body};
use crate::bundles;
use crate::cluster::link::{COPIES, Fate};
use crate::node::routes::NAME_LIFETIME;
use crate::node::start::StartError;
use crate::oracle::history::judge_history;
use crate::oracle::judge::{Invariant, Violation, judge};
use crate::oracle::model::Model;
use crate::oracle::observe::{Observation, Wanted};
use crate::oracle::printed_tags::{judge_printed_tags, kept_tags};
use crate::scenario::transfer::TransferWay;
use crate::scenario::{Activation, CatchUp, Command, Reaction, Scenario, Step, Variety};
use crate::site::Site;
use crate::world::catalog::{Repository, Tag, Version};
use crate::world::service::OutageAnswer;
use crate::world::wall_clock::now_ms;

/// The seconds that pass between the looks at a site that breaks an invariant which may lag.
pub(crate) const LAG_SECONDS: [u64; 6] = [1, 2, 4, 8, 16, 32];
/// Within this time, a member has noticed that it is cut off or back.
pub(crate) const NOTICE_TIME: Duration = Duration::from_secs(3);
const WRONG_CLOCK_TIME: Duration = Duration::from_mins(2);
/// Longer than the lease of a command that was cut off.
const LEASE_LIMIT: Duration = Duration::from_mins(7);

pub(crate) struct Run {
    site: Site,
    /// Each state that the steps and the observations so far allow.
    models: Vec<Model>,
    /// The versions that a step may have stored.
    versions: BTreeSet<Version>,
    has_stable_tags: bool,
    /// Whether a step may have taken the list of a model and left its files. Only then do clients ask for lists, which are slow.
    may_lack_lists: bool,
    /// The [`kept_tags`] after the last step.
    kept_tags: Vec<(Tag, Version)>,
    /// The tags that the last command has printed. `None`: it has failed, or was left out.
    printed_tags: Option<TagChanges>,
    backup: Option<Backup>,
    way: TransferWay,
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
    cache_files: Vec<Vec<u8>>,
    /// The disk that [`Step::Restore`] puts back.
    disk: usize,
    /// Those of that moment, to which a single node goes back.
    models: Vec<Model>,
    is_of_member: bool,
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
        has_stable_tags: false,
        may_lack_lists: false,
        kept_tags: Vec::new(),
        printed_tags: None,
        backup: None,
        way: TransferWay::default(),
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
        self.may_lack_lists |= !matches!(
            step,
            Step::Run(..)
                | Step::Interrupt(..)
                | Step::Wait(_)
                | Step::Use(_)
                | Step::Return(_)
                | Step::MoveTag(_)
                | Step::ExhaustQuota(..)
        );
        self.act(step)?;
        network.is_slow.store(false, Ordering::Relaxed);
        if matches!(step, Step::Use(_)) {
            return Ok(());
        }
        *network.next_fate.lock() = Fate::Delivered;
        let may_free_name = step.commands().len() > 1 || matches!(step, Step::Join(_));
        if !had_own_name || may_free_name || !self.has_own_name() {
            // These requests may have been sent while the name was no own one.
            self.site.timeline.rest();
            self.site.service.state().own_name_requests = 0;
        }
        let has_healed = matches!(step, Step::Return(_));
        let seen = self
            .check(matches!(step, Step::Run(..)), |model, seen| judge(model, seen, has_healed))?;
        if has_healed {
            self.note_mended(&seen);
        }
        let before = std::mem::replace(&mut self.kept_tags, kept_tags(&self.models, &seen));
        match (step, &self.printed_tags) {
            (Step::Run(_, Command::DryRun(_)), _) => {
                judge_printed_tags(&before, &TagChanges::default(), &seen)
            }
            // A purge may take the file by which clients follow a tag, and leave the tag.
            (Step::Run(_, command), Some(printed)) if !matches!(command, Command::Purge(_)) => {
                judge_printed_tags(&before, printed, &seen)
            }
            _ => Ok(()),
        }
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

    fn is_safe(&self, version: Version) -> bool {
        self.models.iter().all(|model| model.is_safe(version, now_ms(), &self.site.absent()))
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
            Step::Rehearse(pick, version) => self.rehearse(pick, version)?,
            Step::Use(way) => self.way = way,
            Step::ImportFlawed(pick, version, flaw) => self.import_flawed(pick, version, flaw)?,
            Step::ImportTwice(pick, version) => self.import_twice(pick, version)?,
            Step::TryBackup(pick) => self.try_backup(pick)?,
            Step::Edit(setting, activation) => self.edit(setting, activation)?,
            Step::Wait(time) => site.timeline.pass(time),
            Step::Kill(pick) => self.kill(pick)?,
            Step::CutOff(pick) => self.cut_off(pick),
            Step::LoseMajority(serves) => self.lose_majority(serves)?,
            Step::Return(catch_up) => self.return_all(catch_up)?,
            Step::Join(content) => self.join(content)?,
            Step::RemoveMember(pick) => self.remove_member(pick)?,
            Step::Rescue(founder, first) => self.rescue(founder, first)?,
            Step::LoseDisk(pick) => self.lose_disk(pick)?,
            Step::AddDisk => self.add_disk()?,
            Step::Unmount(pick, command) => self.unmount(pick, command)?,
            Step::BackUp(pick) => self.back_up(pick),
            Step::Restore => self.restore()?,
            Step::RestoreAll => self.restore_all()?,
            Step::Wipe(pick, stretch) => self.wipe(pick, stretch)?,
            Step::WipeCopy(pick, metadata, copy) => self.wipe_copy(pick, metadata, copy)?,
            Step::LoseIndex(pick) => self.lose_index(pick)?,
            Step::DecayLedger(copy) => self.decay_ledger(copy)?,
            Step::FlipBody(pick, version) => self.flip_bodies(pick, version)?,
            Step::Falsify(pick, operator, version) => self.falsify(pick, operator, version)?,
            Step::Decay(version) => self.decay(version)?,
            Step::FlipMetadata(pick, version, choice) => self.flip_name(pick, version, choice)?,
            Step::Flood => site.flood(),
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
            Step::Republish(version, rebuild, reaction) => {
                self.republish(version, rebuild, reaction)?;
            }
            Step::Maintenance(pick, reaction) => {
                self.disguise_outage(pick, OutageAnswer::MaintenancePage, reaction)?;
            }
            Step::UseUpAllowance(pick) => {
                self.disguise_outage(pick, OutageAnswer::NoAllowance, Reaction::PurgeSoftly(pick))?;
            }
            Step::Revoke(pick) => self.revoke(pick),
            Step::NewUrl => {
                self.has_had_new_url = true;
                site.service.state().has_moved ^= true;
                self.site.activate(Activation::Reload)?;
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
    fn check(
        &mut self,
        follows_command: bool,
        judge: impl Fn(&Model, &Observation) -> Result<(), Violation>,
    ) -> Result<Observation, Violation> {
        // Otherwise the service would make up for a loss.
        let was_down = std::mem::replace(&mut self.site.service.state().is_down, true);
        let mut waits = LAG_SECONDS.into_iter().map(Duration::from_secs);
        loop {
            let seen = self.observe()?;
            let verdicts = self.models.iter().map(|model| judge(model, &seen));
            let verdicts: Vec<_> = verdicts.collect();
            if verdicts.iter().any(Result::is_ok) {
                let mut verdicts = verdicts.iter();
                self.models.retain(|_| verdicts.next().is_some_and(Result::is_ok));
                self.site.service.state().is_down = was_down;
                return Ok(seen);
            }
            let violations: Vec<_> = verdicts.into_iter().filter_map(Result::err).collect();
            let may_lag =
                violations.iter().any(|violation| violation.invariant.may_lag(follows_command));
            match waits.next().filter(|_| may_lag) {
                Some(wait) => {
                    self.site.timeline.pass(wait);
                    // Ask the same member again, so that no other one answers for it.
                    self.turn -= 1;
                }
                None => return Err(combined(violations)),
            }
        }
    }

    fn observe(&mut self) -> Result<Observation, Violation> {
        self.turn += 1;
        self.share_way();
        Observation::of(&self.site, &self.wanted(), self.turn)
            .ok_or_else(|| Invariant::Sound.broken("a request does not end"))
    }

    fn wanted(&self) -> Wanted {
        Wanted {
            versions: self.versions.clone(),
            has_stable_tags: self.has_stable_tags,
            has_lists: self.may_lack_lists,
        }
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

/// The violation of the only model, or else that of all or nothing.
fn combined(mut violations: Vec<Violation>) -> Violation {
    violations.dedup_by(|violation, other| violation.detail == other.detail);
    if violations.len() == 1 {
        return violations.remove(0);
    }
    let details: Vec<_> = violations.iter().map(|violation| &*violation.detail).collect();
    Invariant::AllOrNothing.broken(format_args!("no outcome fits: {}", details.join("; or ")))
}
