//! Makes a scenario from a seed. It has few repositories, so that its steps meet.
mod routines;
mod transfers;
mod wrong_answers;

use std::time::Duration;

use straightway_testing::Random;

use super::{
    CatchUp, Command, HoldTime, Interruption, MAX_DISKS, MAX_MEMBERS, Pick, Scenario, Setup, Step,
    Target, Variety,
};
use crate::cluster::link::Fate;
use crate::world::catalog::{Repository, VERSIONS, Version};
use crate::world::service::{LateAnswer, Quota};

const YEAR_SECONDS: i64 = 365 * 24 * 3600;
/// Few are large, because a step takes about the square of the size.
const CLUSTER_SIZES: [usize; 12] = [2, 2, 3, 3, 3, 3, 3, 3, 3, 3, 4, 5];
const PRUNING_STREAM: u64 = 0x5eed << 40;
/// It changes the low bits of the seed too, on which the first choices depend.
const ROUTINE_STREAM: u64 = 0xd15c_5eed_7a95_b10c;
const SERVICE_STREAM: u64 = 0x9e37_79b9_7f4a_7c15;
const TRANSFER_STREAM: u64 = 0xc2b2_ae3d_27d4_eb4f;

struct Generator {
    random: Random,
    setup: Setup,
    repositories: Vec<Repository>,
    /// The versions that earlier steps may have stored.
    stored: Vec<Version>,
}

/// The scenario of a seed.
pub(crate) fn generate(seed: u64) -> Scenario {
    let mut generator = Generator::new(seed);
    let mut scenario = Scenario { setup: generator.setup, steps: Vec::new() };
    let count = 3 + generator.below(4);
    while scenario.steps.len() < count {
        let steps = generator.steps(scenario.steps.is_empty());
        let commands = steps.iter().copied().flat_map(Step::commands);
        generator.stored.extend(commands.flat_map(Command::stores));
        scenario.steps.extend(steps);
    }
    // Separate streams, so that no part of a scenario changes with another one.
    generator.random = Random::new(seed ^ ROUTINE_STREAM);
    let is_single = scenario.setup.members == 1;
    if is_single {
        scenario.setup.disks = generator.random.one_of(&[1, 1, 2, MAX_DISKS]);
    }
    if generator.below(4) < if is_single { 3 } else { 1 } {
        generator.end_with_routines(&mut scenario);
    } else {
        generator.random = Random::new(seed ^ PRUNING_STREAM);
        let pruning = generator.pruning();
        if pruning.is_empty() {
            generator.end_with_transfer(&mut scenario.steps);
        }
        scenario.steps.extend(pruning);
        scenario.steps.extend(generator.slip());
        scenario.steps.extend(generator.low_quota());
    }
    generator.random = Random::new(seed ^ SERVICE_STREAM);
    generator.add_wrong_answer(&mut scenario.steps);
    generator.random = Random::new(seed ^ TRANSFER_STREAM);
    generator.add_transfers(&mut scenario.steps);
    scenario
}

impl Generator {
    fn new(seed: u64) -> Self {
        use Repository::{Gated, Image, Large, Model, Own, Package, Sibling, Xet};
        use Variety::{EqualNames, OneLarge, UnequalSizes, Uniform};
        let mut random = Random::new(seed);
        let members = if random.one_in(2) { 1 } else { random.one_of(&CLUSTER_SIZES) };
        let unequal = if members > 1 && seed.is_multiple_of(3) { OneLarge } else { UnequalSizes };
        let setup = Setup {
            members,
            disks: 1,
            is_offline: random.one_in(2),
            network: random.one_in(4).then_some(seed),
            variety: random.one_of(&[Uniform, Uniform, Uniform, unequal, EqualNames]),
        };
        // A bundle opens its files to all clients.
        let private = if setup.is_offline { Model } else { Gated };
        let choices: [&[Repository]; 10] = [
            &[Model],
            &[Xet],
            &[Model, Sibling],
            &[private],
            &[Own],
            &[Own, Model],
            &[Image],
            &[Package],
            &[Package],
            &[Large],
        ];
        let repositories = random.one_of(&choices).to_vec();
        Self { random, setup, repositories, stored: Vec::new() }
    }

