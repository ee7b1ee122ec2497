//! What happens to a site, as a list of steps. Any part of such a list can run too, because a step that does not apply is left out.
pub(crate) mod generate;
pub(crate) mod setting;
pub(crate) mod shrink;
pub(crate) mod transfer;

use std::time::Duration;

use self::setting::Setting;
use self::transfer::{Flaw, TransferWay};
use crate::cluster::link::Fate;
use crate::world::catalog::{Repository, Tag, Version};
use crate::world::service::{LateAnswer, Quota, Rebuild};

/// The most members of a site.
pub(crate) const MAX_MEMBERS: usize = 5;
/// The most disks of a machine.
pub(crate) const MAX_DISKS: usize = 3;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Scenario {
    pub(crate) setup: Setup,
    pub(crate) steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Setup {
    /// 1: a single node, which founds a cluster when another one joins.
    pub(crate) members: usize,
    /// The number of disks of the first machine. The others have one.
    pub(crate) disks: usize,
    pub(crate) is_offline: bool,
    /// The seed that delays messages. `None`: all arrive at once.
    pub(crate) network: Option<u64>,
    pub(crate) variety: Variety,
}

/// How the members differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variety {
    Uniform,
    UnequalSizes,
    /// Only the first machine can keep the large file.
    OneLarge,
    EqualNames,
    /// Each cache has the room to put the copies of the ledger farther apart than the longest [`Stretch`].
    Roomy,
}

/// A member by its place among those that a step can apply to, counted round and round. It chooses among disks in the same way.
pub(crate) type Pick = usize;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Step {
    Run(Pick, Command),
    /// Something happens to a command after a number of [events](crate::cluster::breakpoint), or after its end.
    Interrupt(Pick, Command, u32, Interruption),
    /// A client downloads a version.
    Pull(Pick, Version),
    /// The same, but the service answers only after a second member has imported the version and kept it.
    Overtake(Pick, Pick, Version, LateAnswer),
    /// The import of a bundle that has other bytes for a kept version of the package, and is cut off after them.
    RefuseRebuilt(Pick, Version),
    /// `import --dry-run`, and then the import, which must print the same tags.
    Rehearse(Pick, Version),
    /// All later imports and exports take this way.
    Use(TransferWay),
    /// `import --keep` from a file or a folder, which must fail if it reads the flaw.
    ImportFlawed(Pick, Version, Flaw),
    /// `import --keep`, and the same at the next member, which must open no file.
    ImportTwice(Pick, Version),
    /// A new node imports the bundle of an `export --kept`.
    TryBackup(Pick),
    /// Gives all routes a setting, or takes it away again. An edit that may hide kept versions is undone once health has named them.
    Edit(Setting, Activation),
    Wait(Duration),

    /// The member stays down if the others are a majority with room for the files, and otherwise starts again at once.
    Kill(Pick),
    CutOff(Pick),
    /// All members lose each other for a while, with or without `--serve-without-majority`.
    LoseMajority(bool),
    /// All absent members return, and get the time to mend their replicas.
    Return(CatchUp),
    /// A node joins, which may have imported and kept a version on its own.
    Join(Option<Version>),
    /// `cluster remove`, of a member that may be absent.
    RemoveMember(Pick),
    /// The manual's rescue after the loss of a majority: the member with this pick founds a new cluster with an empty cache, and the
    /// others join it with theirs, beginning with the second pick.
    Rescue(Pick, Pick),

    /// If that is the only disk of a single node, its data directory goes too, and the operator confirms the loss.
    LoseDisk(Pick),
    /// A single node gets a further disk.
    AddDisk,
    /// A single node starts with an empty mount point in place of a disk, may run a command, and starts again with the disk.
    Unmount(Pick, Option<Command>),
    /// Copies the cache files of a member.
    BackUp(Pick),
    /// Puts one file of the last such copy back.
    Restore,
    /// A single node gets all its files back, by the steps of the manual.
    RestoreAll,
    /// Zeroes a part of a disk's regions.
    Wipe(Pick, Stretch),
    /// Zeroes copy 0 or 1 of a disk's metadata, which must cost nothing.
    WipeCopy(Pick, Metadata, usize),
    /// Zeroes all journals and checkpoints of a disk, so that it starts empty. If it is the only one, the operator confirms the loss.
    LoseIndex(Pick),
    /// Damages copy 0 or 1 of the ledger while a single node runs, and the other one after the scrubber's next round.
    DecayLedger(usize),
    FlipBody(Pick, Version),
    /// Flips a bit in the body of each member in turn, while no client reads it.
    Decay(Version),
    /// Changes the body at one member so that only its digest tells, and has a second member verify it.
    Falsify(Pick, Pick, Version),
    /// Flips a bit at one of the places where the cache file names a version. The number chooses it.
    FlipMetadata(Pick, Version, usize),
    /// Stores other objects until each cache has turned over.
    Flood,

    /// Whether the service is down from now on.
    Outage(bool),
    /// The service's quota runs out during a `warm --keep`, for longer than a lease lasts.
    ExhaustQuota(Pick, Target, Quota),
    MoveTag(Version),
    Withdraw(Version),
    /// For a while, the service has another build of a kept version's last file, and clients install that version.
    Republish(Version, Rebuild, Reaction),
    /// For a while, the service answers with a web page, and the clients of this member ask for the kept versions.
    Maintenance(Pick, Reaction),
    /// The same with the hub's 402, and a soft purge.
    UseUpAllowance(Pick),
    /// The hub revokes the guest's login, and the guest asks this member for the gated model.
    Revoke(Pick),
    /// The mirrors get another URL of the same service.
    NewUrl,
    /// A member's clock is wrong by some seconds for two minutes, during which it may run a command.
    WrongClock(Pick, i64, Option<Command>),
}

