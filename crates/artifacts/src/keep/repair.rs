//! The task that fetches kept files from their origins that this node owns and no member has.
//!
//! It fetches one file at a time. Any change of the ledger ends its request, so it never stores a file that a purge has dropped.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use straightway_ledger::Text;
use straightway_proxy::keep::RefetchError;
use straightway_proxy::{Proxy, redacted};
use tokio::time::{Instant, sleep, sleep_until};

use super::losses::{StoredStem, lost_everywhere, place_of, search};
use super::service::Keeps;
use super::views::HeldItem;
use crate::cluster::ClusterLink;

/// How often a member looks at the other members.
const TICK: Duration = Duration::from_millis(500);
/// How long the members that answer must stay the same before the files of the others are fetched. A restart takes less.
const SETTLE: Duration = Duration::from_secs(3);
/// The least time between two searches for lost files. They take at most a hundredth of the time.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);
/// The pause before the files of a keep are fetched once more. It doubles up to [`MAX_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_secs(5);
const MAX_PAUSE: Duration = Duration::from_hours(1);
/// After this many failed requests, the other files of the keep wait for the next attempt.
const MAX_FAILURES: usize = 64;
/// After this many attempts in a row, the log names a keep whose files arrive and are not stored.
const MAX_SILENT_ATTEMPTS: u32 = 4;

struct Repairer {
    keeps: Arc<Keeps>,
    /// The keeps that lacked files at the last search.
    troubled: HashMap<Text, Trouble>,
}

struct Trouble {
    attempts: u32,
    next: Instant,
    has_warned: bool,
}

/// How an attempt to fetch the lost paths of a keep has ended.
enum RepairOutcome {
    /// No file was at stake. A branch or a tag may have moved on, which is no loss.
    Needless,
    Fetched,
    /// With the reason of the first failure.
    Failed(String),
}

/// Runs until it is dropped.
pub(super) async fn run(keeps: Arc<Keeps>) {
    let mut repairer = Repairer { keeps: keeps.clone(), troubled: HashMap::new() };
    let Some(cluster) = keeps.cluster().map(Arc::as_ref) else { return repairer.watch().await };
    loop {
        let before = answering(cluster);
        let changed = async {
            while answering(cluster) == before {
                sleep(TICK).await;
            }
        };
        let watching = async {
            sleep(SETTLE).await;
            repairer.troubled.clear();
            repairer.watch().await;
        };
        tokio::select! {
            () = changed => {}
            () = watching, if before.is_some() => {}
        }
    }
}

/// The members among which the files are spread. `None`: this member may be the one that is cut off.
pub(super) fn answering(cluster: &dyn ClusterLink) -> Option<Vec<u64>> {
    let mut members = cluster.may_serve().then(|| cluster.members())?;
    members.retain(|member| cluster.answers(*member));
    Some(members)
}

impl Repairer {
    /// Searches and repairs for ever.
    async fn watch(&mut self) {
        let mut changed = self.keeps.ledger.copy.changed.subscribe();
        loop {
            self.keeps.ledger.copy.until_protecting().await;
            changed.mark_unchanged();
            let pause = tokio::select! {
                biased;
                _ = changed.changed() => FIRST_PAUSE,
                searched = self.repair_all() => SEARCH_INTERVAL.max(searched * 100),
            };
            let (now, retries) = (Instant::now(), self.troubled.values().map(|own| own.next));
            sleep_until(retries.fold(now + pause, Instant::min).max(now + TICK)).await;
        }
    }

