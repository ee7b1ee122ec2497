//! A service that republishes a kept file, or answers with a maintenance page or a 402.
use super::{Generator, is_public};
use crate::scenario::{Command, HoldTime, Reaction, Step, Target};
use crate::world::catalog::Repository;
use crate::world::service::Rebuild;

impl Generator {
    /// Sometimes inserts one such step, for a version that an earlier one may have stored.
    pub(super) fn add_wrong_answer(&mut self, steps: &mut Vec<Step>) {
        let place = 1 + self.below(steps.len());
        let commands = steps[..place].iter().copied().flat_map(Step::commands);
        self.stored = commands.flat_map(Command::stores).collect();
        let version = self.stored_version();
        if self.setup.is_offline
            || matches!(version.repository, Repository::Own | Repository::Large)
            || self.random.one_in(2)
        {
            return;
        }
        let pick = self.pick();
        let reaction = match self.below(4) {
            0 => Reaction::Run(pick, Command::Warm(Target::Exact(version), HoldTime::Forever)),
            1 => Reaction::Run(pick, Command::Verify(version)),
            _ => Reaction::PurgeSoftly(pick),
        };
        let step = if is_public(version) && self.random.one_in(2) {
            Step::Maintenance(self.pick(), reaction)
        } else {
            Step::Republish(version, self.random.one_of(&Rebuild::ALL), reaction)
        };
        steps.insert(place, step);
        if is_public(version) && version.repository.kind() == "huggingface" && self.random.one_in(2)
        {
            steps.insert(place, Step::UseUpAllowance(pick));
        }
    }
}
