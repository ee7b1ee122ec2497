//! The work and the mishaps of an operator who has the only copy of some versions: settings, disks, tags and old bundles.
use super::{Generator, is_public};
use crate::scenario::setting::Setting;
use crate::scenario::{Activation, Command, HoldTime, Metadata, Scenario, Step, Stretch, Variety};
use crate::world::catalog::{Repository, Tag, VERSIONS, Version};

impl Generator {
    /// Replaces all but the first steps, so that the scenario gets little longer.
    pub(super) fn end_with_routines(&mut self, scenario: &mut Scenario) {
        let steps = &mut scenario.steps;
        steps.truncate(self.below(3));
        let commands = steps.iter().copied().flat_map(Step::commands);
        self.stored = commands.flat_map(Command::stores).collect();
        let version = self.version();
        steps.push(self.keep(version));
        let is_single = self.setup.members == 1;
        for _ in 0..=usize::from(is_single) {
            steps.extend(match self.below(if is_single { 10 } else { 7 }) {
                0..3 => self.edits(),
                3 => self.rollback(version),
                4 => self.old_bundle(version),
                5..7 => self.damage(version),
                _ => self.other_disk(version),
            });
        }
        if self.random.one_in(2) {
            steps.extend(self.several_tags(version));
        }
        steps.push(Step::TryBackup(self.pick()));
        if is_single
            && scenario.setup.disks == 1
            && steps.iter().any(|step| matches!(step, Step::Wipe(..)))
        {
            scenario.setup.variety = Variety::Roomy;
        }
    }

    fn edits(&mut self) -> Vec<Step> {
        let any = self.random.one_of(&Setting::ALL);
        let restricting = self.random.one_of(&[Setting::DenyAll, Setting::AllowOthers, any]);
        let setting = self.random.one_of(&[Setting::CredentialsFile, restricting, any, any]);
        let mut steps = vec![self.edit(setting)];
        match self.below(4) {
            0 => steps.extend([self.change(), self.edit(setting)]),
            1 => steps.extend(self.steps(false)),
            _ => {}
        }
        steps
    }

    fn edit(&mut self, setting: Setting) -> Step {
        Step::Edit(setting, self.random.one_of(&[Activation::Reload, Activation::Restart]))
    }

    /// A later version comes, and a tag is set to the earlier one.
    fn rollback(&mut self, version: Version) -> Vec<Step> {
        if version.repository == Repository::Package {
            return self.old_bundle(version);
        }
        let tag =
            Command::Tag(version, self.random.one_of(&[Tag::Default, Tag::Default, Tag::Stable]));
        let tagging = if self.random.one_in(3) {
            Step::Interrupt(self.pick(), tag, self.events(10), self.interruption())
        } else {
            Step::Run(self.pick(), tag)
        };
        let next = match self.below(3) {
            0 => Step::Run(self.pick(), Command::Prune(version.repository)),
            _ => self.change(),
        };
        vec![self.keep(successor(version)), tagging, next]
    }

    /// The bundle of a version that was replaced or removed since.
    fn old_bundle(&mut self, version: Version) -> Vec<Step> {
        if !is_public(version) {
            return self.edits();
        }
        let change = if self.random.one_in(3) {
            Step::Run(self.pick(), Command::Remove(version))
        } else {
            self.keep(successor(version))
        };
        let pick = self.pick();
        let again = [Step::Rehearse(pick, version), Step::Run(pick, Command::Repair(version))];
        vec![change, self.random.one_of(&again)]
    }

    /// Damage, and often the repair that health advises.
    fn damage(&mut self, version: Version) -> Vec<Step> {
        let pick = self.pick();
        let stretch = Stretch {
            bytes: self.random.one_of(&[4 << 10, 64 << 10, 1 << 20, 4 << 20]),
            version: self.random.one_in(3).then_some(version),
            choice: self.below(1000),
        };
        let mut steps = Vec::new();
        if self.random.one_in(3) {
            steps.push(self.keep(successor(version)));
        }
        let copy = stretch.choice % 2;
        let metadata = Metadata::ALL[stretch.choice % Metadata::ALL.len()];
        match self.below(8) {
            0 => steps.push(Step::LoseDisk(pick)),
            1 => steps.push(Step::LoseIndex(pick)),
            2 => steps.extend([copy, 1 - copy].map(|copy| Step::WipeCopy(pick, metadata, copy))),
            3 if self.setup.members == 1 => steps.push(Step::DecayLedger(copy)),
            _ => steps.push(Step::Wipe(pick, stretch)),
        }
        if is_public(version) && !self.random.one_in(3) {
            steps.push(Step::Run(self.pick(), Command::Repair(version)));
        }
        steps
    }

    /// A start without a disk, or with an earlier state of it.
    fn other_disk(&mut self, version: Version) -> Vec<Step> {
        let pick = self.pick();
        let keeping = self.keeping_of(successor(version), HoldTime::Forever);
        let commands = [keeping, keeping, Command::Remove(version), self.command()];
        let command = self.random.one_of(&commands);
        match self.below(5) {
            0 => vec![Step::Unmount(pick, None)],
            1..3 => vec![Step::Unmount(pick, Some(command))],
            3 => vec![Step::BackUp(pick), Step::Run(pick, command), Step::Restore],
            _ => vec![Step::BackUp(pick), Step::Run(pick, command), Step::RestoreAll],
        }
    }

    /// A version gets a second tag, and loses it again.
    fn several_tags(&mut self, version: Version) -> Vec<Step> {
        let repository = version.repository;
        if !Repository::WITH_KEPT_UPDATES.contains(&repository) {
            return Vec::new();
        }
        let first = repository.version(0);
        let import = Command::ImportStable(repository);
        let ends = [Command::RemoveStable(version), Command::ReleaseStable(version)];
        let commands = match self.below(3) {
            0 => vec![import, Command::RemoveStable(first), Command::UpdateStable(repository)],
            1 => vec![import, Command::ReleaseStable(first)],
            _ => vec![Command::Tag(version, Tag::Stable), self.random.one_of(&ends)],
        };
        commands.into_iter().map(|command| Step::Run(self.pick(), command)).collect()
    }

    fn keep(&mut self, version: Version) -> Step {
        let command = self.keeping_of(version, HoldTime::Forever);
        self.stored.extend(command.stores());
        Step::Run(self.pick(), command)
    }
}

fn successor(version: Version) -> Version {
    version.repository.version((version.number + 1) % VERSIONS)
}
