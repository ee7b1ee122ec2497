//! [`Model`]: what a site holds according to its commands.
use std::collections::{BTreeMap, BTreeSet};

use crate::bundles;
use crate::node::commands::Outcome;
use crate::scenario::{Command, HoldTime, Target};
use crate::world::catalog::{Repository, Tag, VERSIONS, Version};

/// How long after its end a hold may still count. A hundredth of its length is allowed, and the node has to notice it.
const GRACE_MS: u64 = 15_000;
/// Stands for an unmounted disk among the numbers of damaged machines.
const UNMOUNTED: usize = 0;

#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Model {
    holds: BTreeMap<(Version, Owner), HoldEnd>,
    replicas: BTreeMap<Version, Replicas>,
    /// The version that the last import or `tag` has given the default tag of each repository.
    pub(super) tags: BTreeMap<Repository, Version>,
    /// The same for the stable tag. `None`: it was removed by its name.
    pub(super) stable_tags: BTreeMap<Repository, Option<Version>>,
    /// The versions that were removed or purged, and not stored since.
    pub(super) removed: BTreeMap<Version, Removed>,
    /// The repositories whose files may also be stored under the URLs of a tag, which a purge of a version's own URL leaves.
    fetched_by_tag: BTreeSet<Repository>,
    /// The models and images whose keeps may have taken the default tag, because the service has given it to them.
    tagged_by_service: BTreeSet<Version>,
    /// The imported versions of the own model. Its name is an own one while there are any.
    own_versions: BTreeSet<Version>,
    /// The versions that a failed command may still lease because its machine is absent. `rm` frees them only when that ends.
    leased: BTreeSet<Version>,
    /// The same for a `warm` that was cut off. The node cannot tell that its client has left.
    leased_by_client: BTreeSet<Version>,
    /// The versions of which `warm` may have stored only the list. Such a one uses the names that other versions have for its files.
    begun: BTreeSet<Version>,
    /// The kept models that may have lost the name of their weights. Such a one uses that of a commit with the same weights.
    may_lack_names: BTreeSet<Version>,
    pub(crate) is_guest_revoked: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Removed {
    Nothing,
    FirstFile,
    AllFiles,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    Typed(Target),
    /// A bundle of the version.
    Bundle {
        is_update: bool,
    },
    /// Any update by `export --kept`. Their holds have no end, so they need not be told apart.
    KeptUpdate,
    StableBundle,
    StableTag,
}

/// In milliseconds since the Unix epoch. The node turns a duration into an end at some moment during the command.
#[derive(Debug, Clone, Copy, PartialEq)]
struct HoldEnd {
    earliest_ms: u64,
    latest_ms: u64,
}

/// Machines are named by their numbers.
#[derive(Debug, Clone, Default, PartialEq)]
struct Replicas {
    reported: usize,
    /// The machines that were absent at the report and have not returned, so it has not counted them.
    uncounted: BTreeSet<usize>,
    /// The machines whose disks were lost or damaged since.
    damaged: BTreeSet<usize>,
}

