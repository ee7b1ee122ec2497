//! Sends a command's queries to the cache of each member. A standalone node queries only itself.
//!
//! Unreachable members are skipped, because they are not responsible for any keys.

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use straightway_cache::{CacheError, Keep, KeepStem};
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::StemSummary;
use tokio::time::{sleep, timeout};

use super::messages::KeepLoss;
use crate::cluster::{KeeperChoice, LedgerSyncState, MemberAnswer, MemberCall, try_call};
use crate::error::KeepError;
use crate::ledger::SiteLedger;
use crate::proxy_slot::ProxySlot;
use crate::storage::KeepStorage;
use crate::units::human_bytes;

/// Timeout for waiting until pending response writes have finished. Also the timeout for pinging a member.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a command waits for a member to either respond or be marked unreachable.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause between pings to a member that has not responded and is not yet marked unreachable.
const PING_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Maximum total size of the keys in one request to a member, which is limited to 64 KiB. Also the page size for listing tagged keys.
const MAX_KEY_BYTES_PER_CALL: usize = 24 << 10;
/// Maximum number of stems (key prefixes) in one request to a member.
const MAX_STEMS_PER_CALL: usize = 100;
/// Concurrency limit for looking up stored responses. Lookups run concurrently because each may wait for the disk.
pub(super) const MAX_CONCURRENT_READS: usize = 16;
/// The name and key prefix of a dummy keep (a space reservation). It is submitted to the cache only to test whether there is room.
const PROBE_KEEP_NAME: &str = "\u{1}room";

/// Gives commands access to the caches of this node and of the other members.
#[derive(Debug)]
pub(crate) struct MemberCaches {
    pub(super) ledger: Arc<SiteLedger>,
    pub(super) storage: KeepStorage,
    pub(super) proxy: ProxySlot,
    /// For each import running on this node, the stem (key prefix) of the body that it is currently storing.
    pub(super) imported_stems: Mutex<Vec<Weak<str>>>,
}

impl MemberCaches {
    /// The ID of this member, or 0 for a single node.
    pub(crate) fn local_id(&self) -> u64 {
        self.ledger.member_id().unwrap_or_default()
    }

    /// Returns the IDs of all reachable members, including this node.
    pub(super) fn reachable_members(&self) -> Vec<u64> {
        let Some(cluster) = self.ledger.cluster() else { return vec![self.local_id()] };
        cluster.members().into_iter().filter(|member| cluster.answers(*member)).collect()
    }

    /// Whether hashing assigns `stem`, a file's key or a background task's name, to this member. The assigned member monitors and repairs
    /// the file, or runs the task. Always `true` on a standalone node.
    pub(super) fn owns(&self, stem: &str) -> bool {
        self.ledger
            .cluster()
            .is_none_or(|cluster| cluster.keeper(stem, KeeperChoice::VotersFirst).is_none())
    }

    /// Whether this node should run the background task `task_name` now: the task is assigned to this node, and the node's ledger is up to
    /// date.
    pub(crate) fn should_run_task(&self, task_name: &str) -> bool {
        self.owns(task_name)
            && self.ledger.sync_state() == LedgerSyncState::Current
            && self.ledger.cluster().is_none_or(|cluster| {
                cluster.may_serve() && self.ledger.responses.missed_purge_count().is_none()
            })
    }

    /// Registers a running import under the key prefix `stem`, so that no member frees its slices as orphans. The registration lasts until
    /// the returned value is dropped.
    #[must_use]
    pub(crate) fn register_import(&self, stem: &str) -> Arc<str> {
        let stem = Arc::from(stem);
        let mut imported_stems = self.imported_stems.lock();
        imported_stems.retain(|stem| stem.strong_count() > 0);
        imported_stems.push(Arc::downgrade(&stem));
        stem
    }

    /// Whether an import running on this node is writing a body under the key prefix `stem`, to any member.
    pub(super) fn is_importing(&self, stem: &str) -> bool {
        self.imported_stems.lock().iter().filter_map(Weak::upgrade).any(|other| *other == *stem)
    }

    /// Waits until all members have finished storing the responses that clients have received. A single slow download makes this wait for
    /// the full [`SETTLE_TIMEOUT`], so call it only once per request.
    pub(crate) async fn wait_for_writes(&self) {
        tokio::join!(self.wait_for_local_writes(), self.call_other_members(|| MemberCall::Stores));
    }

    pub(super) async fn wait_for_local_writes(&self) {
        if let Some(proxy) = self.proxy.get() {
            drop(timeout(SETTLE_TIMEOUT, proxy.wait_for_pending_writes()).await);
        }
    }