/// What the operator does while the service gives wrong answers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Reaction {
    /// `purge --soft` of everything, after which the node asks the service again.
    PurgeSoftly(Pick),
    Run(Pick, Command),
}

/// How the members get new settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activation {
    Reload,
    Restart,
}

/// The areas before the regions of a cache file. Each exists twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metadata {
    Superblock,
    Journal,
    Checkpoint,
}

impl Metadata {
    pub(crate) const ALL: [Self; 3] = [Self::Superblock, Self::Journal, Self::Checkpoint];
}

/// Adjacent blocks of a cache file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stretch {
    pub(crate) bytes: usize,
    /// The version whose last file it hits. `None`: it hits the ledger.
    pub(crate) version: Option<Version>,
    /// Chooses among the places that it could hit, and how much of it lies before that place.
    pub(crate) choice: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CatchUp {
    ByLog,
    BySnapshot,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Interruption {
    /// Its client leaves.
    Leave,
    Kill(Pick),
    CutOff(Pick),
    /// The next message between members is lost, or its answer.
    Lose(Fate),
    Run(Pick, Command),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Command {
    /// For the own model, it is `import --as`.
    Import(Version, Option<HoldTime>),
    /// The import of an export `--since` the version before.
    Update(Version, Option<HoldTime>),
    /// `import --keep` of an `export --kept --since`, which also lists all earlier versions. After a later one, it is a rollback.
    UpdateKept(Version),
    /// `import --keep` of version 0 with both tags.
    ImportStable(Repository),
    /// The next update of that site, which moves the default tag to version 1 and lists the stable one again.
    UpdateStable(Repository),
    /// `import --keep --dry-run`.
    DryRun(Version),
    /// `import --repair`.
    Repair(Version),
    Tag(Version, Tag),
    /// `rm` of the stable tag. Like the next one, it runs only if this version has both tags.
    RemoveStable(Version),
    /// `warm --keep 0` of the stable tag.
    ReleaseStable(Version),
    Warm(Target, HoldTime),
    /// `warm --keep 0`.
    Release(Target),
    Remove(Version),
    RemoveAll(Repository),
    /// `prune --keep-last 1 --yes`.
    Prune(Repository),
    /// Purges the prefix of a version's first file.
    Purge(Version),
    PurgeAll,
    Export(Version),
    /// `export --kept` without names.
    ExportKept,
    Verify(Version),
}

/// What `warm` is given.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Tag(Repository),
    Exact(Version),
    /// A lock file with the versions of the package up to this number.
    Lock(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HoldTime {
    Minute,
    NinetyDays,
    Forever,
}

impl HoldTime {
    /// `None`: it has no end.
    pub(crate) fn millis(self) -> Option<u64> {
        match self {
            Self::Minute => Some(60_000),
            Self::NinetyDays => Some(90 * 24 * 3_600_000),
            Self::Forever => None,
        }
    }
}

impl Target {
    /// The versions that it may stand for.
    pub(crate) fn versions(self) -> Vec<Version> {
        match self {
            Self::Tag(repository) => repository.versions().collect(),
            Self::Exact(version) => vec![version],
            Self::Lock(last) => {
                Repository::Package.versions().take(usize::from(last) + 1).collect()
            }
        }
    }
}

impl Command {
    /// Whether it asks for a hold.
    pub(crate) fn keeps(self) -> bool {
        matches!(
            self,
            Self::Import(_, Some(_))
                | Self::Update(_, Some(_))
                | Self::UpdateKept(_)
                | Self::ImportStable(_)
                | Self::UpdateStable(_)
                | Self::Warm(..)
        )
    }

    /// The versions that it may store.
    pub(crate) fn stores(self) -> Vec<Version> {
        match self {
            Self::Import(version, _) | Self::Update(version, _) | Self::UpdateKept(version) => {
                vec![version]
            }
            Self::ImportStable(repository) => vec![repository.version(0)],
            Self::UpdateStable(repository) => vec![repository.version(1)],
            Self::Warm(target, _) => target.versions(),
            _ => Vec::new(),
        }
    }
}

impl Step {
    pub(crate) fn commands(self) -> Vec<Command> {
        match self {
            Self::Interrupt(_, first, _, Interruption::Run(_, second)) => vec![first, second],
            Self::Run(_, command)
            | Self::Interrupt(_, command, ..)
            | Self::Republish(.., Reaction::Run(_, command))
            | Self::Maintenance(_, Reaction::Run(_, command))
            | Self::Unmount(_, Some(command))
            | Self::WrongClock(_, _, Some(command)) => vec![command],
            Self::ExhaustQuota(_, target, _) => vec![Command::Warm(target, HoldTime::Forever)],
            Self::Overtake(_, _, version, _)
            | Self::Rehearse(_, version)
            | Self::ImportFlawed(_, version, _)
            | Self::ImportTwice(_, version) => {
                vec![Command::Import(version, Some(HoldTime::Forever))]
            }
            _ => Vec::new(),
        }
    }
}
