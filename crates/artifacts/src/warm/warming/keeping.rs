//! The steps of `--keep`.
//!
//! The files are fetched under a *lease*: a short keep with a name of its own. The keeps that were asked for are made only once all is
//! stored. So a run that fails never touches an earlier keep, and the lease of a run that is killed ends by itself.
use std::time::Duration;

use straightway_mirrors::ArtifactName;
use tokio::time::{sleep, timeout};

use super::{Item, Warming};
use crate::keep::messages::{KeepRequest, KeepSummary, WantedFile, WantedKeep};
use crate::keep::{LEASE_MS, RENEWAL_INTERVAL, lease_name};
use crate::warm::error::{WarmError, shown};
use crate::warm::keeper::{KeepTime, Keeper};
use crate::warm::target::WarmTarget;

/// How long the end of a run waits for the release of its lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Most keeps that a message names.
const MAX_NAMED: usize = 5;

/// Protects the files of one run.
pub(super) struct KeepLease<'a> {
    keeper: &'a dyn Keeper,
    name: String,
}

impl Warming<'_> {
    /// Warms and keeps all targets or keeps none, or releases them. `stop` is first polled when there is a lease to give up.
    pub async fn run_keeping(
        &mut self,
        keeper: &dyn Keeper,
        time: KeepTime,
        stop: impl Future<Output = ()>,
    ) -> Result<(), WarmError> {
        let keep_ms = match time {
            KeepTime::Release => return self.release(keeper).await,
            KeepTime::Millis(ms) => Some(ms),
            KeepTime::Forever => None,
        };
        self.prepare(true).await?;
        if self.chosen(|_| true).is_empty() {
            return Ok(());
        }
        let lease = KeepLease { keeper, name: lease_name() };
        let fetched = tokio::select! {
            biased;
            () = stop => Err(WarmError::Stopped),
            fetched = self.fetch_under(&lease) => fetched,
        };
        // The node finishes a request whose sender leaves, so a stop from here on could not prevent the keeps.
        let result = match fetched {
            Ok(()) => self.keep_all(keeper, keep_ms).await,
            failed => failed,
        };
        drop(timeout(RELEASE_TIMEOUT, keeper.end(&lease.name)).await);
        result
    }

    async fn fetch_under(&mut self, lease: &KeepLease<'_>) -> Result<(), WarmError> {
        // This refusal goes first, because the size that it names also holds the files.
        self.renew(lease).await?;
        let request = self.request_for(lease);
        let renewing = async {
            loop {
                sleep(RENEWAL_INTERVAL).await;
                // The renewal after the download reports a failure that lasts.
                drop(lease.keeper.make(request.clone()).await);
            }
        };
        tokio::select! {
            fetched = self.fetch(Some(lease)) => fetched,
            never = renewing => never,
        }
    }

    /// Extends the lease, with the lengths and digests that are known by now. That also restores the paths that a purge has dropped.
    pub(super) async fn renew(&self, lease: &KeepLease<'_>) -> Result<(), WarmError> {
        match lease.keeper.make(self.request_for(lease)).await {
            // The refusal of the real keeps names the target.
            Ok(_) | Err(WarmError::NotKeepable(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn request_for(&self, lease: &KeepLease<'_>) -> KeepRequest {
        let files = self.chosen(|_| true).into_iter().flat_map(|at| self.items[at].files());
        self.keep_request(vec![WantedKeep {
            name: lease.name.clone(),
            keep_ms: Some(LEASE_MS),
            files: files.collect(),
            ..WantedKeep::default()
        }])
    }

    async fn keep_all(
        &mut self,
        keeper: &dyn Keeper,
        keep_ms: Option<u64>,
    ) -> Result<(), WarmError> {
        if !self.summary().is_success() {
            self.observer.warn("nothing new is kept, because not all is stored");
            return Ok(());
        }
        let keeps = self.targets.iter().map(|state| {
            let typed = keep_name(&state.target);
            WantedKeep {
                name: state.version.as_ref().map_or_else(|| typed.clone(), ToString::to_string),
                typed_name: Some(typed),
                keep_ms,
                forever: keep_ms.is_none(),
                ..WantedKeep::default()
            }
        });
        let mut keeps: Vec<_> = keeps.collect();
        for item in &self.items {
            item.targets.iter().for_each(|at| keeps[*at].files.extend(item.files()));
        }
        let mut kept = keeper.make(self.keep_request(keeps)).await?.keeps;
        // A branch and its commit are one keep, and all its rows are the same.
        kept.sort_by(|one, other| one.name.cmp(&other.name));
        kept.dedup_by(|one, other| one.name == other.name);
        for warning in kept.iter().filter_map(KeepSummary::warning) {
            self.observer.warn(&warning);
        }
        self.kept = Some(kept);
        for item in &self.items {
            let is_plain = item.targets.iter().any(|at| {
                self.targets[*at].target.name().is_none()
                    && self.targets[*at].target.folder().is_none()
            });
            if is_plain
                && let Ok(Some(report)) = self.requests.check(&item.wanted.request).await
                && report.stored.is_some_and(|own| own.needs_origin)
            {
                self.observer.warn(&format!(
                    "{} is not served while its origin fails, because that wants to see each request; set immutable = true in its route if that is safe",
                    shown(&item.wanted.request.path)
                ));
            }
        }
        Ok(())
    }

    fn keep_request(&self, keeps: Vec<WantedKeep>) -> KeepRequest {
        KeepRequest { host: self.host(), keeps }
    }

    /// Asks no service, so it also works for content that is withdrawn.
    async fn release(&mut self, keeper: &dyn Keeper) -> Result<(), WarmError> {
        let (mut released, mut unknown) = (Vec::<KeepSummary>::new(), Vec::new());
        for (at, state) in self.targets.iter().enumerate() {
            let name = keep_name(&state.target);
            let ended = keeper.end(&name).await?.keeps;
            let has_name =
                |keep: &KeepSummary| keep.name == name || keep.typed_names.contains(&name);
            if ended.is_empty() && !released.iter().any(has_name) {
                unknown.push(at);
            }
            released.extend(ended);
        }
        let left = if unknown.is_empty() { Vec::new() } else { keeper.all().await?.keeps };
        for at in unknown {
            self.fail(&[at], &not_kept(&self.targets[at].target, &left), true);
        }
        self.released = Some(released);
        Ok(())
    }
}

impl Item {
    /// Its paths before and after redirects. Only the last one of a request has the body.
    fn files(&self) -> Vec<WantedFile> {
        let (wanted, mut files) = (&self.wanted, Vec::new());
        for (at, request) in [&wanted.request].into_iter().chain(&wanted.alias).enumerate() {
            let last = wanted.receipts.get(at).map_or(request, |receipt| &receipt.request);
            if last.path != request.path {
                files.push(WantedFile { path: request.path.clone(), ..WantedFile::default() });
            }
            let (path, digest) = (last.path.clone(), wanted.digest.clone());
            files.push(WantedFile { path, digest, bytes: wanted.len });
        }
        files
    }
}

fn keep_name(target: &WarmTarget) -> String {
    match target {
        WarmTarget::Path(path) => path.clone(),
        named => named.to_string(),
    }
}

/// Names the versions of the same repository that are kept.
fn not_kept(target: &WarmTarget, keeps: &[KeepSummary]) -> WarmError {
    let is_related = |keep: &&KeepSummary| {
        let both = target.name().zip(keep.name.parse::<ArtifactName>().ok());
        both.is_some_and(|(own, other)| own.kind == other.kind && own.selects(&other.repository))
    };
    let related = keeps.iter().filter(is_related).take(MAX_NAMED);
    let advice = match related.map(|keep| &*keep.name).collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => "the admin listener lists all keeps at /api/keeps".to_owned(),
        names => format!("name a version that has one: {names}"),
    };
    WarmError::unusable(&target.to_string(), format!("has no keep to release; {advice}"))
}