/// A command that has ended.
#[derive(Debug, Clone)]
pub(crate) struct EndedCommand {
    pub(crate) command: Command,
    pub(crate) outcome: Outcome,
    pub(crate) began_ms: u64,
    pub(crate) ended_ms: u64,
    /// The numbers of the machines that were absent at its end.
    pub(crate) absent: Vec<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Held {
    Yes,
    /// Its end is near, or a purge has taken a part of it.
    Perhaps,
    No,
}

impl Model {
    /// The models that may follow this one. The first has the least effect.
    pub(crate) fn after(&self, ended: &EndedCommand) -> Vec<Self> {
        if let Command::UpdateStable(repository) = ended.command {
            return self.after_stable_update(repository, ended);
        }
        let mut unchanged = self.clone();
        if let Command::Warm(Target::Tag(repository), _) = ended.command {
            unchanged.fetched_by_tag.insert(repository);
        }
        if let Command::Prune(repository) = ended.command {
            return self.after_pruning(repository);
        }
        let stored = self.stored_by(ended.command);
        if let Outcome::Done(kept) = &ended.outcome {
            return vec![unchanged.with_effect(ended, kept)];
        }
        // Files that were stored on the way are cached as any others.
        unchanged.removed.retain(|version, _| !stored.contains(version));
        unchanged.note_begun(ended.command);
        if !ended.absent.is_empty() {
            unchanged.leased.extend(&stored);
        }
        if matches!(ended.command, Command::Warm(..)) && ended.outcome == Outcome::cut_off() {
            unchanged.leased_by_client.extend(&stored);
        }
        let effects: Vec<BTreeMap<Version, usize>> = match ended.command {
            Command::Import(..)
            | Command::Update(..)
            | Command::UpdateKept(_)
            | Command::ImportStable(_)
                if ended.outcome == Outcome::NoRoom =>
            {
                vec![BTreeMap::new()]
            }
            Command::Import(_, None) | Command::Update(_, None) => vec![BTreeMap::new()],
            Command::Warm(Target::Tag(_), _) => {
                stored.iter().map(|version| [(*version, 1)].into()).collect()
            }
            Command::UpdateKept(newest) => {
                // It skips each earlier version that the site lacks.
                let mut effects = vec![BTreeMap::from([(newest, 1)])];
                for earlier in stored.iter().filter(|version| **version != newest) {
                    for mut kept in effects.clone() {
                        kept.insert(*earlier, 1);
                        effects.push(kept);
                    }
                }
                effects
            }
            _ => vec![stored.iter().map(|version| (*version, 1)).collect()],
        };
        let mut changed: Vec<_> =
            effects.iter().map(|kept| unchanged.with_effect(ended, kept)).collect();
        if ended.outcome == Outcome::NoRoom {
            // A kept version retains its tag.
            let unmoved =
                changed.iter().map(|model| Self { tags: self.tags.clone(), ..model.clone() });
            changed.extend(unmoved.collect::<Vec<_>>());
            let is_kept = |version| self.held(version, ended.began_ms, ended.ended_ms) == Held::Yes;
            for (name, version) in self.tags.iter().filter(|(_, version)| is_kept(**version)) {
                changed.retain(|model| model.tags.get(name) == Some(version));
            }
        }
        [vec![unchanged], changed].concat()
    }

    /// The stable tag stays where the earlier bundle has put it, or stays removed.
    fn after_stable_update(&self, repository: Repository, ended: &EndedCommand) -> Vec<Self> {
        let first = repository.version(0);
        let mut model = self.clone();
        let has_moved = self.tagged(repository, Tag::Stable).is_some_and(|tagged| tagged != first);
        if has_moved || !self.holds.contains_key(&(first, Owner::StableBundle)) {
            model.stable_tags.remove(&repository);
        }
        let command = Command::UpdateKept(repository.version(1));
        model.after(&EndedCommand { command, ..ended.clone() })
    }

    /// The versions that a command may store. An update must not bring back an earlier version that was removed.
    fn stored_by(&self, command: Command) -> Vec<Version> {
        let Command::UpdateKept(newest) = command else { return command.stores() };
        let earlier = newest.repository.versions().filter(|version| {
            *version < newest && self.removed.get(version) != Some(&Removed::AllFiles)
        });
        earlier.chain([newest]).collect()
    }

    /// Each version stays whole or goes wholly. Those of the tags and of a lock stay.
    fn after_pruning(&self, repository: Repository) -> Vec<Self> {
        // `warm` may have moved the tag to the service's version, and that of a package may have risen.
        let tagged = self.tags.get(&repository).filter(|tagged| {
            if repository == Repository::Package {
                tagged.number + 1 == VERSIONS
            } else {
                let mut others = repository.versions().filter(|other| other != *tagged);
                !self.fetched_by_tag.contains(&repository)
                    && !others.any(|other| self.tagged_by_service.contains(&other))
            }
        });
        let mut models = vec![self.clone()];
        for version in repository.versions() {
            let is_locked = self.holds.iter().any(|((held, owner), end)| {
                *held == version
                    && matches!(owner, Owner::Typed(Target::Lock(_)))
                    && end.earliest_ms == u64::MAX
            });
            let is_stable = self.tagged(repository, Tag::Stable) == Some(version);
            if !is_locked && !is_stable && tagged != Some(&version) {
                for mut model in models.clone() {
                    model.remove(version);
                    models.push(model);
                }
            }
        }
        models
    }