    /// One step, or a few that belong together.
    fn steps(&mut self, is_first: bool) -> Vec<Step> {
        let pick = self.pick();
        if is_first && !self.random.one_in(4) {
            return vec![Step::Run(pick, self.keeping())];
        }
        match self.random.below(if is_first { 55 } else { 100 }) {
            0..30 => vec![Step::Run(pick, self.command())],
            30..38 if !self.stored.is_empty() => self.race(pick),
            38..42 => self.overlapping_holds(pick),
            42..46 if !self.setup.is_offline => self.overtaken_download(pick),
            30..55 => {
                // Most commands take tens of events, and some take hundreds.
                let limit = self.random.one_of(&[10, 30, 60, 120, 300]);
                let events = self.events(limit);
                vec![Step::Interrupt(pick, self.command(), events, self.interruption())]
            }
            55..73 => self.trouble_of_members(pick),
            73..86 => self.trouble_of_disks(pick),
            _ => self.trouble_outside(pick),
        }
    }

    /// A removal and a command that keeps something, one in the middle of the other.
    fn race(&mut self, pick: Pick) -> Vec<Step> {
        let removal = Command::Remove(self.stored_version());
        let keeping = self.keeping();
        let [first, second] = self.random.one_of(&[[removal, keeping], [keeping, removal]]);
        let events = self.events(if first == removal { 10 } else { 30 });
        vec![Step::Interrupt(pick, first, events, Interruption::Run(self.pick(), second))]
    }

    /// Sometimes a further version and a `prune`, in whatever state the other steps have left the site.
    fn pruning(&mut self) -> Vec<Step> {
        let Version { repository, number } = self.stored_version();
        // The large file is slow, and a command that stores it decides which members may leave.
        if repository == Repository::Large || !self.random.one_in(4) {
            return Vec::new();
        }
        let next = repository.version((number + 1) % VERSIONS);
        let keep = Step::Run(self.pick(), self.keeping_of(next, HoldTime::Forever));
        let prune = Command::Prune(repository);
        let pick = self.pick();
        match self.random.below(3) {
            0 => vec![keep, Step::Run(pick, prune)],
            1 => vec![keep, Step::Kill(self.pick()), Step::Run(pick, prune)],
            _ => vec![keep, Step::Interrupt(pick, prune, self.events(60), self.interruption())],
        }
    }

    /// Sometimes an operator's slip that must not cost a kept version: a damaged bundle, or a backup of only one of two disks.
    fn slip(&mut self) -> Vec<Step> {
        let version = self.version();
        let keep = |version| Command::Import(version, Some(HoldTime::Forever));
        let first = Step::Run(self.pick(), keep(version));
        match version.repository {
            Repository::Gated | Repository::Large => Vec::new(),
            Repository::Package if self.random.one_in(2) => {
                vec![first, Step::RefuseRebuilt(self.pick(), version)]
            }
            _ if self.setup.members == 1 && self.random.one_in(3) => {
                let changes = [Command::Remove(version), keep(self.version())];
                let change = Step::Run(0, self.random.one_of(&changes));
                vec![Step::AddDisk, first, Step::BackUp(0), change, Step::Restore]
            }
            _ => Vec::new(),
        }
    }

    /// Sometimes a keep of a tag's new version, for which the quota may not suffice.
    fn low_quota(&mut self) -> Vec<Step> {
        let version = self.version();
        if self.setup.is_offline
            || matches!(version.repository, Repository::Own | Repository::Large)
            || self.random.one_in(2)
        {
            return Vec::new();
        }
        let quota = Quota { requests: self.random.below(6), is_stated: self.random.one_in(2) };
        vec![Step::MoveTag(version), Step::ExhaustQuota(self.pick(), self.target(version), quota)]
    }

    /// Sometimes replaces the last steps by updates or by an `export --kept`, so that the scenario gets no longer.
    fn end_with_transfer(&mut self, steps: &mut [Step]) {
        let repository = self.repositories[0];
        if Repository::WITH_KEPT_UPDATES.contains(&repository)
            && self.random.one_in(4)
            && let Some(last) = steps[1..].last_chunk_mut()
        {
            *last = self.updates(repository);
        } else if let Some(last) = steps.last_mut()
            && matches!(last, Step::Run(..) | Step::Interrupt(..) | Step::Return(_))
            && self.random.one_in(2)
        {
            *last = self.export_during(*last);
        }
    }