    /// Waits until each other member has either responded or been marked unreachable, so that a command does not rely on a member that has
    /// just failed.
    pub(crate) async fn detect_unreachable(&self) {
        let Some(cluster) = self.ledger.cluster().map(Arc::as_ref) else { return };
        let probe_member = |member| async move {
            let ping =
                || cluster.call(member, MemberCall::Content { stems: Vec::new() }, SETTLE_TIMEOUT);
            while cluster.answers(member) && ping().await.is_err() {
                sleep(PING_RETRY_DELAY).await;
            }
        };
        drop(
            timeout(ABSENCE_TIMEOUT, join_all(self.other_members().into_iter().map(probe_member)))
                .await,
        );
    }

    /// Returns a summary of the stored responses under each stem (key prefix), merged over all members. For a body spread over several
    /// members, the summary does not show which slices exist.
    pub(super) async fn contents(&self, stems: &[String]) -> Vec<StemSummary> {
        let mut all_contents = Vec::new();
        for stems in split_into_batches(stems) {
            let call = || MemberCall::Content { stems: stems.to_vec() };
            let (mut merged_contents, responses) =
                tokio::join!(self.local_contents(stems), self.call_other_members(call));
            for response in responses {
                let MemberAnswer::Content(contents) = response else { continue };
                for (summary, content) in merged_contents.iter_mut().zip(contents) {
                    *summary = std::mem::take(summary).merged(content);
                }
            }
            all_contents.extend(merged_contents);
        }
        all_contents
    }

    pub(super) async fn local_contents(&self, stems: &[String]) -> Vec<StemSummary> {
        let responses = &self.storage.responses;
        let mut contents = Vec::new();
        for stems in stems.chunks(MAX_CONCURRENT_READS) {
            let results = join_all(stems.iter().map(|stem| responses.summarize_stem(stem))).await;
            contents.extend(
                results
                    .into_iter()
                    .map(|content| content.unwrap_or_else(|_| StemSummary::unknown())),
            );
        }
        contents
    }

    /// Asks the other members which kept files they have found to be lost.
    pub(super) async fn losses_of_others(&self) -> Vec<KeepLoss> {
        let responses = self.call_other_members(|| MemberCall::Losses).await.into_iter();
        let losses = responses.filter_map(|response| match response {
            MemberAnswer::Losses(losses) => Some(losses),
            _ => None,
        });
        losses.flatten().collect()
    }

    /// Collects the kept keys that carry the purge tag `tag` from all reachable members.
    pub(crate) async fn tagged_keys(&self, tag: &str) -> Vec<String> {
        let keys_of_member = |member| async move {
            let mut all_keys = Vec::new();
            let mut next_cursor = Some(0);
            while let Some(cursor) = next_cursor
                && let Some(MemberAnswer::Tagged { keys, cursor }) =
                    self.tagged_keys_at(member, tag, cursor).await
            {
                all_keys.extend(keys);
                next_cursor = cursor;
            }
            all_keys
        };
        let members = self.other_members().into_iter().map(Some).chain([None]);
        join_all(members.map(keys_of_member)).await.concat()
    }

    /// Requests one page of the kept keys that carry the purge tag `tag` from `member`, or from this node if `member` is `None`.
    async fn tagged_keys_at(
        &self,
        member: Option<u64>,
        tag: &str,
        cursor: u64,
    ) -> Option<MemberAnswer> {
        if let Some((cluster, member)) = self.ledger.cluster().map(Arc::as_ref).zip(member) {
            return try_call(cluster, member, MemberCall::Tagged { tag: tag.to_owned(), cursor })
                .await;
        }
        let warn = |error: &KeepError| {
            tracing::warn!(%error, "the kept files with a tag cannot be listed; check the disk, and repeat the purge");
        };
        self.local_tagged_keys(tag, cursor).await.inspect_err(warn).ok()
    }

    /// Lists one page of this node's kept keys that carry the purge tag `tag`, starting at `cursor`.
    pub(super) async fn local_tagged_keys(
        &self,
        tag: &str,
        cursor: u64,
    ) -> Result<MemberAnswer, KeepError> {
        let storage = &self.storage;
        let mut walk = storage.disks.walk_tag(tag, cursor).await;
        let mut keys = Vec::new();
        let mut key_bytes = 0;
        while let Some(meta) = walk.next().await.transpose()? {
            if meta.tags.iter().any(|other| other == tag) && storage.responses.is_kept(&meta.key) {
                key_bytes += meta.key.len();
                keys.push(meta.key);
            }
            if key_bytes > MAX_KEY_BYTES_PER_CALL {
                return Ok(MemberAnswer::Tagged { keys, cursor: Some(walk.cursor()) });
            }
            tokio::task::consume_budget().await;
        }
        Ok(MemberAnswer::Tagged { keys, cursor: None })
    }

