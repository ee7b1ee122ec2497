//! [`Warming`]: lists the files of all targets, sees that they fit, fetches them, and checks that they are still there.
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
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::RecordKind;
use straightway_proxy::explain::CheckReport;

use self::item::WarmItem;
use self::keeping::KeepLease;
use super::error::{WarmError, shown};
use super::listing::{TargetLister, WantedResponse, WarmOptions};
use super::locked::HashCheck;
use super::requests::{CacheOutcome, ClientRequest, NodeRequests, ResponseReceipt};
use super::retry::RetryState;
use super::room::CacheRooms;
use super::selection::FileSelection;
use super::summary::WarmSummary;
use super::target::WarmTarget;
use super::transport::Transport;
use super::{bucket, docker, huggingface, npm, pypi};
use crate::keep::messages::{ChoiceRequest, KeepSummary};
use crate::lock::WheelGap;
use crate::needs::ModelDependency;

/// Maximum number of download rounds. Later rounds refetch evicted files, which helps because the cache favours a file that returns soon
/// after its eviction.
const MAX_ROUNDS: usize = 4;

/// Receives the progress, failures and warnings of a [`Warming`].
pub trait WarmObserver: Sync {
    /// Called before each round of downloads. The first round fetches all files, and later rounds refetch evicted files. `bytes` is the
    /// round's total size, if known.
    fn begin(&self, files: usize, bytes: Option<u64>);

    /// Called with the number of bytes received since the previous call.
    fn advance(&self, bytes: u64);

    /// Called when one or more targets fail. Not called if all of them had already failed.
    fn fail(&self, error: &WarmError);

    /// Reports a warning to the user.
    fn warn(&self, text: &str);
}

/// One run of the `warm` command. An error returned by a method aborts the run. The failure of a single target is only reported to the
/// observer.
pub struct Warming<'a> {
    requests: NodeRequests<'a>,
    retries: RetryState,
    options: &'a WarmOptions,
    observer: &'a dyn WarmObserver,
    targets: Vec<TargetState>,
    items: Vec<WarmItem>,
    rooms: CacheRooms,
    kept: Option<Vec<KeepSummary>>,
    released: Option<Vec<KeepSummary>>,
    still_kept: Vec<String>,
}

struct TargetState {
    target: WarmTarget,
    /// The artifact name with the resolved commit, digest or version. Set once the target's files have been listed.
    version: Option<ArtifactName>,
    /// True if the user named this target, and false if it was added as a dependency of another target.
    is_named: bool,
    needs: Vec<ModelDependency>,
    has_failed: AtomicBool,
    /// Whether the target was abandoned after an error, so that no more requests are sent for it.
    is_given_up: AtomicBool,
}