    /// An update that is imported again after a later one, or after or during a clean-up.
    fn updates(&mut self, repository: Repository) -> [Step; 4] {
        let base = repository.version(0);
        let [update, later] = [1, 2].map(|number| Command::UpdateKept(repository.version(number)));
        let change = self.random.one_of(&[later, Command::Remove(base)]);
        let last = match self.interruption() {
            _ if change == later && self.random.one_in(2) => {
                let removals =
                    [Command::Remove(base), Command::Prune(repository), Command::Purge(base)];
                let how = Interruption::Run(self.pick(), self.random.one_of(&removals));
                Step::Interrupt(self.pick(), update, self.events(60), how)
            }
            _ if self.random.one_in(2) => Step::Run(self.pick(), update),
            Interruption::Run(pick, _) => self.export_during(Step::Run(pick, update)),
            how => Step::Interrupt(self.pick(), update, self.events(60), how),
        };
        [
            Step::Run(self.pick(), Command::Import(base, Some(HoldTime::Forever))),
            Step::Run(self.pick(), update),
            Step::Run(self.pick(), change),
            last,
        ]
    }

    /// An `export --kept` that meets the command or the interruption of a step.
    fn export_during(&mut self, step: Step) -> Step {
        let export = Command::ExportKept;
        let exporter = self.pick();
        let events = self.events(20);
        match step {
            Step::Run(pick, command) if self.random.one_in(2) => {
                Step::Interrupt(pick, command, events, Interruption::Run(exporter, export))
            }
            Step::Run(pick, command) => {
                Step::Interrupt(exporter, export, events, Interruption::Run(pick, command))
            }
            Step::Interrupt(.., how) => Step::Interrupt(exporter, export, events, how),
            _ => Step::Run(exporter, export),
        }
    }

    /// Two owners hold one version, and the second one for less long.
    fn overlapping_holds(&mut self, pick: Pick) -> Vec<Step> {
        let version = self.version();
        let [long, short] =
            [HoldTime::Forever, HoldTime::Minute].map(|time| self.keeping_of(version, time));
        vec![
            Step::Run(pick, long),
            Step::Run(self.pick(), short),
            Step::Wait(Duration::from_secs(100)),
        ]
    }

    fn overtaken_download(&mut self, pick: Pick) -> Vec<Step> {
        let version = self.version();
        let step = Step::Overtake(pick, self.pick(), version, self.random.one_of(&LateAnswer::ALL));
        if is_public(version) && version.repository != Repository::Own {
            vec![step]
        } else {
            vec![]
        }
    }

    fn trouble_of_members(&mut self, pick: Pick) -> Vec<Step> {
        let absence = self.random.one_of(&[Step::Kill(pick), Step::CutOff(pick)]);
        let catch_up = Step::Return(self.random.one_of(&[CatchUp::ByLog, CatchUp::BySnapshot]));
        match self.random.below(12) {
            0..2 => vec![absence],
            2..5 => vec![absence, Step::Run(self.pick(), self.command()), catch_up],
            5 => vec![Step::Join(None)],
            6 => vec![Step::Join(Some(self.version()).filter(|version| is_public(*version)))],
            7 => vec![Step::RemoveMember(pick)],
            8 => vec![Step::Rescue(pick, self.pick())],
            9 => vec![Step::LoseMajority(self.random.one_in(2))],
            10 => {
                let version = self.version();
                let removal = self
                    .random
                    .one_of(&[Command::Remove(version), Command::RemoveAll(version.repository)]);
                vec![
                    Step::Pull(self.pick(), version),
                    absence,
                    Step::Run(self.pick(), removal),
                    catch_up,
                ]
            }
            _ => {
                let rescue = Step::Rescue(self.pick(), self.pick());
                vec![Step::Kill(pick), Step::Run(self.pick(), self.command()), rescue]
            }
        }
    }

    fn trouble_of_disks(&mut self, pick: Pick) -> Vec<Step> {
        match self.random.below(9) {
            0..2 => vec![Step::LoseDisk(pick)],
            2 => vec![Step::BackUp(pick), self.change(), Step::Restore],
            3 => vec![Step::FlipBody(pick, self.stored_version())],
            4 => vec![Step::FlipMetadata(pick, self.stored_version(), self.below(100))],
            5 => vec![Step::Decay(self.stored_version())],
            6 => vec![Step::Falsify(pick, self.pick(), self.stored_version())],
            _ => vec![Step::Flood],
        }
    }