    /// `kept` has the reported replicas of the versions that the command has kept.
    fn with_effect(&self, ended: &EndedCommand, kept: &BTreeMap<Version, usize>) -> Self {
        let mut model = self.clone();
        match ended.command {
            Command::Import(version, time) | Command::Update(version, time) => {
                model.import(version);
                let is_update = matches!(ended.command, Command::Update(..))
                    && bundles::has_shorter_update(version);
                let owner = Owner::Bundle { is_update };
                model.hold(owner, time.unwrap_or(HoldTime::Forever), ended, kept);
            }
            Command::UpdateKept(newest) => {
                model.import(newest);
                let stored = self.stored_by(ended.command);
                let mut kept = kept.clone();
                kept.retain(|version, _| stored.contains(version));
                model.hold(Owner::KeptUpdate, HoldTime::Forever, ended, &kept);
            }
            Command::ImportStable(repository) => {
                model.import(repository.version(0));
                model.stable_tags.insert(repository, Some(repository.version(0)));
                model.hold(Owner::StableBundle, HoldTime::Forever, ended, kept);
            }
            Command::UpdateStable(_) => unreachable!("it takes effect as any other update"),
            Command::Repair(version) => model.repair(version, ended),
            Command::Tag(version, tag) => model.tag(version, tag),
            Command::RemoveStable(version) => {
                model.release_stable(version);
                model.stable_tags.insert(version.repository, None);
            }
            Command::ReleaseStable(version) => model.release_stable(version),
            Command::Warm(target, time) => {
                if let Target::Exact(version) = target {
                    model.release(|held, _| held == version);
                }
                model.hold(Owner::Typed(target), time, ended, kept);
            }
            Command::Release(Target::Exact(version)) => model.release(|held, _| held == version),
            Command::Release(target) => model.release(|_, owner| owner == Owner::Typed(target)),
            Command::Remove(version) => model.remove(version),
            Command::RemoveAll(repository) => {
                model.begun.retain(|version| version.repository != repository);
                model.may_lack_names.retain(|version| version.repository != repository);
                repository.versions().for_each(|version| model.remove(version));
            }
            Command::Purge(version) if self.own_versions.contains(&version) => {}
            // An observation asks for the tag too, if the node knows where it leads.
            Command::Purge(version)
                if self.fetched_by_tag.contains(&version.repository)
                    || self.tagged_by_service.contains(&version) =>
            {
                model.purge(version, Removed::Nothing);
            }
            Command::Purge(version) => model.purge(version, Removed::FirstFile),
            Command::PurgeAll => {
                let versions = Repository::ALL.into_iter().flat_map(Repository::versions);
                let taken = versions.filter(|version| !self.own_versions.contains(version));
                taken.for_each(|version| model.purge(version, Removed::AllFiles));
            }
            Command::Export(_)
            | Command::ExportKept
            | Command::Verify(_)
            | Command::Prune(_)
            | Command::DryRun(_) => {}
        }
        model
    }

    /// A node has joined with a version that it keeps for ever. The tags of the cluster win.
    pub(crate) fn merge(&mut self, version: Version) {
        let tags = self.tags.clone();
        self.import(version);
        self.tags = tags;
        let forever = HoldEnd { earliest_ms: u64::MAX, latest_ms: u64::MAX };
        self.holds.insert((version, Owner::Bundle { is_update: false }), forever);
        self.replicas.insert(version, Replicas { reported: 1, ..Replicas::default() });
    }

    /// A command is under way, or has stopped halfway.
    pub(crate) fn note_begun(&mut self, command: Command) {
        if let Command::Warm(target, _) = command {
            self.begun.extend(target.versions());
        }
    }

    /// `warm` may keep one of `versions` with the service's tag. A mirror learns that also when it fetches a file by its commit.
    pub(crate) fn note_services_tag(&mut self, versions: &[Version]) {
        let can_take_tag = |version: &&Version| {
            !matches!(version.repository, Repository::Own | Repository::Package)
        };
        self.tagged_by_service.extend(versions.iter().filter(can_take_tag));
    }

    /// A client has fetched a version from the service.
    pub(crate) fn note_pull(&mut self, version: Version) {
        self.removed.remove(&version);
    }

    pub(crate) fn note_damage(&mut self, machine: usize) {
        for replicas in self.replicas.values_mut() {
            replicas.damaged.insert(machine);
        }
    }

    pub(crate) fn note_unmount(&mut self) {
        self.note_damage(UNMOUNTED);
        self.note_partial_loss();
    }

    /// One of several disks or a stretch of one is lost, which may take the name of a file and leave its body.
    pub(crate) fn note_partial_loss(&mut self) {
        let held = self.holds.keys().map(|(version, _)| *version);
        self.may_lack_names
            .extend(held.filter(|version| version.repository.kind() == "huggingface"));
    }

    pub(crate) fn note_mount(&mut self) {
        for replicas in self.replicas.values_mut() {
            replicas.damaged.remove(&UNMOUNTED);
        }
    }

