//! Implements `warm --keep`, which fetches files and protects them from eviction.
//!
//! During the download, a renewable *lease* protects the files for a few minutes at a time. The lasting keeps are created only once every
//! file is stored. A failed run therefore never changes an earlier keep, and a killed run's lease expires by itself.
use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use straightway_mirrors::ArtifactName;
use straightway_mirrors::bundle::MAX_VERSION_FILES;
use tokio::time::{sleep, timeout};

use super::needed::dependency_owner;
use super::{WarmItem, WarmRun};
use crate::client::error::{WarmError, display_path};
use crate::client::target::WarmTarget;
use crate::keep::RENEWAL_INTERVAL;
use crate::keep::messages::{
    KeepList, KeepRequest, KeepSummary, LeaseRequest, MAX_REQUEST_BYTES, WantedFile, WantedKeep,
};
use crate::warm::keeper::{KeepDuration, Keeper};

/// How long the end of a run waits for the release of its lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of keeps listed in an error message.
const MAX_NAMES_IN_ERROR: usize = 5;

/// A lease that protects the files of one `warm --keep` run from eviction while they are being fetched.
pub(super) struct KeepLease<'a> {
    keeper: &'a dyn Keeper,
    /// The lease ID, or `None` until the node has granted the lease.
    id: Mutex<Option<u64>>,
}