impl<'a> Warming<'a> {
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
            named => seen.insert(named.to_string()),
        });
        Self {
            requests: NodeRequests(node),
            retries: RetryState::default(),
            options,
            observer,
            targets: targets.map(TargetState::new).collect(),
            items: Vec::new(),
            rooms: CacheRooms::default(),
            kept: None,
            released: None,
            still_kept: Vec::new(),
        }
    }

    /// Fetches all targets into the cache without protecting them from eviction.
    #[inline(never)]
    pub fn run(&mut self) -> BoxFuture<'_, Result<(), WarmError>> {
        Box::pin(async move {
            self.prepare(false).await?;
            self.fetch(None).await
        })
    }

    /// Lists the files of all targets and determines their sizes. Only metadata, such as listings and manifests, is cached at this stage.
    async fn prepare(&mut self, is_for_keep: bool) -> Result<(), WarmError> {
        self.list().await?;
        self.query_cache().await?;
        // A single file needs no `HEAD` request, because its `GET` reports the size early enough. `--keep` must check all sizes up front.
        if is_for_keep || self.items.iter().filter(|item| item.wanted.is_file).count() > 1 {
            self.fetch_sizes(|item| item.wanted.len.is_none()).await?;
        }
        Ok(())
    }

    /// Checks that the files fit into the cache. A single oversized file fails only its targets. Returns an error if the total size is too
    /// large.
    async fn check_sizes(&mut self) -> Result<(), WarmError> {
        for item in &self.items {
            let path = &item.wanted.request.path;
            let len = item.wanted.len.unwrap_or_default();
            if let Err(error) = self.rooms.check_file_fits(path, len, item.max_object) {
                self.fail(&item.targets, &error, true);
            }
        }
        if self.check_room().is_err() && self.rooms.kept_bytes() > 0 {
            // A file may already be kept under another URL. A `HEAD` request tells the node the file's digest, so that it can detect this.
            self.fetch_sizes(|item| item.wanted.digest.is_some() && !item.is_stored).await?;
            self.query_cache().await?;
        }
        self.check_room()
    }

    /// Fetches all files, and then refetches any that are missing from the cache, for as long as each round makes progress.
    async fn fetch(&mut self, lease: Option<&KeepLease<'_>>) -> Result<(), WarmError> {
        self.check_sizes().await?;
        let mut pending = self.select_items(|item| item.wanted.receipts.is_empty());
        let mut before = (u64::MAX, usize::MAX);
        for _ in 0..MAX_ROUNDS {
            self.fetch_items(pending).await?;
            if let Some(lease) = lease {
                self.renew(lease).await?;
            }
            self.confirm_stored().await?;
            pending = self.select_items(|item| item.is_missing() && item.may_be_stored());
            let left = (self.bytes_of(&pending), pending.len());
            if pending.is_empty() || left >= before || self.check_room().is_err() {
                break;
            }
            before = left;
        }
        self.warn_of_logins().await?;
        self.report_missing(lease.is_some());
        self.warn_of_dependencies().await
    }

    /// Returns a summary of the run so far.
    pub fn summary(&self) -> WarmSummary {
        let mut summary = WarmSummary::default();
        let mut counted = HashSet::new();
        for item in self.items.iter().filter(|item| item.wanted.is_file) {
            let Some(receipt) = item.wanted.receipts.first() else { continue };
            match (item.is_stored, item.was_present) {
                (true, true) => summary.present.add(receipt.bytes),
                (true, false) => summary.fetched.add(receipt.bytes),
                (false, _) => {
                    summary.not_stored.add(receipt.bytes);
                    counted.extend(item.targets.iter().copied());
                }
            }
        }
        let has_failed = |at: &usize| self.targets[*at].has_failed.load(Relaxed);
        let failed = (0..self.targets.len()).filter(|at| has_failed(at) && !counted.contains(at));
        summary.failed = failed.count() as u64;
        summary.still_kept.extend(self.still_kept.iter().cloned());
        WarmSummary { kept: self.kept.clone(), released: self.released.clone(), ..summary }
    }

    /// Builds the request that tells the node which models were warmed partially, with `--include` or `--exclude`. Returns `None` if there
    /// are no such models.
    pub fn choice(&self) -> Option<ChoiceRequest> {
        let models = self.targets.iter().filter(|state| {
            state.is_named
                && matches!(state.target, WarmTarget::Model(_))
                && !state.has_failed.load(Relaxed)
        });
        let names: Vec<_> =
            models.filter_map(|state| Some(state.version.as_ref()?.to_string())).collect();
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

    /// Marks all targets as failed. Reports `error` once, unless every target had already failed.
    pub fn fail_all(&self, error: &WarmError) {
        self.fail(&(0..self.targets.len()).collect::<Vec<_>>(), error, true);
    }

    async fn list(&mut self) -> Result<(), WarmError> {
        let mut mirrors = HashMap::new();
        mirrors.extend(self.options.huggingface_path.clone().map(|path| ("huggingface", path)));
        for at in 0..self.targets.len() {
            if let Some(kind) = self.targets[at].target.name().map(|name| name.kind)
                && !mirrors.contains_key(kind.about().name)
            {
                mirrors.insert(kind.about().name, self.requests.mirror_path(kind).await?);
            }
        }
        self.list_targets(0..self.targets.len(), &mirrors).await?;
        if self.options.with_needed { self.list_dependencies(&mirrors).await } else { Ok(()) }
    }

    async fn list_targets(
        &mut self,
        targets: Range<usize>,
        mirrors: &HashMap<&'static str, String>,
    ) -> Result<(), WarmError> {
        let list = |at: usize| self.list_one(&self.targets[at], mirrors).boxed();
        let mut lists = self.for_each(targets.collect(), |at| vec![at], list).await?;
        lists.sort_by_key(|(at, _)| *at);
        let mut known = HashMap::new();
        let mut gaps = Vec::new();
        for (at, (version, all, gap)) in lists {
            gaps.extend(gap);
            self.targets[at].version = version;
            for wanted in all {
                let key = (wanted.request.clone(), wanted.alias.clone(), wanted.allowed.clone());
                let index = *known.entry(key).or_insert(self.items.len());
                if index == self.items.len() {
                    self.items.push(WarmItem::new(wanted));
                }
                if self.items[index].targets.last() != Some(&at) {
                    self.items[index].targets.push(at);
                }
            }
        }
        for warning in WheelGap::warnings(&gaps) {
            self.observer.warn(&warning);
        }
        Ok(())
    }

    /// Finds the files of one target. Returns the target's name with its resolved version, the responses to cache, and the platforms for
    /// which a Python wheel is missing.
    async fn list_one(
        &self,
        TargetState { target, is_named, .. }: &TargetState,
        mirrors: &HashMap<&'static str, String>,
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
            let has_files = self.targets.iter().any(|state| {
                matches!(state.target, WarmTarget::Model(_)) || state.target.is_python()
            });
            if !options.selection.is_everything() && !has_files {
                let why =
                    "leads to no bucket, so --include and --exclude have nothing to choose from";
                return Err(WarmError::unusable(folder, why));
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
        let locked = if let WarmTarget::Locked(package) = target { Some(&**package) } else { None };
        let mirror = mirrors.get(name.kind.about().name).map_or("/", String::as_str);
        let mut lister = TargetLister {
            requests,
            retries,
            options,
            mirror,
            login,
            wanted: Vec::new(),
            skipped: None,
            gap: None,
        };
        let everything = FileSelection::default();
        let selection = if *is_named { &options.selection } else { &everything };
        let Some(kind) = RecordKind::of(name.kind.about().name) else {
            return Err(WarmError::unusable(&name.to_string(), "cannot be warmed by its name"));
        };
        name.version = Some(match kind {
            RecordKind::HuggingFace => huggingface::list(&mut lister, &name, selection).await?,
            RecordKind::Docker => docker::list(&mut lister, &mut name).await?,
            RecordKind::PyPi => pypi::list(&mut lister, &name, locked).await?,
            RecordKind::Npm => npm::list(&mut lister, &name, locked).await?,
        });
        if let Some(error) = lister.skipped {
            self.observer
                .warn(&format!("{target} may lack signatures or other details, because {error}"));
        }
        Ok((Some(name), lister.wanted, lister.gap))
    }

    /// Asks the node for its capacity, and which of the wanted responses it already has. The query also makes the node evict those
    /// responses later than other objects.
    async fn query_cache(&mut self) -> Result<(), WarmError> {
        let all = self.select_items(|_| true);
        let first = all.first().copied();
        let check = |at: usize| {
            self.requests
                .check_cached_with(&self.items[at].wanted.request, Some(at) == first)
                .boxed()
        };
        for (at, report) in self.for_each_item(all, check).await? {
            let Some(report) = report else { continue };
            self.rooms.update(&report);
            let CheckReport { stored, max_object, is_kept, .. } = report;
            let item = &mut self.items[at];
            item.max_object = max_object;
            item.is_kept = is_kept;
            item.is_stored = stored.is_some();
            item.wanted.len = item.wanted.len.or(stored.and_then(|stored| stored.len));
        }
        Ok(())
    }

    /// Sends `HEAD` requests to learn the sizes of the items that match `is_chosen`. Ignores failures, because a server may reject `HEAD`
    /// but allow `GET`.
    async fn fetch_sizes(&mut self, is_chosen: fn(&WarmItem) -> bool) -> Result<(), WarmError> {
        let requests = self.requests;
        let head = |at: usize| {
            let get = self.items[at].wanted.request.clone();
            let request = ClientRequest { method: Method::HEAD, ..get };
            async move { Ok(requests.open(&request).await.ok().and_then(|head| head.len())) }
                .boxed()
        };
        for (at, len) in self.for_each_item(self.select_items(is_chosen), head).await? {
            let wanted = &mut self.items[at].wanted;
            wanted.len = wanted.len.or(len);
        }
        Ok(())
    }

    async fn fetch_items(&mut self, chosen: Vec<usize>) -> Result<(), WarmError> {
        let files =
            || chosen.iter().map(|at| &self.items[*at].wanted).filter(|wanted| wanted.is_file);
        let bytes = files().try_fold(0_u64, |sum, file| sum.checked_add(file.len?));
        self.observer.begin(files().count(), bytes);
        let receive = |at: usize| {
            let warming = &*self;
            let item = &self.items[at];
            warming.retries.run(move || warming.fetch_item(item)).boxed()
        };
        for (at, receipts) in self.for_each_item(chosen, receive).await? {
            let item = &mut self.items[at];
            let Some(first) = receipts.first() else { continue };
            item.was_present &= first.outcome == CacheOutcome::Present;
            item.wanted.len = Some(first.bytes);
            item.wanted.receipts = receipts;
        }
        Ok(())
    }

    /// Fetches an item through the node, and its alias path if any, so that the node caches them. The bodies are discarded.
    async fn fetch_item(&self, item: &WarmItem) -> Result<Vec<ResponseReceipt>, WarmError> {
        let WantedResponse { request, alias, is_file, allowed, .. } = &item.wanted;
        let opened = self.requests.open(request).await?;
        self.rooms.check_file_fits(
            &request.path,
            opened.len().unwrap_or_default(),
            item.max_object,
        )?;
        let mut check = HashCheck::new(allowed);
        let count = |chunk: &[u8]| {
            check.update(chunk);
            self.observer.advance(if *is_file { chunk.len() as u64 } else { 0 });
            Ok(())
        };
        let mut receipts = vec![opened.read(count).await?.0];
        check.finish(&request.path)?;
        if let Some(alias) = alias {
            receipts.push(self.requests.open(alias).await?.read(|_| Ok(())).await?.0);
        }
        Ok(receipts)
    }

    /// Checks which of the fetched responses are actually in the cache.
    async fn confirm_stored(&mut self) -> Result<(), WarmError> {
        let received = self.select_items(|item| !item.wanted.receipts.is_empty());
        let check = |at: usize| self.is_stored(&self.items[at].wanted.receipts).boxed();
        let checked = self.for_each_item(received, check).await?;
        // The files of abandoned targets were not checked above, so default to the status that each response reported.
        for item in &mut self.items {
            item.is_stored = item.wanted.receipts.iter().all(ResponseReceipt::is_reported_stored);
        }
        for (at, is_stored) in checked {
            self.items[at].is_stored = is_stored;
        }
        Ok(())
    }

    async fn is_stored(&self, receipts: &[ResponseReceipt]) -> Result<bool, WarmError> {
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
    async fn warn_of_logins(&self) -> Result<(), WarmError> {
        let personal =
            self.select_items(|item| item.is_stored && item.wanted.request.login.is_some());
        let check =
            |at: usize| self.is_stored_for_anonymous(&self.items[at].wanted.receipts).boxed();
        let checked = self.for_each_item(personal, check).await?;
        let closed = checked.iter().filter(|(_, is_open)| !is_open);
        let closed: HashSet<_> = closed.flat_map(|(at, _)| &self.items[*at].targets).collect();
        for (at, state) in self.targets.iter().enumerate() {
            if closed.contains(&at) && !state.has_failed.load(Relaxed) {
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
        receipts: &[ResponseReceipt],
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
    fn report_missing(&self, is_for_keep: bool) {
        let missing = self.select_items(WarmItem::is_missing);
        if let Err(error) = self.check_room() {
            let targets = missing.iter().flat_map(|at| &self.items[*at].targets);
            return self.fail(&targets.copied().collect::<Vec<_>>(), &error, false);
        }
        let bytes = self.bytes_of(&self.select_items(|_| true));
        let mut counts = vec![0; self.targets.len()];
        missing.iter().flat_map(|at| &self.items[*at].targets).for_each(|at| counts[*at] += 1);
        for item in missing.iter().map(|at| &self.items[*at]) {
            let len = item.wanted.len.unwrap_or(0);
            let why = self.rooms.explain_missing(item.not_stored_reason(), len, bytes, is_for_keep);
            for at in &item.targets {
                let path = shown(&item.wanted.request.path);
                let target = &self.targets[*at].target;
                let more = counts[*at] - 1;
                let more = (more > 0).then(|| format!(", like {more} more of {target}"));
                let why =
                    format!("was delivered but not stored{}: {why}", more.unwrap_or_default());
                self.fail(&[*at], &WarmError::Unusable { path, why }, false);
            }
        }
    }

    fn check_room(&self) -> Result<(), WarmError> {
        let [all, kept] =
            [self.select_items(WarmItem::may_be_stored), self.select_items(|item| item.is_kept)];
        self.rooms.check_total_fits(self.bytes_of(&all), self.bytes_of(&kept))
    }

    /// Sums the known sizes of the items at the indices `chosen`. Items with the same digest count once.
    fn bytes_of(&self, chosen: &[usize]) -> u64 {
        let mut digests = HashSet::new();
        let all = chosen.iter().map(|at| &self.items[*at].wanted);
        let distinct =
            all.filter(|wanted| wanted.digest.as_ref().is_none_or(|digest| digests.insert(digest)));
        distinct.filter_map(|wanted| wanted.len).fold(0, u64::saturating_add)
    }

    /// Returns the indices of the items that match a predicate and are still needed by a target.
    fn select_items(&self, is_chosen: fn(&WarmItem) -> bool) -> Vec<usize> {
        let items = self.items.iter().enumerate();
        let chosen = items.filter(|(_, item)| is_chosen(item) && self.is_any_active(&item.targets));
        chosen.map(|(at, _)| at).collect()
    }

    fn is_any_active(&self, targets: &[usize]) -> bool {
        targets.iter().any(|at| !self.targets[*at].is_given_up.load(Relaxed))
    }

    /// Marks `targets` as failed, and reports `error` unless all of them had already failed. With `gives_up`, also stops further requests
    /// for them.
    fn fail(&self, targets: &[usize], error: &WarmError, gives_up: bool) {
        let mut is_news = false;
        for state in targets.iter().map(|at| &self.targets[*at]) {
            is_news |= !state.has_failed.swap(true, Relaxed);
            state.is_given_up.fetch_or(gives_up, Relaxed);
        }
        if is_news {
            self.observer.fail(error);
        }
    }

    async fn for_each_item<'w, T>(
        &self,
        chosen: Vec<usize>,
        work: impl Fn(usize) -> BoxFuture<'w, Result<T, WarmError>>,
    ) -> Result<Vec<(usize, T)>, WarmError> {
        self.for_each(chosen, |at| self.items[at].targets.clone(), work).await
    }

    /// Runs `work` for each index in `numbers` with limited concurrency, and returns the successful results. An error fails the targets
    /// that `targets_of` returns for that index. No further work starts for a target that the service has rejected.
    async fn for_each<'w, T>(
        &self,
        numbers: Vec<usize>,
        targets_of: impl Fn(usize) -> Vec<usize>,
        work: impl Fn(usize) -> BoxFuture<'w, Result<T, WarmError>>,
    ) -> Result<Vec<(usize, T)>, WarmError> {
        let mut waiting = numbers.into_iter();
        let mut running = FuturesUnordered::new();
        let mut done = Vec::new();
        loop {
            while running.len() < self.options.jobs.max(1)
                && let Some(at) = waiting.find(|at| self.is_any_active(&targets_of(*at)))
            {
                running.push(futures_util::future::join(std::future::ready(at), work(at)));
            }
            match running.next().await {
                None => return Ok(done),
                Some((at, Ok(result))) => done.push((at, result)),
                Some((_, Err(error))) if error.is_fatal() => return Err(error),
                Some((at, Err(error))) => {
                    self.fail(&targets_of(at), &error, error.is_client_error());
                }
            }
        }
    }
}

impl TargetState {
    fn new(target: WarmTarget) -> Self {
        Self {
            target,
            version: None,
            is_named: true,
            needs: Vec::new(),
            has_failed: AtomicBool::new(false),
            is_given_up: AtomicBool::new(false),
        }
    }
}