    /// No step has stored this version.
    pub(crate) fn note_unknown(&mut self, version: Version) {
        self.removed.entry(version).or_insert(Removed::FirstFile);
    }

    /// One of several disks is back in an earlier state. As the manual says, it may still have the versions that were only cached then.
    pub(crate) fn note_restored_disk(&mut self, earlier: &[Self], now_ms: u64) {
        self.removed.retain(|version, files| {
            earlier.iter().all(|model| {
                model.is_kept(*version, now_ms) || model.removed.get(version) == Some(&*files)
            })
        });
    }

    /// The members have changed, so a file may have no more than `max_members` replicas, and on any of them.
    pub(crate) fn note_members(&mut self, max_members: usize) {
        for replicas in self.replicas.values_mut() {
            replicas.reported = replicas.reported.min(max_members);
            replicas.uncounted.clear();
        }
    }

    /// All machines are present, and have ended the leases of their failed commands.
    pub(crate) fn note_return(&mut self) {
        self.leased.clear();
    }

    /// The site has reported all replicas of a version.
    pub(crate) fn note_mended(&mut self, version: Version, reported: usize) {
        self.replicas.insert(version, Replicas { reported, ..Replicas::default() });
    }

    /// A wrong clock may end the holds whose hundredth is shorter than the time for which it is wrong.
    pub(crate) fn note_wrong_clock(&mut self, now_ms: u64) {
        let short_ms = now_ms + HoldTime::Minute.millis().unwrap_or_default();
        for end in self.holds.values_mut().filter(|end| end.earliest_ms <= short_ms) {
            *end = HoldEnd::UNKNOWN;
        }
    }

    pub(crate) fn has_own_name(&self) -> bool {
        !self.own_versions.is_empty()
    }

    /// The version to which a tag must lead offline, if the commands tell.
    pub(crate) fn tagged(&self, repository: Repository, tag: Tag) -> Option<Version> {
        match tag {
            Tag::Default => self.tags.get(&repository).copied(),
            Tag::Stable => self.stable_tags.get(&repository).copied().flatten(),
        }
    }

    pub(crate) fn is_kept(&self, version: Version, now_ms: u64) -> bool {
        self.held(version, now_ms, now_ms) == Held::Yes
    }

    pub(super) fn held(&self, version: Version, from_ms: u64, until_ms: u64) -> Held {
        let ends =
            || self.holds.iter().filter(|((held, _), _)| *held == version).map(|(_, end)| end);
        if ends().any(|end| until_ms < end.earliest_ms) {
            Held::Yes
        } else if ends().any(|end| from_ms < end.latest_ms.saturating_add(GRACE_MS)) {
            Held::Perhaps
        } else {
            Held::No
        }
    }

    /// Whether fewer than half of the reported replicas of a version can be on damaged or absent machines.
    pub(super) fn has_enough_replicas(&self, version: Version, absent: &[usize]) -> bool {
        self.replicas.get(&version).is_some_and(|replicas| {
            let lost: BTreeSet<_> = replicas.damaged.iter().chain(absent).copied().collect();
            2 * lost.difference(&replicas.uncounted).count() < replicas.reported
        })
    }

    /// Whether a hold or a lease may protect the files of a version.
    pub(crate) fn may_be_held(&self, version: Version, now_ms: u64) -> bool {
        self.held(version, now_ms, now_ms) != Held::No
            || self.leased.contains(&version)
            || self.leased_by_client.contains(&version)
    }

    /// Whether a version is kept for the next hour, and is served without these machines.
    pub(crate) fn is_safe(&self, version: Version, now_ms: u64, absent: &[usize]) -> bool {
        matches!(self.held(version, now_ms, now_ms + 3_600_000), Held::Yes)
            && self.has_enough_replicas(version, absent)
    }

    /// Whether a version is kept for the next hour, and would be served after the damage of any one replica.
    pub(crate) fn outlasts_any_damage(&self, version: Version, now_ms: u64) -> bool {
        self.is_safe(version, now_ms, &[usize::MAX])
    }

    fn import(&mut self, version: Version) {
        self.removed.remove(&version);
        let tag = self.tags.entry(version.repository).or_insert(version);
        if version.repository != Repository::Package || *tag < version {
            *tag = version;
        }
        self.own_versions.extend((version.repository == Repository::Own).then_some(version));
    }

