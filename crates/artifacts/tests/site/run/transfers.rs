//! The steps that cut and repeat an import from a file or a folder.
use std::sync::Arc;

use super::Run;
use crate::node::commands::Outcome;
use crate::node::machine::Machine;
use crate::node::start::Node;
use crate::oracle::judge::{Invariant, Violation};
use crate::scenario::transfer::Flaw;
use crate::scenario::{Command, HoldTime, Pick};
use crate::world::catalog::Version;

impl Run {
    /// A node forgets the way when it restarts.
    pub(super) fn share_way(&self) {
        for node in self.site.machines.iter().filter_map(Machine::node) {
            node.transfers.lock().way = self.way;
        }
    }

    pub(super) fn import_flawed(
        &mut self,
        pick: Pick,
        version: Version,
        flaw: Flaw,
    ) -> Result<(), Violation> {
        let digest = flaw.digest_in(version);
        self.node(pick).transfers.lock().flaw = Some((digest, flaw));
        let running = self.begin(pick, Command::Import(version, Some(HoldTime::Forever)), false);
        let outcome = self.end(vec![running])?.remove(0).outcome;
        let is_opened = self.node(pick).transfers.lock().opened().contains(digest);
        Invariant::Sound.demand(
            outcome == Outcome::NoRoom || is_opened == matches!(outcome, Outcome::Failed(_)),
            format_args!(
                "the import gives {outcome:?}; it has opened the flawed file: {is_opened}"
            ),
        )
    }

    pub(super) fn import_twice(&mut self, pick: Pick, version: Version) -> Result<(), Violation> {
        let import = Command::Import(version, Some(HoldTime::Forever));
        self.run_command(pick, import)?;
        if self.printed_tags.is_none() {
            return Ok(());
        }
        self.run_command(pick + 1, import)?;
        let opened = self.node(pick + 1).transfers.lock().opened();
        Invariant::Sound
            .demand(opened.is_empty(), format_args!("a repeated import opens {opened:?}"))
    }

    fn node(&self, pick: Pick) -> Arc<Node> {
        self.site.machines[self.site.pick_present(pick)].node().expect("a running node").clone()
    }
}
