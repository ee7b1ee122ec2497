//! Leaves a version kept under its other tags when the keep of one tag ends.
use straightway_ledger::{Action, ChangeStamp, Command, VersionVector};
use straightway_proxy::clock::now_ms;

use super::names::holds_for_other_tags;
use super::service::Keeps;
use crate::error::KeepError;

impl Keeps {
    /// Gives the tags that share a hold with the tag `name` holds of their own. No version's time changes, so it does no harm if the
    /// release of `name` then fails.
    pub(super) async fn hand_over_holds(&self, name: &str) -> Result<(), KeepError> {
        let time_ms = now_ms();
        let (additions, preconditions): (Vec<_>, _) =
            holds_for_other_tags(&self.ledger.read(), name, time_ms).into_iter().unzip();
        if additions.is_empty() {
            return Ok(());
        }
        let command = Command::Add {
            preconditions,
            additions,
            as_of: VersionVector::default(),
            addresses: Vec::new(),
        };
        let stamp = ChangeStamp { time_ms, ..ChangeStamp::default() };
        self.ledger.commit(stamp, Action::Commit(None, command)).await.map(drop)
    }
}