    fn hold(
        &mut self,
        owner: Owner,
        time: HoldTime,
        ended: &EndedCommand,
        kept: &BTreeMap<Version, usize>,
    ) {
        let end = |from_ms: u64| time.millis().map_or(u64::MAX, |millis| from_ms + millis);
        for (version, reported) in kept {
            let mut end =
                HoldEnd { earliest_ms: end(ended.began_ms), latest_ms: end(ended.ended_ms) };
            if let Some(old) = self.holds.get(&(*version, owner))
                && self.own_versions.contains(version)
            {
                end = end.later(if owner.is_import() {
                    *old
                } else {
                    HoldEnd { earliest_ms: 0, ..*old }
                });
            }
            self.holds.insert((*version, owner), end);
            self.begun.remove(version);
            self.may_lack_names.remove(version);
            self.removed.remove(version);
            let uncounted = ended.absent.iter().copied().collect();
            let replicas = Replicas { reported: *reported, uncounted, damaged: BTreeSet::new() };
            self.replicas.insert(*version, replicas);
        }
    }

    /// The tag gets a hold that ends with the version's last one.
    fn tag(&mut self, version: Version, tag: Tag) {
        let ends = self.holds.iter().filter(|((held, _), _)| *held == version);
        let Some(end) = ends.map(|(_, end)| *end).reduce(HoldEnd::later) else { return };
        let owner = match tag {
            Tag::Default => {
                self.tags.insert(version.repository, version);
                Owner::Typed(Target::Tag(version.repository))
            }
            Tag::Stable => {
                self.stable_tags.insert(version.repository, Some(version));
                Owner::StableTag
            }
        };
        self.holds.insert((version, owner), end);
    }

    /// Only the holds that the tag owns may end.
    fn release_stable(&mut self, version: Version) {
        self.release(|held, owner| (held, owner) == (version, Owner::StableTag));
        for ((held, owner), end) in &mut self.holds {
            if held.repository == version.repository && *owner == Owner::StableTag {
                *end = HoldEnd::UNKNOWN;
            }
        }
    }

    /// A bundle cannot bring back the proof of a login. Any other kept version is whole afterwards.
    fn repair(&mut self, version: Version, ended: &EndedCommand) {
        let is_mended =
            version.repository != Repository::Gated && self.is_kept(version, ended.ended_ms);
        if is_mended && ended.absent.is_empty() && !self.has_enough_replicas(version, &[]) {
            self.note_mended(version, 1);
        }
    }

    /// The imports of an own version retain their holds. Without those, another hold stays.
    fn release(&mut self, is_released: impl Fn(Version, Owner) -> bool) {
        self.holds.retain(|(version, owner), end| {
            let is_own = self.own_versions.contains(version);
            if is_released(*version, *owner) && !owner.is_import() {
                end.earliest_ms = 0;
            }
            is_own || !is_released(*version, *owner)
        });
    }

    fn remove(&mut self, version: Version) {
        self.holds.retain(|(held, _), _| *held != version);
        let is_leased = self.leased.contains(&version) || self.leased_by_client.contains(&version);
        self.may_lack_names.remove(&version);
        let with_same_weights =
            self.may_lack_names.iter().filter(|other| other.shares_last_file(version));
        let mut borrowers = self.begun.iter().chain(with_same_weights);
        let lends_names =
            borrowers.any(|other| other.repository == version.repository && *other != version);
        let files = match () {
            () if is_leased => Removed::Nothing,
            () if lends_names => Removed::FirstFile,
            () => Removed::AllFiles,
        };
        self.purge(version, files);
        self.own_versions.remove(&version);
    }

    fn purge(&mut self, version: Version, files: Removed) {
        for (_, end) in self.holds.iter_mut().filter(|((held, _), _)| *held == version) {
            *end = HoldEnd::UNKNOWN;
        }
        self.tags.retain(|_, tagged| *tagged != version);
        if self.tagged_by_service.contains(&version) {
            self.tags.remove(&version.repository);
        }
        self.stable_tags.retain(|_, tagged| *tagged != Some(version));
        let removed = self.removed.entry(version).or_insert(files);
        *removed = files.max(*removed);
    }
}

impl Owner {
    fn is_import(self) -> bool {
        matches!(self, Self::Bundle { .. } | Self::KeptUpdate | Self::StableBundle)
    }
}

impl HoldEnd {
    const UNKNOWN: Self = Self { earliest_ms: 0, latest_ms: u64::MAX };

    fn later(self, other: Self) -> Self {
        Self {
            earliest_ms: self.earliest_ms.max(other.earliest_ms),
            latest_ms: self.latest_ms.max(other.latest_ms),
        }
    }
}
