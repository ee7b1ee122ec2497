//! The ways of imports and exports, and imports that are cut and repeated.
use super::{Generator, is_public};
use crate::scenario::transfer::{Flaw, Medium, TransferWay};
use crate::scenario::{Command, HoldTime, Interruption, Step};
use crate::world::catalog::Version;

impl Generator {
    pub(super) fn add_transfers(&mut self, steps: &mut Vec<Step>) {
        let medium = self.random.one_of(&[Medium::Pipe, Medium::File, Medium::Folder]);
        let version = self.version();
        if medium != Medium::Pipe && is_public(version) && self.random.one_in(3) {
            let place = self.random.one_of(&[0, steps.len()]);
            steps.splice(place..place, self.resumed_import(version));
        }
        steps.insert(0, Step::Use(TransferWay { medium, verifies_exports: self.random.one_in(3) }));
    }

    fn resumed_import(&mut self, version: Version) -> [Step; 3] {
        let pick = self.pick();
        let import = Command::Import(version, Some(HoldTime::Forever));
        let end = self.random.one_of(&[Interruption::Leave, Interruption::Kill(pick)]);
        let file = self.below(6);
        let cuts = [
            Step::ImportFlawed(pick, version, Flaw::Unreadable(file)),
            Step::ImportFlawed(pick, version, Flaw::FlippedBit(file)),
            Step::Interrupt(pick, import, self.events(40), end),
        ];
        let other = self.pick();
        let troubles = [
            Step::Kill(other),
            Step::FlipBody(other, version),
            Step::LoseDisk(other),
            Step::Flood,
            Step::Run(other, Command::Remove(version)),
            Step::Run(other, Command::Purge(version)),
        ];
        [
            self.random.one_of(&cuts),
            self.random.one_of(&troubles),
            Step::ImportTwice(self.pick(), version),
        ]
    }
}