impl WarmRun<'_> {
    /// Runs `warm --keep`: fetches all targets, and protects either all or none of them from eviction. [`KeepDuration::Release`] ends their
    /// protection instead. The future `stop` cancels the run, but only during the download phase.
    #[inline(never)]
    pub fn run_with_keep<'a>(
        &'a mut self,
        keeper: &'a dyn Keeper,
        keep_time: KeepDuration,
        stop: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<(), WarmError>> {
        Box::pin(async move {
            let keep_ms = match keep_time {
                KeepDuration::Release => return self.release(keeper).await,
                KeepDuration::Millis(ms) => Some(ms),
                KeepDuration::Forever => None,
            };
            self.prepare(Some(keeper)).await?;
            if self.select_items(|_| true).is_empty() {
                return Ok(());
            }
            let lease = KeepLease { keeper, id: Mutex::default() };
            let fetch_result = tokio::select! {
                biased;
                () = stop => Err(WarmError::Stopped),
                fetch_result = self.fetch_with_lease(&lease) => fetch_result,
            };
            // Ignore `stop` from here on. The node completes a request even if its client disconnects, so cancelling could not prevent the
            // keeps.
            let result = match fetch_result {
                Ok(()) => self.keep_all(&lease, keep_ms).await,
                failed => failed,
            };
            if let Some(id) = lease.id.into_inner().filter(|_| self.created_keeps.is_none()) {
                drop(timeout(RELEASE_TIMEOUT, keeper.end_lease(id)).await);
            }
            result
        })
    }

    /// Refuses a run that would fetch all its files and then fail to keep them.
    pub(super) fn check_keep_size(&self) -> Result<(), WarmError> {
        let count = self.select_items(|item| item.response.is_file).len();
        let request_bytes =
            || serde_json::to_vec(&self.lease_request()).map_or(0, |json| json.len());
        if count <= MAX_VERSION_FILES && request_bytes() <= MAX_REQUEST_BYTES {
            return Ok(());
        }
        Err(WarmError::NotKeepable(format!(
            "{count} files cannot be kept at once, because one command takes {MAX_VERSION_FILES} files and {} MiB of paths; name fewer artifacts, or choose files with --include",
            MAX_REQUEST_BYTES >> 20
        )))
    }

    async fn fetch_with_lease(&mut self, lease: &KeepLease<'_>) -> Result<(), WarmError> {
        // Take the lease before `fetch` checks the sizes. If space is short, the lease's error suggests a cache size that satisfies both
        // checks.
        self.renew(lease).await?;
        let request = self.lease_request();
        let renewal_loop = async {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                // If the renewal fails, try again with the full file list and ignore the result. The renewal after the download reports a
                // persistent failure.
                if lease.renew(LeaseRequest::default()).await.is_err() {
                    drop(lease.renew(request.clone()).await);
                }
            }
        };
        tokio::select! {
            result = self.fetch(Some(lease)) => result,
            never = renewal_loop => never,
        }
    }

    /// Renews the lease with the file sizes and digests known so far. Starts a new lease if the node has restarted.
    pub(super) async fn renew(&self, lease: &KeepLease<'_>) -> Result<(), WarmError> {
        lease.renew(self.lease_request()).await
    }

    /// Replaces the kept bytes of the files that their service has changed. That cannot be undone, so it is the last download of a keep.
    /// Without a `lease`, or after a failure, the kept bytes stay.
    pub(super) async fn replace_kept(
        &mut self,
        lease: Option<&KeepLease<'_>>,
    ) -> Result<(), WarmError> {
        let changed_items = self.select_items(WarmItem::differs_from_kept);
        if changed_items.is_empty() {
            return Ok(());
        }
        let is_complete = self.targets.iter().all(|state| !state.has_failed.load(Relaxed))
            && self.select_items(|item| item.is_missing() && !item.differs_from_kept()).is_empty();
        let lease = if is_complete { lease } else { None };
        let outcome = match lease {
            Some(_) => "so the kept bytes are replaced",
            None => "but the kept bytes stay until a warm with --keep succeeds",
        };
        for index in &changed_items {
            let item = &mut self.items[*index];
            let path = display_path(&item.response.request.path);
            self.observer.warn(&format!("{path} may have changed at its service, {outcome}"));
            item.response.request.replaces_kept = lease.is_some();
            item.is_stored = true;
        }
        let Some(lease) = lease else { return Ok(()) };
        self.fetch_items(changed_items).await?;
        self.renew(lease).await?;
        self.confirm_stored().await
    }

    fn lease_request(&self) -> LeaseRequest {
        let files =
            self.select_items(|_| true).into_iter().flat_map(|index| self.items[index].files());
        LeaseRequest { host: self.host(), lease: None, files: files.collect() }
    }

    async fn keep_all(
        &mut self,
        lease: &KeepLease<'_>,
        keep_ms: Option<u64>,
    ) -> Result<(), WarmError> {
        if !self.summary().is_success() {
            self.observer.warn("nothing new is kept, because not all is stored");
            return Ok(());
        }
        let keeps = self.targets.iter().map(|state| {
            let typed_name = keep_name(&state.target);
            WantedKeep {
                name: state
                    .resolved_name
                    .as_ref()
                    .map_or_else(|| typed_name.clone(), ToString::to_string),
                typed_name: Some(typed_name),
                keep_ms,
                forever: keep_ms.is_none(),
                files: Vec::new(),
                lock: lock_of(&state.target).map(str::to_owned),
            }
        });
        let mut keeps: Vec<_> = keeps.collect();
        for item in self.items.iter().filter(|item| !item.response.is_only_for_records) {
            item.targets.iter().for_each(|index| keeps[*index].files.extend(item.files()));
        }
        let keeps = if self.options.with_needed { self.with_owners(&keeps) } else { keeps };
        let request = KeepRequest { host: self.host(), keeps, lease: *lease.id.lock() };
        let KeepList { keeps: mut created_keeps, tags, warnings } =
            lease.keeper.make(request).await?;
        self.tags = tags;
        // Remove duplicates. Targets that resolve to the same version, such as a branch and its commit, share one keep and get identical
        // summaries.
        created_keeps.sort_by(|keep, other| keep.name.cmp(&other.name));
        created_keeps.dedup_by(|keep, other| keep.name == other.name);
        for warning in created_keeps.iter().filter_map(KeepSummary::warning).chain(warnings) {
            self.observer.warn(&warning);
        }
        self.created_keeps = Some(created_keeps);
        for item in &self.items {
            let is_plain_path = item.targets.iter().any(|index| {
                self.targets[*index].target.name().is_none()
                    && self.targets[*index].target.folder().is_none()
            });
            if is_plain_path
                && let Ok(Some(report)) = self.requests.check_cached(&item.response.request).await
                && report.stored.is_some_and(|stored| stored.needs_origin)
            {
                self.observer.warn(&format!(
                    "{} is not served while its origin fails, because that wants to see each request; set immutable = true in its route if that is safe",
                    display_path(&item.response.request.path)
                ));
            }
        }
        Ok(())
    }

    /// Lists the keeps (protections from eviction) to create. `keeps` must have one entry per target. In the result, each target that the
    /// user named is followed by its dependencies, with that target recorded as their owner.
    fn with_owners(&self, keeps: &[WantedKeep]) -> Vec<WantedKeep> {
        let mut owned_keeps = Vec::new();
        for (index, state) in self.targets.iter().enumerate().filter(|(_, state)| state.is_explicit)
        {
            owned_keeps.push(keeps[index].clone());
            for dependency in self.dependencies_of(index) {
                owned_keeps.push(WantedKeep {
                    typed_name: dependency_owner(&state.target),
                    ..keeps[dependency].clone()
                });
            }
        }
        owned_keeps
    }

    /// Releases the keeps of all targets. Does not contact any origin, so it also works for content that was deleted upstream.
    async fn release(&mut self, keeper: &dyn Keeper) -> Result<(), WarmError> {
        let mut released_keeps = Vec::<KeepSummary>::new();
        let mut unkept_targets = Vec::new();
        // One request releases all plain files of a lock and a kind. This tells whether it has found any.
        let mut had_holds = HashMap::new();
        for (index, state) in self.targets.iter().enumerate() {
            let name = keep_name(&state.target);
            let lock = lock_of(&state.target);
            let group = lock.zip(plain_kind_of(&state.target));
            let KeepList { keeps: mut ended_keeps, tags, .. } =
                if group.is_some_and(|group| had_holds.contains_key(&group)) {
                    KeepList::default()
                } else {
                    keeper.end(&name, lock).await?
                };
            let is_released = group
                .is_some_and(|group| *had_holds.entry(group).or_insert(!ended_keeps.is_empty()));
            self.tags.merge(tags);
            if let Some(path) = state.target.address_at(self.requests.0) {
                ended_keeps.extend(keeper.end(&path, None).await?.keeps);
            }
            if let Some(owner) =
                dependency_owner(&state.target).filter(|_| self.options.with_needed)
            {
                let needed = keeper.end(&owner, None).await?;
                ended_keeps.extend(needed.keeps);
                self.tags.merge(needed.tags);
            }
            let has_name =
                |keep: &KeepSummary| keep.name == name || keep.typed_names.contains(&name);
            if !is_released && ended_keeps.is_empty() && !released_keeps.iter().any(has_name) {
                unkept_targets.push(index);
            }
            released_keeps.extend(ended_keeps);
        }
        let remaining_keeps = keeper.all().await?.keeps;
        let released_names: HashSet<_> = released_keeps.iter().map(|keep| &keep.name).collect();
        let still_kept: Vec<_> =
            remaining_keeps.iter().filter(|keep| released_names.contains(&keep.name)).collect();
        let held_by_others: Vec<_> = still_kept.iter().filter(|keep| !keep.is_own).collect();
        if let Some(first) = held_by_others.first() {
            let suffix = if held_by_others.len() > 1 {
                format!(" and {} more stay", held_by_others.len() - 1)
            } else {
                " stays".to_owned()
            };
            self.observer.warn(&format!("{}{suffix} kept for another name, lock file or bundle; name the exact version to end all its holds", first.name));
        }
        for owner in self.targets.iter().filter_map(|state| dependency_owner(&state.target)) {
            for keep in remaining_keeps.iter().filter(|keep| keep.typed_names.contains(&owner)) {
                self.observer.warn(&format!(
                    "{} stays kept as {owner}; add --with-needed to release it",
                    keep.name
                ));
            }
        }
        for index in unkept_targets {
            self.fail(
                &[index],
                &not_kept_error(&self.targets[index].target, &remaining_keeps),
                true,
            );
        }
        self.still_kept = still_kept.iter().map(|keep| keep.name.clone()).collect();
        self.released_keeps = Some(released_keeps);
        Ok(())
    }
}

