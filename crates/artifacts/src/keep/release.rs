//! [`Releaser`]: ends keeps, and leaves a version kept under its other tags when the keep of one tag ends.
use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{Action, ChangeStamp, Command, HoldSelector, VersionVector};
use straightway_proxy::clock::now_ms;
use straightway_proxy::redacted;

use super::messages::KeepList;
use super::names::{holds_for_other_tags, holds_released_by, tag_in};
use super::views::summaries;
use crate::error::KeepError;
use crate::ledger::{DAMAGED_LEDGER, Requester, SiteLedger};

/// Ends keeps. It changes only the ledger.
#[derive(Debug)]
pub struct Releaser {
    pub(super) ledger: Arc<SiteLedger>,
}

impl Releaser {
    /// Ends the eviction protection of `name`, which is an exact version, a path, or the name that the operator originally typed. If `lock`
    /// is set, ends only the protection for the lock file with that digest. Returns summaries of the affected entries as they were before
    /// this call. An own version stays kept for as long as its publisher has asked.
    ///
    /// # Errors
    /// Fails if the change cannot be written to the cache or committed by the cluster.
    #[inline(never)]
    pub fn release<'a>(
        &'a self,
        name: &'a str,
        lock: Option<&'a str>,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<KeepList, KeepError>> {
        Box::pin(async move {
            self.ledger.require_current().await?;
            if lock.is_none() {
                self.hand_over_holds(name).await?;
            }
            let (command, released) = {
                let ledger = self.ledger.read();
                let selectors = holds_released_by(&ledger, &redacted(name), lock);
                let ids: BTreeSet<_> = selectors
                    .iter()
                    .map(|(HoldSelector::Item(id) | HoldSelector::One(id, _))| id)
                    .collect();
                let keeps = summaries(ids.into_iter().filter_map(|id| ledger.item(id)));
                let mut command = Command::Release(selectors);
                ledger.spare_own_holds(&mut command, now_ms());
                let mut tags = ledger.tag_changes(&command);
                if let Some(tag) = name.parse().ok().as_ref().and_then(tag_in) {
                    tags.expect_removal(tag);
                }
                (command, KeepList { keeps, tags, warnings: Vec::new() })
            };
            if command != Command::Release(Vec::new()) {
                self.ledger
                    .commit(requester.stamp(now_ms()), Action::Commit(None, command))
                    .await?;
                if name == DAMAGED_LEDGER {
                    self.ledger.confirm().await;
                }
            }
            Ok(released)
        })
    }

    /// Gives the tags that share a hold with the tag `name` holds of their own. No version's time changes, so it does no harm if the
    /// release of `name` then fails.
    async fn hand_over_holds(&self, name: &str) -> Result<(), KeepError> {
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
