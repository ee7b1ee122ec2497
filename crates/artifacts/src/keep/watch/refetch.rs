//! Fetches the lost files of one item from their origins, one at a time.
use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use straightway_ledger::File;
use straightway_mirrors::record::RecordKind;
use straightway_proxy::keep::RefetchError;
use straightway_proxy::redacted;

use super::census::ItemDamage;
use crate::keep::files::StoredFiles;
use crate::keep::members::{MemberCaches, split_into_batches};
use crate::keep::replicas::Replicator;
use crate::keep::stored::{StoredStem, locate_file, stored_stems};
use crate::ledger::SiteLedger;
use crate::proxy_slot::ProxySlot;

/// Maximum number of failed requests in one attempt to refetch an item. The remaining files are left for the next attempt.
const MAX_FAILURES: usize = 64;
/// A refetch can download the files successfully and still leave them missing from the cache. A warning is logged after this many such
/// attempts in a row.
const MAX_SILENT_ATTEMPTS: u32 = 4;

/// The retry state for refetching the lost files of one eviction-protected artifact version or set of paths.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RefetchAttempts {
    pub(super) count: u32,
    /// Whether the last attempt has failed.
    pub(super) has_failed: bool,
    pub(super) has_warned: bool,
}

/// The result of one attempt to refetch lost files.
enum RefetchOutcome {
    /// No file needed refetching. A branch or tag that has moved at the origin does not count as a loss.
    NotNeeded,
    Fetched,
    /// The remaining files wait for a mirror's quota.
    Postponed,
    /// At least one file could not be refetched. Contains the error message of one failure.
    Failed(String),
}

/// The reason for a refetch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RefetchCause {
    /// A command waits for all files.
    Command,
    /// The background loop fetches only the files that this member owns, and leaves a share of each quota to clients.
    Background,
}

/// Restores lost kept files, for the background loop and for commands.
#[derive(Debug)]
pub(crate) struct Refetcher {
    pub(in crate::keep) ledger: Arc<SiteLedger>,
    pub(in crate::keep) proxy: ProxySlot,
    pub(in crate::keep) members: Arc<MemberCaches>,
    pub(in crate::keep) files: Arc<StoredFiles>,
    pub(in crate::keep) replicator: Option<Arc<Replicator>>,
}

impl Refetcher {
    /// Repairs kept files: refetches from the origin the files that no member has, and then restores missing replicas. `files_by_keep` maps
    /// each keep's name to its files. Cancel-safe.
    pub(crate) async fn repair(&self, files_by_keep: &BTreeMap<String, Vec<File>>) {
        self.members.detect_unreachable().await;
        let stems = files_by_keep.values().flatten().flat_map(stored_stems).collect();
        self.refetch(stems, RefetchCause::Command).await;
        self.members.wait_for_writes().await;
        let Some(replicator) = &self.replicator else { return };
        let names: Vec<_> = files_by_keep.keys().cloned().collect();
        for names in split_into_batches(&names) {
            replicator.run_rounds(Some(names), None).await;
        }
    }

    /// Makes one attempt to refetch an item's lost files, and logs the result. Returns the updated retry state.
    pub(super) async fn attempt(
        &self,
        damage: &ItemDamage,
        previous_attempts: RefetchAttempts,
    ) -> RefetchAttempts {
        let name = &*damage.name;
        let attempts = RefetchAttempts {
            count: previous_attempts.count + 1,
            has_failed: false,
            ..previous_attempts
        };
        let reason = match self
            .refetch(damage.lost_stems().collect(), RefetchCause::Background)
            .await
        {
            RefetchOutcome::Failed(reason) => reason,
            RefetchOutcome::Fetched if attempts.count >= MAX_SILENT_ATTEMPTS => {
                "they are not stored".to_owned()
            }
            RefetchOutcome::Fetched => {
                tracing::info!(name, "lost files of a keep were fetched again");
                return attempts;
            }
            RefetchOutcome::NotNeeded => return attempts,
            RefetchOutcome::Postponed => {
                if previous_attempts.count == 0 {
                    tracing::info!(name, "lost files of a keep wait for the quota of their origin");
                }
                // Back off a little, but leave a silent attempt for the download after the wait.
                let count =
                    attempts.count.min(MAX_SILENT_ATTEMPTS - 2).max(previous_attempts.count);
                return RefetchAttempts { count, ..previous_attempts };
            }
        };
        if damage.is_complete {
            return attempts;
        }
        if !previous_attempts.has_warned {
            tracing::warn!(
                name,
                reason,
                "kept files are lost, and the node could not fetch them again without a login; it goes on trying. Bring their disk or member back, import them, or run: straightway warm {}",
                RecordKind::warm_argument(name),
            );
        }
        RefetchAttempts { has_failed: true, has_warned: true, ..attempts }
    }

