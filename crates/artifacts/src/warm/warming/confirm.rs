//! Confirms that the fetched responses are in the cache, and reports those that are not.
use std::collections::HashSet;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;

use super::{WarmItem, WarmRun};
use crate::client::error::{WarmError, display_path};
use crate::client::requests::{ClientRequest, ResponseSummary};
use crate::client::target::WarmTarget;

impl WarmRun<'_> {
    /// Checks which of the fetched responses are actually in the cache.
    pub(super) async fn confirm_stored(&mut self) -> Result<(), WarmError> {
        let received_items = self.select_items(|item| !item.response.receipts.is_empty());
        let check = |index: usize| self.is_stored(&self.items[index].response.receipts).boxed();
        let results = self.for_each_item(received_items, check).await?;
        // The files of abandoned targets were not checked above, so default to the status that each response reported.
        for item in &mut self.items {
            item.is_stored = item.response.receipts.iter().all(ResponseSummary::is_reported_stored);
        }
        for (index, is_stored) in results {
            self.items[index].is_stored = is_stored;
        }
        Ok(())
    }

    async fn is_stored(&self, receipts: &[ResponseSummary]) -> Result<bool, WarmError> {
        for receipt in receipts {
            let is_stored = match self.requests.check_cached(&receipt.request).await? {
                Some(report) => report.stored.is_some_and(|stored| receipt.matches(&stored)),
                None => receipt.is_reported_stored(),
            };
            if !is_stored {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Warns about targets that are cached only for the user's credentials. Other clients cannot get those targets while the origin is
    /// unavailable. The check asks the node whether each response is also stored for anonymous clients. As a side effect, the node makes
    /// any such anonymous copy durable.
    pub(super) async fn warn_of_logins(&self) -> Result<(), WarmError> {
        let items_with_login =
            self.select_items(|item| item.is_stored && item.response.request.login.is_some());
        let check = |index: usize| {
            self.is_stored_for_anonymous(&self.items[index].response.receipts).boxed()
        };
        let results = self.for_each_item(items_with_login, check).await?;
        let login_only = results.iter().filter(|(_, is_public)| !is_public);
        let login_only: HashSet<_> =
            login_only.flat_map(|(index, _)| &self.items[*index].targets).collect();
        for (index, state) in self.targets.iter().enumerate() {
            if login_only.contains(&index) && !state.has_failed.load(Relaxed) {
                let is_model = matches!(state.target, WarmTarget::Model(_));
                let login = if is_model { "HF_TOKEN" } else { "login" };
                self.observer.warn(&format!(
                    "{} is stored for this {login} alone, so other clients get it only while the service answers",
                    state.target,
                ));
            }
        }
        Ok(())
    }

    async fn is_stored_for_anonymous(
        &self,
        receipts: &[ResponseSummary],
    ) -> Result<bool, WarmError> {
        for receipt in receipts {
            let request = ClientRequest { login: None, ..receipt.request.clone() };
            if self
                .requests
                .check_cached(&request)
                .await?
                .is_some_and(|report| report.stored.is_none())
            {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reports one error for each target that has a response missing from the cache.
    pub(super) fn report_missing(&self, is_for_keep: bool) {
        let missing_items = self.select_items(WarmItem::is_missing);
        if let Err(error) = self.check_capacity() {
            let targets = missing_items.iter().flat_map(|index| &self.items[*index].targets);
            return self.fail(&targets.copied().collect::<Vec<_>>(), &error, false);
        }
        let total_bytes = self.bytes_of(&self.select_items(|_| true));
        let mut missing_counts = vec![0; self.targets.len()];
        missing_items
            .iter()
            .flat_map(|index| &self.items[*index].targets)
            .for_each(|index| missing_counts[*index] += 1);
        for item in missing_items.iter().map(|index| &self.items[*index]) {
            let len = item.response.len.unwrap_or(0);
            let reason = self.capacity.explain_missing(
                item.not_stored_reason(),
                len,
                total_bytes,
                is_for_keep,
            );
            for index in &item.targets {
                let path = display_path(&item.response.request.path);
                let target = &self.targets[*index].target;
                let more_missing = missing_counts[*index] - 1;
                let more_missing =
                    (more_missing > 0).then(|| format!(", like {more_missing} more of {target}"));
                let reason = format!(
                    "was delivered but not stored{}: {reason}",
                    more_missing.unwrap_or_default()
                );
                self.fail(&[*index], &WarmError::Unusable { path, why: reason }, false);
            }
        }
    }
}