    /// Returns the time that the searches have taken.
    async fn repair_all(&mut self) -> Duration {
        let keeps = self.keeps.clone();
        let mut searched = Duration::ZERO;
        self.troubled.retain(|name, _| keeps.has(name));
        keeps.members.losses.unfetched.lock().retain(|name| self.troubled.contains_key(name));
        let Some(proxy) = keeps.proxy().filter(|_| !keeps.is_behind()) else { return searched };
        let mut cursor = None;
        while let Some(item) = keeps.held_after(cursor.as_ref()) {
            cursor = Some(item.id.clone());
            let began = Instant::now();
            if self.troubled.get(&item.name).is_some_and(|trouble| trouble.next > began) {
                continue;
            }
            let mut lost = search(&keeps, &item).await.unwrap_or_default().lost;
            lost.retain(|stored| keeps.storage().responses.is_kept_anywhere(stored.stem));
            let lost = lost_everywhere(&keeps, lost).await;
            searched += began.elapsed();
            if lost.is_empty() {
                self.troubled.remove(&item.name);
                keeps.members.losses.unfetched.lock().remove(&item.name);
            } else {
                let outcome = self.refetch(proxy, &lost).await;
                self.note_attempt(&item, outcome);
            }
        }
        searched
    }

    async fn lacks(&self, stored: &StoredStem<'_>) -> bool {
        let responses = &self.keeps.storage().responses;
        self.keeps.owns(stored.stem)
            && responses.is_kept_anywhere(stored.stem)
            && responses
                .content_of(stored.stem)
                .await
                .is_some_and(|content| !stored.is_in(&content))
    }

    async fn refetch(&self, proxy: &Proxy, lost: &[StoredStem<'_>]) -> RepairOutcome {
        let routes = proxy.routes.load_full();
        let mut places: Vec<_> = lost
            .iter()
            .filter_map(|stored| Some((place_of(&routes, stored.file)?, stored)))
            .collect();
        places.sort_by_key(|(place, _)| place.is_pointer());
        let mut outcome = RepairOutcome::Needless;
        let mut failures = 0;
        if places.len() < lost.len() {
            outcome = RepairOutcome::Failed("no route leads to their origin any more".to_owned());
        }
        if places.extract_if(.., |(place, _)| place.is_offline()).count() > 0 {
            outcome = RepairOutcome::Failed("the node is offline".to_owned());
        }
        for (place, stored) in places {
            if failures == MAX_FAILURES || !self.lacks(stored).await {
                continue;
            }
            let is_pointer = !stored.is_blob && place.is_pointer();
            let blob = stored.is_blob.then_some(&**stored.stem);
            tracing::debug!(key = &*redacted(stored.stem), "fetching a kept file again");
            let failure = place.refetch(proxy, stored.part(), blob).await.err();
            failures += usize::from(failure.is_some());
            let has_moved_on =
                |error: &_| matches!(error, RefetchError::Status(StatusCode::NOT_FOUND));
            let is_at_stake = !is_pointer || !failure.as_ref().is_none_or(has_moved_on);
            if is_at_stake && !matches!(outcome, RepairOutcome::Failed(_)) {
                let reason = failure.as_ref().map(ToString::to_string);
                outcome = reason.map_or(RepairOutcome::Fetched, RepairOutcome::Failed);
            }
        }
        outcome
    }

    fn note_attempt(&mut self, item: &HeldItem, outcome: RepairOutcome) {
        let name = &item.name;
        let now = Instant::now();
        let first = || Trouble { attempts: 0, next: now, has_warned: false };
        let trouble = self.troubled.entry(name.clone()).or_insert_with(first);
        trouble.next = now + MAX_PAUSE.min(FIRST_PAUSE * (1 << trouble.attempts.min(16)));
        trouble.attempts += 1;
        self.keeps.members.losses.unfetched.lock().remove(name);
        let reason = match outcome {
            RepairOutcome::Failed(reason) => reason,
            RepairOutcome::Fetched if trouble.attempts >= MAX_SILENT_ATTEMPTS => {
                "they are not stored".to_owned()
            }
            RepairOutcome::Fetched => {
                return tracing::info!(name = &**name, "lost files of a keep were fetched again");
            }
            RepairOutcome::Needless => return,
        };
        self.keeps.members.losses.unfetched.lock().insert(name.clone());
        if !std::mem::replace(&mut trouble.has_warned, true) {
            tracing::warn!(
                reason,
                "kept files are lost, and the node could not fetch them again without a login; it goes on trying. Bring their disk or member back, import them, or run: straightway warm {name}",
            );
        }
    }
}
