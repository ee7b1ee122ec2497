//! [`WarmRun`]: lists the files of all targets, sees that they fit, fetches them, and checks that they are still there.
mod confirm;
mod download;
mod indexes;
mod item;
mod keeping;
mod needed;

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use http::Method;
use straightway_ledger::TagChanges;
use straightway_mirrors::lock::WheelGap;
use straightway_mirrors::{ArtifactName, Family};
use straightway_proxy::explain::CheckReport;

use self::item::WarmItem;
use self::keeping::KeepLease;
use super::bucket;
use super::keeper::Keeper;
use super::room::SiteCapacity;
use super::summary::WarmSummary;
use crate::client::error::WarmError;
use crate::client::indexes::IndexPlan;
use crate::client::listing::{TargetLister, WantedResponse, WarmOptions};
use crate::client::observer::WarmObserver;
use crate::client::requests::{CacheOutcome, ClientRequest, WarmClient};
use crate::client::retry::RetryState;
use crate::client::selection::FileSelection;
use crate::client::target::WarmTarget;
use crate::client::transport::Transport;
use crate::hub::needs::ModelDependency;
use crate::keep::messages::{ChoiceQuery, ChoiceRequest, KeepSummary, KeptChoice};
use crate::{hub, image, package};

/// Maximum number of download rounds. Later rounds refetch evicted files, which helps because the cache favours a file that returns soon
/// after its eviction.
const MAX_ROUNDS: usize = 4;

/// One run of the `warm` command. An error returned by a method aborts the run. The failure of a single target is only reported to the
/// observer.
pub struct WarmRun<'a> {
    requests: WarmClient<'a>,
    retries: RetryState<'a>,
    options: &'a WarmOptions,
    observer: &'a dyn WarmObserver,
    targets: Vec<TargetState>,
    indexes: IndexPlan,
    items: Vec<WarmItem>,
    capacity: SiteCapacity,
    created_keeps: Option<Vec<KeepSummary>>,
    released_keeps: Option<Vec<KeepSummary>>,
    still_kept: Vec<String>,
    tags: TagChanges,
}

struct TargetState {
    target: WarmTarget,
    /// The artifact name with the resolved commit, digest or version. Set once the target's files have been listed.
    resolved_name: Option<ArtifactName>,
    /// True if the user named this target, and false if it was added as a dependency of another target.
    is_explicit: bool,
    dependencies: Vec<ModelDependency>,
    kept_choices: Vec<KeptChoice>,
    has_failed: AtomicBool,
    /// Whether the target was abandoned after an error, so that no more requests are sent for it.
    is_abandoned: AtomicBool,
}

impl<'a> WarmRun<'a> {
    /// Creates a run for `targets`, ignoring duplicates. Sends no requests.
    pub fn new(
        node: &'a dyn Transport,
        targets: Vec<WarmTarget>,
        options: &'a WarmOptions,
        observer: &'a dyn WarmObserver,
    ) -> Self {
        let mut seen = HashSet::new();
        let targets = targets.into_iter().filter(|target| match target {
            WarmTarget::Path(path) => seen.insert(path.clone()),
            // Compare the whole entry, because two lock files may require different files or hashes for the same version.
            WarmTarget::Locked(package) => seen.insert(format!("{package:?}")),
            artifact => seen.insert(artifact.to_string()),
        });
        Self {
            requests: WarmClient(node),
            retries: RetryState::new(options.max_wait, observer),
            options,
            observer,
            targets: targets.map(TargetState::new).collect(),
            indexes: IndexPlan::default(),
            items: Vec::new(),
            capacity: SiteCapacity::default(),
            created_keeps: None,
            released_keeps: None,
            still_kept: Vec::new(),
            tags: TagChanges::default(),
        }
    }

