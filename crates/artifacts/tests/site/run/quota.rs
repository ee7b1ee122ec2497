//! The step in which the service's quota runs out.
use std::time::Duration;

use super::Run;
use crate::node::commands::Outcome;
use crate::oracle::judge::{Invariant, Violation};
use crate::scenario::{Command, HoldTime, Pick, Target};
use crate::world::service::Quota;
use crate::world::wall_clock::simulated;

/// Longer than a lease lasts without a renewal.
const WINDOW: Duration = Duration::from_mins(7);

impl Run {
    /// The command must wait, and not make do with a stored answer that names a former version.
    pub(super) fn exhaust_quota(
        &mut self,
        pick: Pick,
        target: Target,
        quota: Quota,
    ) -> Result<(), Violation> {
        let command = Command::Warm(target, HoldTime::Forever);
        let end = simulated() + WINDOW;
        self.site.service.state().quota = Some((quota, end));
        let running = self.begin(pick, command, false);
        let outcome = self.end(vec![running])?.remove(0).outcome;
        self.site.timeline.pass(end.saturating_sub(simulated()) + Duration::from_secs(2));
        let wanted = match target {
            Target::Tag(repository) => vec![self.site.service.state().tagged(repository)],
            _ => target.versions(),
        };
        if self.may_fail(command)
            || matches!(outcome, Outcome::Done(kept) if kept.keys().eq(&wanted))
        {
            return Ok(());
        }
        Err(Invariant::Sound.broken(format_args!("a quota has prevented the keep of {wanted:?}")))
    }
}