    /// Returns an error message for the operator if `error` means that the cache has no room to protect more files from eviction, and
    /// `None` otherwise.
    pub(super) fn no_space_message(&self, error: &CacheError) -> Option<String> {
        let member = self.ledger.cluster().and_then(|cluster| cluster.member(cluster.id()));
        let cache =
            member.map_or("the cache".to_owned(), |member| format!("the cache of {}", member.name));
        match error {
            CacheError::KeepTooLarge { needed, allowed, size } => {
                // Add a margin to the suggested size, because the cache file's overhead grows with its size.
                let size = size.saturating_add(size / 16);
                let (unit, bits) = if size > 4 << 30 { ("GiB", 30) } else { ("MiB", 20) };
                Some(format!(
                    "{cache} would keep {}, but may keep only {}, which is three quarters of it; release other keeps, or restart the node without --format and with --size {}{unit}",
                    human_bytes(*needed),
                    human_bytes(*allowed),
                    size.div_ceil(1 << bits),
                ))
            }
            CacheError::KeepOverLimit { .. } => Some(format!("{cache} cannot keep this: {error}")),
            _ => None,
        }
    }

    /// Converts a cache capacity error into [`KeepError::NoSpace`] with advice from [`Self::no_space_message`]. Returns other errors
    /// unchanged.
    pub(super) fn explain_no_space(&self, error: KeepError) -> KeepError {
        let KeepError::Cache(cause) = &error else { return error };
        self.no_space_message(cause).map_or(error, KeepError::NoSpace)
    }

    /// Checks that this node has room for `bytes` of ledger metadata from an import without `--keep`, and returns an error message if not.
    /// For this metadata, the limit on eviction-protected bytes is one eighth higher, so that a site at its limit can still import.
    pub(super) async fn records_capacity_error(&self, bytes: u64) -> Option<String> {
        let disks = &self.storage.disks;
        if disks.kept_bytes().saturating_add(bytes) <= disks.keep_limit() + disks.keep_limit() / 8 {
            return None;
        }
        Some(format!("the records of the bundle do not fit: {}", self.capacity_error(bytes).await?))
    }

    /// Checks whether this node has room to protect `bytes` more bytes from eviction. Returns `None` if it has, and an error message
    /// otherwise.
    pub(super) async fn capacity_error(&self, bytes: u64) -> Option<String> {
        let storage = &self.storage;
        if bytes == 0
            || storage.disks.kept_bytes().saturating_add(bytes) <= storage.disks.keep_limit()
        {
            return None;
        }
        // Submit a dummy reservation. Only the cache can compute a sufficient cache size, and it reports that size when it rejects the
        // reservation.
        let stems = vec![KeepStem { stem: PROBE_KEEP_NAME.to_owned(), bytes }];
        let probe = Keep {
            name: PROBE_KEEP_NAME.to_owned(),
            until_ms: now_ms() + 1000,
            stems,
            note: Bytes::new(),
        };
        self.no_space_message(&storage.keep(probe).await.err()?)
    }

    fn other_members(&self) -> Vec<u64> {
        let Some(cluster) = self.ledger.cluster() else { return Vec::new() };
        cluster.members().into_iter().filter(|member| *member != cluster.id()).collect()
    }

    /// Sends a request to all other members, and returns the successful responses.
    async fn call_other_members(&self, call: impl Fn() -> MemberCall) -> Vec<MemberAnswer> {
        let Some(cluster) = self.ledger.cluster().map(Arc::as_ref) else { return Vec::new() };
        let calls: Vec<_> = self
            .other_members()
            .into_iter()
            .map(|member| try_call(cluster, member, call()))
            .collect();
        join_all(calls).await.into_iter().flatten().collect()
    }
}

/// Splits `keys` into chunks that each fit into one request to a member.
pub(super) fn split_into_batches(keys: &[String]) -> Vec<&[String]> {
    let max_key_len = keys.iter().map(String::len).max().unwrap_or_default();
    keys.chunks((MAX_KEY_BYTES_PER_CALL / max_key_len.max(1)).clamp(1, MAX_STEMS_PER_CALL))
        .collect()
}