impl KeepLease<'_> {
    async fn renew(&self, request: LeaseRequest) -> Result<(), WarmError> {
        let lease = *self.id.lock();
        let response = self.keeper.lease(LeaseRequest { lease, ..request }).await?;
        *self.id.lock() = Some(response.lease);
        Ok(())
    }
}

impl WarmItem {
    /// Returns the paths to keep for this item: each request's original path and, if it was redirected, the final path. Only the final path
    /// has a size and digest.
    fn files(&self) -> Vec<WantedFile> {
        let response = &self.response;
        let mut files = Vec::new();
        for (index, request) in [&response.request].into_iter().chain(&response.alias).enumerate() {
            let final_request =
                response.receipts.get(index).map_or(request, |receipt| &receipt.request);
            if final_request.path != request.path {
                files.push(WantedFile { path: request.path.clone(), ..WantedFile::default() });
            }
            files.push(WantedFile {
                path: final_request.path.clone(),
                digest: response.digest.clone(),
                bytes: response.len,
                ..WantedFile::default()
            });
        }
        files
    }
}

fn lock_of(target: &WarmTarget) -> Option<&str> {
    match target {
        WarmTarget::Locked(package) => Some(package.lock.as_str()).filter(|lock| !lock.is_empty()),
        _ => None,
    }
}

fn plain_kind_of(target: &WarmTarget) -> Option<&'static str> {
    let kind = target.name()?.kind;
    kind.family().plain_files().map(|_| kind.about().name)
}

fn keep_name(target: &WarmTarget) -> String {
    match target {
        WarmTarget::Path(path) => path.clone(),
        artifact => artifact.to_string(),
    }
}

/// Builds the error for releasing a target that is not kept. For an artifact name, the message lists the repository's kept versions.
fn not_kept_error(target: &WarmTarget, keeps: &[KeepSummary]) -> WarmError {
    if let WarmTarget::Locked(package) = target
        && let Some(address) = &package.address
    {
        let reason = "has no keep to release for this list; give the whole list that has kept it";
        return WarmError::unusable(address, reason);
    }
    // For a package from a lock file, do not advise releasing the exact version, because that would also release it for other lock files.
    if lock_of(target).is_some() {
        let reason = "has no keep to release for this lock file; it was released or removed before, or another lock file has kept it";
        return WarmError::unusable(&target.to_string(), reason);
    }
    let is_related = |keep: &&KeepSummary| {
        let name_pair = target.name().zip(keep.name.parse::<ArtifactName>().ok());
        name_pair.is_some_and(|(name, kept_name)| {
            name.kind == kept_name.kind && name.selects(&kept_name.repository)
        })
    };
    let related_keeps = keeps.iter().filter(is_related).take(MAX_NAMES_IN_ERROR);
    let advice = match related_keeps.map(|keep| &*keep.name).collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => "the admin listener lists all keeps at /api/keeps".to_owned(),
        names => format!("name a version that has one: {names}"),
    };
    WarmError::unusable(&target.to_string(), format!("has no keep to release; {advice}"))
}