    fn trouble_outside(&mut self, pick: Pick) -> Vec<Step> {
        let version = self.stored_version();
        if self.repositories.contains(&Repository::Gated) && self.random.one_in(2) {
            let revoke = Step::Revoke(self.pick());
            let around = [
                [Step::Wait(Duration::from_secs(1)), Step::Kill(pick)],
                [Step::Kill(pick), Step::Return(CatchUp::ByLog)],
                [Step::Kill(pick), Step::Return(CatchUp::BySnapshot)],
                [Step::BackUp(pick), Step::Restore],
            ];
            let [before, after] = self.random.one_of(&around);
            return vec![Step::Pull(self.pick(), version), before, revoke, after];
        }
        match self.random.below(if self.setup.is_offline { 5 } else { 10 }) {
            0 => vec![Step::Wait(Duration::from_secs(self.random.one_of(&[5, 100])))],
            1 => vec![Step::NewUrl],
            2..5 => {
                let error = self.random.one_of(&[YEAR_SECONDS, YEAR_SECONDS, 600, -600]);
                let import = Command::Import(self.version(), Some(HoldTime::Forever));
                let command =
                    self.random.one_in(2).then_some(import).filter(|_| is_public(version));
                vec![Step::WrongClock(pick, error, command)]
            }
            5 => vec![Step::Outage(true), Step::Run(pick, self.command()), Step::Outage(false)],
            6..8 => vec![Step::MoveTag(self.version())],
            8 => vec![Step::Withdraw(version)],
            _ => vec![Step::Pull(pick, self.version())],
        }
    }

    /// A step that changes what the site holds.
    fn change(&mut self) -> Step {
        let changes = [Command::Remove(self.stored_version()), self.command()];
        Step::Run(self.pick(), self.random.one_of(&changes))
    }

    fn interruption(&mut self) -> Interruption {
        match self.random.below(9) {
            0..2 => Interruption::Leave,
            2..4 => Interruption::Kill(self.pick()),
            4 => Interruption::CutOff(self.pick()),
            5..7 => Interruption::Lose(self.random.one_of(&[Fate::Lost, Fate::AnswerLost])),
            _ => Interruption::Run(self.pick(), self.command()),
        }
    }

    fn command(&mut self) -> Command {
        let version = self.stored_version();
        match self.random.below(22) {
            0..11 => self.keeping(),
            11 if is_public(version) => Command::Import(self.version(), None),
            11..14 => match self.target(version) {
                Target::Tag(_) => Command::Release(Target::Exact(version)),
                target => Command::Release(target),
            },
            14..16 => Command::Remove(version),
            16 => Command::RemoveAll(version.repository),
            17 => Command::Purge(version),
            18 => self.random.one_of(&[Command::PurgeAll, Command::Remove(version)]),
            19 => Command::Export(version),
            20 => Command::ExportKept,
            _ => Command::Verify(version),
        }
    }

    /// A command that keeps something.
    fn keeping(&mut self) -> Command {
        use HoldTime::{Forever, Minute, NinetyDays};
        let version = self.version();
        let time = self.random.one_of(&[Forever, Forever, Forever, NinetyDays, Minute]);
        self.keeping_of(version, time)
    }

    fn keeping_of(&mut self, version: Version, time: HoldTime) -> Command {
        let has_service = !self.setup.is_offline && version.repository != Repository::Own;
        if !is_public(version) || has_service && self.random.one_in(2) {
            return Command::Warm(self.target(version), time);
        }
        match self.random.below(6) {
            0 if version.number > 0 => Command::Update(version, Some(time)),
            1 if !self.stored.is_empty() && version.repository != Repository::Own => {
                let stored = self.stored_version();
                Command::Warm(self.target(stored), time)
            }
            _ => Command::Import(version, Some(time)),
        }
    }

    fn target(&mut self, version: Version) -> Target {
        let other = match version.repository {
            Repository::Package => Target::Lock(version.number),
            repository => Target::Tag(repository),
        };
        self.random.one_of(&[Target::Exact(version), other, other])
    }

    fn version(&mut self) -> Version {
        let number = self.random.below(VERSIONS.into()).try_into().expect("a small number");
        self.random.one_of(&self.repositories).version(number)
    }

    fn stored_version(&mut self) -> Version {
        if self.stored.is_empty() { self.version() } else { self.random.one_of(&self.stored) }
    }

    fn events(&mut self, limit: u64) -> u32 {
        1 + u32::try_from(self.random.below(limit)).expect("a small number")
    }

    fn pick(&mut self) -> Pick {
        self.below(MAX_MEMBERS)
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.below(bound as u64).try_into().expect("a small number")
    }
}

fn is_public(version: Version) -> bool {
    version.repository != Repository::Gated
}