    /// Fetches all targets into the cache without protecting them from eviction.
    #[inline(never)]
    pub fn run(&mut self) -> BoxFuture<'_, Result<(), WarmError>> {
        Box::pin(async move {
            self.prepare(None).await?;
            self.fetch(None).await
        })
    }

    /// Lists the files of all targets and determines their sizes. Only metadata, such as listings and manifests, is cached at this stage.
    async fn prepare(&mut self, keeper: Option<&dyn Keeper>) -> Result<(), WarmError> {
        let is_for_keep = keeper.is_some();
        self.list(keeper.filter(|_| !self.options.skips_carry_over)).await?;
        if is_for_keep {
            self.check_keep_size()?;
        }
        self.query_cache().await?;
        for item in &mut self.items {
            item.must_be_read = is_for_keep && !item.is_kept;
        }
        // A single file needs no `HEAD` request, because its `GET` reports the size early enough. `--keep` must check all sizes up front.
        if is_for_keep || self.items.iter().filter(|item| item.response.is_file).count() > 1 {
            self.fetch_sizes(|item| item.response.len.is_none()).await?;
        }
        Ok(())
    }

    /// Checks that the files fit into the cache. A single oversized file fails only its targets. Returns an error if the total size is too
    /// large.
    async fn check_sizes(&mut self) -> Result<(), WarmError> {
        for item in &self.items {
            let path = &item.response.request.path;
            let len = item.response.len.unwrap_or_default();
            if let Err(error) = self.capacity.check_file_fits(path, len, item.max_object) {
                self.fail(&item.targets, &error, true);
            }
        }
        if self.check_capacity().is_err() && self.capacity.kept_bytes() > 0 {
            // A file may already be kept under another URL. A `HEAD` request tells the node the file's digest, so that it can detect this.
            self.fetch_sizes(|item| item.response.digest.is_some() && !item.is_stored).await?;
            self.query_cache().await?;
        }
        self.check_capacity()
    }

    /// Fetches all files, and then refetches any that are missing from the cache, for as long as each round makes progress.
    async fn fetch(&mut self, lease: Option<&KeepLease<'_>>) -> Result<(), WarmError> {
        self.check_sizes().await?;
        let mut pending_items = self.select_items(|item| item.response.receipts.is_empty());
        let mut previous_remaining = (u64::MAX, usize::MAX);
        for _ in 0..MAX_ROUNDS {
            self.fetch_items(pending_items).await?;
            if let Some(lease) = lease {
                self.renew(lease).await?;
            }
            self.confirm_stored().await?;
            pending_items = self.select_items(|item| {
                item.is_missing() && item.may_be_stored() && !item.differs_from_kept()
            });
            let remaining = (self.bytes_of(&pending_items), pending_items.len());
            if pending_items.is_empty()
                || remaining >= previous_remaining
                || self.check_capacity().is_err()
            {
                break;
            }
            previous_remaining = remaining;
        }
        self.replace_kept(lease).await?;
        self.warn_of_logins().await?;
        self.report_missing(lease.is_some());
        self.warn_of_dependencies().await
    }

    /// Returns a summary of the run so far.
    pub fn summary(&self) -> WarmSummary {
        let mut summary = WarmSummary::default();
        let mut unstored_targets = HashSet::new();
        for item in self.items.iter().filter(|item| item.response.is_file) {
            let Some(receipt) = item.response.receipts.first() else { continue };
            match (item.is_stored, item.was_present) {
                (true, true) => summary.present.add(receipt.body_len),
                (true, false) => summary.fetched.add(receipt.body_len),
                (false, _) => {
                    summary.not_stored.add(receipt.body_len);
                    unstored_targets.extend(item.targets.iter().copied());
                }
            }
        }
        let has_failed = |index: &usize| self.targets[*index].has_failed.load(Relaxed);
        let failed_targets = (0..self.targets.len())
            .filter(|index| has_failed(index) && !unstored_targets.contains(index));
        summary.failed = failed_targets.count() as u64;
        summary.still_kept.extend(self.still_kept.iter().cloned());
        WarmSummary {
            kept: self.created_keeps.clone(),
            released: self.released_keeps.clone(),
            tags: self.tags.clone(),
            ..summary
        }
    }

    /// Builds the request that tells the node which models were warmed partially, with `--include` or `--exclude`. Returns `None` if there
    /// are no such models.
    pub fn choice_request(&self) -> Option<ChoiceRequest> {
        let models = self.targets.iter().filter(|state| {
            state.is_explicit
                && matches!(state.target, WarmTarget::Model(_))
                && !state.has_failed.load(Relaxed)
        });
        let names: Vec<_> =
            models.filter_map(|state| Some(state.resolved_name.as_ref()?.to_string())).collect();
        (!names.is_empty() && !self.options.selection.is_everything())
            .then(|| ChoiceRequest { host: self.host(), names })
    }

    fn host(&self) -> String {
        self.requests
            .0
            .url_of("/")
            .and_then(|url| Some(url.authority()?.to_string()))
            .unwrap_or_default()
    }

    /// Returns the true cause of the error that has ended the run. A keep misses a response for which the node has sent a substitute.
    pub fn cause_of(&self, error: WarmError) -> WarmError {
        if error.is_about_missing_file() {
            self.retries.take_hidden_failure().unwrap_or(error)
        } else {
            error
        }
    }

    /// Marks all targets as failed. Reports `error` once, unless every target had already failed.
    pub fn fail_all(&self, error: &WarmError) {
        self.fail(&(0..self.targets.len()).collect::<Vec<_>>(), error, true);
    }

    /// Lists the files of all targets, with those that `keeper` keeps for their branches and tags.
    async fn list(&mut self, keeper: Option<&dyn Keeper>) -> Result<(), WarmError> {
        self.settle_addresses().await?;
        let mut mirror_paths = HashMap::new();
        mirror_paths
            .extend(self.options.huggingface_path.clone().map(|path| ("huggingface", path)));
        for index in 0..self.targets.len() {
            let Some(name) = self.targets[index].target.name() else { continue };
            let kind = name.kind;
            if !mirror_paths.contains_key(kind.about().name) {
                mirror_paths.insert(kind.about().name, self.requests.mirror_path(kind).await?);
            }
            if let Some(keeper) = keeper.filter(|_| !kind.family().is_package()) {
                let path = mirror_paths[kind.about().name].clone();
                let query = ChoiceQuery { name: name.to_string(), host: self.host(), path };
                self.targets[index].kept_choices = keeper.choices(query).await?;
            }
        }
        self.plan_indexes(&mirror_paths).await?;
        self.list_targets(0..self.targets.len(), &mirror_paths).await?;
        if self.options.with_needed { self.list_dependencies(&mirror_paths).await } else { Ok(()) }
    }

    async fn list_targets(
        &mut self,
        targets: Range<usize>,
        mirror_paths: &HashMap<&'static str, String>,
    ) -> Result<(), WarmError> {
        let list_target =
            |target_index: usize| self.list_one(&self.targets[target_index], mirror_paths).boxed();
        let mut lists = self
            .for_each(targets.collect(), |target_index| vec![target_index], list_target)
            .await?;
        lists.sort_by_key(|(target_index, _)| *target_index);
        let mut index_by_key = HashMap::new();
        let mut gaps = Vec::new();
        for (target_index, (resolved_name, responses, wheel_gap)) in lists {
            gaps.extend(wheel_gap);
            self.targets[target_index].resolved_name = resolved_name;
            for response in responses {
                let key = (
                    response.request.clone(),
                    response.alias.clone(),
                    response.allowed_hashes.clone(),
                );
                let item_index = *index_by_key.entry(key).or_insert(self.items.len());
                if item_index == self.items.len() {
                    self.items.push(WarmItem::new(response));
                }
                if self.items[item_index].targets.last() != Some(&target_index) {
                    self.items[item_index].targets.push(target_index);
                }
            }
        }
        for warning in self.indexes.take_warnings().into_iter().chain(WheelGap::warnings(&gaps)) {
            self.observer.warn(&warning);
        }
        Ok(())
    }

    /// Finds the files of one target. Returns the target's name with its resolved version, the responses to cache, and the platforms for
    /// which a Python wheel is missing.
    async fn list_one(
        &self,
        TargetState { target, is_explicit, kept_choices, .. }: &TargetState,
        mirror_paths: &HashMap<&'static str, String>,
    ) -> Result<(Option<ArtifactName>, Vec<WantedResponse>, Option<WheelGap>), WarmError> {
        let requests = self.requests;
        let retries = &self.retries;
        let options = self.options;
        if let Some(folder) = target.folder() {
            if let Some(objects) =
                bucket::list(requests, retries, folder, &options.selection).await?
            {
                return Ok((None, objects, None));
            }
            let uses_selection = self.targets.iter().any(|state| state.target.has_file_choice());
            if !options.selection.is_everything() && !uses_selection {
                let reason =
                    "leads to no bucket, so --include and --exclude have nothing to choose from";
                return Err(WarmError::unusable(folder, reason));
            }
        }
        let (mut name, login) = match target {
            WarmTarget::Path(path) => {
                let file = WantedResponse::file(ClientRequest::get(path.clone(), None), None);
                return Ok((None, vec![file], None));
            }
            WarmTarget::Model(name) => (name.clone(), options.hub_login.as_ref()),
            WarmTarget::Image(name) => (name.clone(), options.registry_login.as_ref()),
            WarmTarget::Package(name) => (name.clone(), None),
            WarmTarget::Locked(package) => (package.name.clone(), None),
        };
        let locked_package =
            if let WarmTarget::Locked(package) = target { Some(&**package) } else { None };
        let mirror_path = mirror_paths.get(name.kind.about().name).map_or("/", String::as_str);
        let mut lister = TargetLister {
            requests,
            retries,
            options,
            indexes: &self.indexes,
            mirror_path,
            login,
            kept_choices,
            warnings: Vec::new(),
            wanted_responses: Vec::new(),
            optional_error: None,
            wheel_gap: None,
        };
        let all_files = FileSelection::default();
        let selection = if *is_explicit { &options.selection } else { &all_files };
        let Some(kind) = name.kind.record_kind() else {
            return Err(WarmError::unusable(&name.to_string(), "cannot be warmed by its name"));
        };
        match kind.family() {
            Family::Hub => {
                name.version = Some(hub::warm::list(&mut lister, &name, selection).await?);
            }
            Family::Image => name.version = Some(image::warm::list(&mut lister, &mut name).await?),
            Family::Package(_) => {
                name = package::warm::list(&mut lister, &name, locked_package).await?;
            }
        }
        for warning in &lister.warnings {
            self.observer.warn(&format!("{target} {warning}"));
        }
        if let Some(error) = lister.optional_error {
            self.observer
                .warn(&format!("{target} may lack signatures or other details, because {error}"));
        }
        Ok((Some(name), lister.wanted_responses, lister.wheel_gap))
    }

    /// Asks the node for its capacity, and which of the wanted responses it already has. The query also makes the node evict those
    /// responses later than other objects.
    async fn query_cache(&mut self) -> Result<(), WarmError> {
        let indices = self.select_items(|_| true);
        let first_index = indices.first().copied();
        let check = |index: usize| {
            self.requests
                .check_cached_with(&self.items[index].response.request, Some(index) == first_index)
                .boxed()
        };
        for (index, report) in self.for_each_item(indices, check).await? {
            let Some(report) = report else { continue };
            self.capacity.update(&report);
            let CheckReport { stored, max_object, is_kept, .. } = report;
            let item = &mut self.items[index];
            item.max_object = max_object;
            item.is_kept = is_kept;
            item.is_stored = stored.is_some();
            item.is_verified = stored.as_ref().is_some_and(|stored| stored.is_verified);
            let Some(stored) = stored else { continue };
            let response = &mut item.response;
            // A page may be stored compressed, and then takes less room than the text that was received.
            if response.len.is_none()
                || response.receipts.first().is_some_and(|receipt| receipt.matches(&stored))
            {
                response.len = stored.len.or(response.len);
            }
        }
        Ok(())
    }

    /// Sends `HEAD` requests to learn the sizes of the items that match `predicate`. Ignores failures, because a server may reject `HEAD`
    /// but allow `GET`. Stops at a used-up quota, which the downloads need more.
    async fn fetch_sizes(&mut self, predicate: fn(&WarmItem) -> bool) -> Result<(), WarmError> {
        let requests = self.requests;
        let is_over_quota = &AtomicBool::new(false);
        let head = |index: usize| {
            let get_request = self.items[index].response.request.clone();
            let request = ClientRequest { method: Method::HEAD, ..get_request };
            async move {
                if is_over_quota.load(Relaxed) {
                    return Ok(None);
                }
                let response = requests.open(&request).await.inspect_err(|error| {
                    is_over_quota.fetch_or(error.is_over_quota(), Relaxed);
                    tracing::debug!(%error, "the size of a file is unknown");
                });
                Ok(response.ok().and_then(|head| head.len()))
            }
            .boxed()
        };
        for (index, len) in self.for_each_item(self.select_items(predicate), head).await? {
            let response = &mut self.items[index].response;
            response.len = response.len.or(len);
        }
        Ok(())
    }

    async fn fetch_items(&mut self, indices: Vec<usize>) -> Result<(), WarmError> {
        let files = || {
            indices
                .iter()
                .map(|index| &self.items[*index].response)
                .filter(|response| response.is_file)
        };
        let total_bytes = files().try_fold(0_u64, |sum, file| sum.checked_add(file.len?));
        self.observer.begin(files().count(), total_bytes);
        let fetch = |index: usize| self.fetch_item(&self.items[index]).boxed();
        for (index, receipts) in self.for_each_item(indices, fetch).await? {
            let item = &mut self.items[index];
            let Some(first_receipt) = receipts.first() else { continue };
            item.was_present &= first_receipt.outcome == CacheOutcome::Present;
            item.response.len = Some(first_receipt.body_len);
            item.response.receipts = receipts;
        }
        Ok(())
    }

    fn check_capacity(&self) -> Result<(), WarmError> {
        let storable_items = self.select_items(WarmItem::may_be_stored);
        let kept_items = self.select_items(|item| item.is_kept);
        self.capacity.check_total_fits(self.bytes_of(&storable_items), self.bytes_of(&kept_items))
    }

    /// Sums the known sizes of the items at `indices`. Items with the same digest count once.
    fn bytes_of(&self, indices: &[usize]) -> u64 {
        let mut digests = HashSet::new();
        let responses = indices.iter().map(|index| &self.items[*index].response);
        let distinct = responses.filter(|response| {
            response.digest.as_ref().is_none_or(|digest| digests.insert(digest))
        });
        distinct.filter_map(|response| response.len).fold(0, u64::saturating_add)
    }

    /// Returns the indices of the items that match a predicate and are still needed by a target.
    fn select_items(&self, predicate: fn(&WarmItem) -> bool) -> Vec<usize> {
        let items = self.items.iter().enumerate();
        let matches =
            items.filter(|(_, item)| predicate(item) && self.is_any_active(&item.targets));
        matches.map(|(index, _)| index).collect()
    }

    fn is_any_active(&self, targets: &[usize]) -> bool {
        targets.iter().any(|index| !self.targets[*index].is_abandoned.load(Relaxed))
    }

    /// Marks `targets` as failed, and reports `error` unless all of them had already failed. With `should_abandon`, also stops further
    /// requests for them.
    fn fail(&self, targets: &[usize], error: &WarmError, should_abandon: bool) {
        let mut is_new_failure = false;
        for state in targets.iter().map(|index| &self.targets[*index]) {
            is_new_failure |= !state.has_failed.swap(true, Relaxed);
            state.is_abandoned.fetch_or(should_abandon, Relaxed);
        }
        if is_new_failure {
            self.observer.fail(error);
        }
    }

    async fn for_each_item<'w, T>(
        &self,
        indices: Vec<usize>,
        work: impl Fn(usize) -> BoxFuture<'w, Result<T, WarmError>>,
    ) -> Result<Vec<(usize, T)>, WarmError> {
        self.for_each(indices, |index| self.items[index].targets.clone(), work).await
    }

    /// Runs `work` for each index in `indices` with limited concurrency, and returns the successful results. An error fails the targets
    /// that `targets_of` returns for that index. No further work starts for a target that the service has rejected.
    async fn for_each<'w, T>(
        &self,
        indices: Vec<usize>,
        targets_of: impl Fn(usize) -> Vec<usize>,
        work: impl Fn(usize) -> BoxFuture<'w, Result<T, WarmError>>,
    ) -> Result<Vec<(usize, T)>, WarmError> {
        let mut queue = indices.into_iter();
        let mut in_flight = FuturesUnordered::new();
        let mut results = Vec::new();
        loop {
            while in_flight.len() < self.options.jobs.max(1)
                && let Some(index) = queue.find(|index| self.is_any_active(&targets_of(*index)))
            {
                in_flight.push(futures_util::future::join(std::future::ready(index), work(index)));
            }
            match in_flight.next().await {
                None => return Ok(results),
                Some((index, Ok(result))) => results.push((index, result)),
                Some((_, Err(error))) if error.is_fatal() => return Err(error),
                Some((index, Err(error))) => {
                    self.fail(&targets_of(index), &error, error.is_client_error());
                }
            }
        }
    }
}

impl TargetState {
    fn new(target: WarmTarget) -> Self {
        Self {
            target,
            resolved_name: None,
            is_explicit: true,
            dependencies: Vec::new(),
            kept_choices: Vec::new(),
            has_failed: AtomicBool::new(false),
            is_abandoned: AtomicBool::new(false),
        }
    }
}