    /// Downloads the lost files in `stems` from their origins again. Skips a file if some member still has it.
    async fn refetch(&self, mut stems: Vec<StoredStem<'_>>, cause: RefetchCause) -> RefetchOutcome {
        let mut outcome = RefetchOutcome::NotNeeded;
        let Some(proxy) = self.proxy.get().filter(|_| !self.ledger.is_behind()) else {
            return outcome;
        };
        // Check that the files are still protected and still lost. Since the scan, a purge may have removed them, or a member with a copy
        // may have returned.
        stems.retain(|stored_stem| self.ledger.read().claim(stored_stem.stem).is_some());
        let lost_stems = self.files.lost_everywhere(stems).await;
        let routes = self.proxy.routes();
        let mut paths: Vec<_> = lost_stems
            .iter()
            .filter_map(|stored_stem| Some((locate_file(&routes, stored_stem.file)?, stored_stem)))
            .collect();
        paths.sort_by_key(|(path, _)| path.is_by_branch_or_tag());
        if paths.len() < lost_stems.len() {
            outcome = RefetchOutcome::Failed("no route leads to their origin any more".to_owned());
        }
        if paths.extract_if(.., |(path, _)| path.is_offline()).count() > 0 {
            outcome = RefetchOutcome::Failed("the node is offline".to_owned());
        }
        let is_background = cause == RefetchCause::Background;
        let mut failure_count = 0;
        for (path, stored_stem) in paths {
            if failure_count == MAX_FAILURES
                || is_background && !self.members.owns(stored_stem.stem)
                || !self.is_missing_locally(stored_stem).await
            {
                continue;
            }
            let is_pointer = !stored_stem.is_blob && path.is_by_branch_or_tag();
            let blob = stored_stem.is_blob.then_some(&**stored_stem.stem);
            tracing::debug!(key = &*redacted(stored_stem.stem), "fetching a kept file again");
            let may_wait = is_background && path.route().settings.mirror.is_some();
            let path = if may_wait { path.in_background() } else { path };
            let failure = path.refetch(proxy, stored_stem.part_to_refetch(), blob).await.err();
            if may_wait
                && matches!(failure, Some(RefetchError::Status(StatusCode::TOO_MANY_REQUESTS)))
            {
                return match outcome {
                    RefetchOutcome::Failed(_) => outcome,
                    _ => RefetchOutcome::Postponed,
                };
            }
            failure_count += usize::from(failure.is_some());
            let is_not_found =
                |error: &_| matches!(error, RefetchError::Status(StatusCode::NOT_FOUND));
            let counts_as_loss = !is_pointer || !failure.as_ref().is_none_or(is_not_found);
            if counts_as_loss && !matches!(outcome, RefetchOutcome::Failed(_)) {
                outcome = failure.map_or(RefetchOutcome::Fetched, |error| {
                    RefetchOutcome::Failed(error.to_string())
                });
            }
        }
        outcome
    }

    async fn is_missing_locally(&self, stored_stem: &StoredStem<'_>) -> bool {
        let responses = &self.ledger.responses;
        responses.is_kept_anywhere(stored_stem.stem)
            && responses
                .summarize_stem(stored_stem.stem)
                .await
                .is_ok_and(|content| !stored_stem.is_stored_in(&content))
    }
}
