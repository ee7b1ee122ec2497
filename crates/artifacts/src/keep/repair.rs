//! The task that keeps a member's table current, and fetches kept files from their origins that this node owns and no member has.
//!
//! It fetches one file at a time. Any change of the keeps ends its request, so it never stores a file that a purge has dropped.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use straightway_proxy::keep::{KeepablePath, RefetchError, StoredPart};
use straightway_proxy::{Proxy, redacted};
use tokio::time::{Instant, sleep, sleep_until};

use super::losses::{LostPath, search};
use super::record::KeepRecord;
use super::service::Keeps;
use crate::cluster::ClusterLink;

/// How often a member looks at the log and at the other members.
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
    troubled: HashMap<String, Trouble>,
    has_warned_of_room: bool,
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
    let mut repairer =
        Repairer { keeps: keeps.clone(), troubled: HashMap::new(), has_warned_of_room: false };
    let Some(cluster) = keeps.table().cluster.as_deref() else { return repairer.watch().await };
    let repairing = async {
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
    };
    tokio::join!(follow(&keeps, cluster), repairing);
}

/// Follows the changes that no member has told this one of.
async fn follow(keeps: &Keeps, cluster: &dyn ClusterLink) {
    loop {
        let (agreed, began) = (&keeps.members.agreed, Instant::now());
        if cluster.may_serve()
            && let Err(error) = agreed.share_own().await.and(agreed.follow().await)
        {
            tracing::debug!(%error, "the keeps do not follow the log yet");
        }
        // With very many keeps, a look at all of them takes long.
        sleep((began.elapsed() * 10).clamp(TICK, SEARCH_INTERVAL)).await;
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
        let mut changed = self.keeps.table().changed.subscribe();
        loop {
            self.keeps.table().any().await;
            self.place().await;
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

    async fn place(&mut self) {
        let keeps = self.keeps.clone();

        let placing = tokio::spawn(async move { keeps.members.agreed.place().await });
        let refusals = placing.await.unwrap_or_default();
        if let Some((name, error)) = refusals.first().filter(|_| !self.has_warned_of_room) {
            let reason = self.keeps.members.refusal(error).unwrap_or_else(|| error.to_string());
            tracing::warn!(name, reason, "this member cannot keep all files that it owns now");
        }
        self.has_warned_of_room = !refusals.is_empty();
    }

    /// Returns the time that the searches have taken.
    async fn repair_all(&mut self) -> Duration {
        let (keeps, mut searched) = (self.keeps.clone(), Duration::ZERO);
        self.troubled.retain(|name, _| keeps.table().get(name).is_some());
        keeps.members.losses.unfetched.lock().retain(|name| self.troubled.contains_key(name));
        let Some(proxy) = keeps.members.proxy.get() else { return searched };
        for record in keeps.table().all().into_iter().map(|held| held.record) {
            let began = Instant::now();
            if self.troubled.get(&record.name).is_some_and(|own| own.next > began) {
                continue;
            }
            let mut lost = search(keeps.table(), &record).await.unwrap_or_default().lost;
            lost.retain(|path| keeps.table().storage.responses.is_kept_anywhere(path.wanted().0));
            let lost = keeps.lost_everywhere(lost).await;
            searched += began.elapsed();
            if lost.is_empty() {
                self.troubled.remove(&record.name);
                keeps.members.losses.unfetched.lock().remove(&record.name);
            } else {
                let outcome = self.refetch(proxy, &record, &lost).await;
                self.note_attempt(&record, outcome);
            }
        }
        searched
    }

    async fn lacks(&self, path: &LostPath<'_>) -> bool {
        let (table, (stem, part)) = (self.keeps.table(), path.wanted());
        let responses = &table.storage.responses;
        part > StoredPart::Nothing
            && table.owner(stem).is_none()
            && responses.is_kept_anywhere(stem)
            && responses.content_of(stem).await.is_some_and(|content| content.part < part)
    }

    async fn refetch(
        &self,
        proxy: &Proxy,
        record: &KeepRecord,
        lost: &[LostPath<'_>],
    ) -> RepairOutcome {
        let routes = proxy.routes.load_full();
        let mut places: Vec<_> = (lost.iter())
            .filter_map(|path| {
                Some((KeepablePath::new(&routes, &record.host, &path.own.path)?, path))
            })
            // The route may lead to another origin by now.
            .filter(|(place, path)| place.stem() == path.stem)
            .collect();
        places.sort_by_key(|(place, _)| place.is_pointer());
        let (mut outcome, mut failures) = (RepairOutcome::Needless, 0);
        if places.len() < lost.len() {
            outcome = RepairOutcome::Failed("no route leads to their origin any more".to_owned());
        }
        if places.extract_if(.., |(place, _)| place.is_offline()).count() > 0 {
            outcome = RepairOutcome::Failed("the node is offline".to_owned());
        }
        for (place, path) in places {
            if failures == MAX_FAILURES || !self.lacks(path).await {
                continue;
            }
            let is_pointer = !path.is_blob && place.is_pointer();
            let blob = path.own.blob.as_deref().filter(|_| path.is_blob);
            tracing::debug!(key = &*redacted(path.wanted().0), "fetching a kept file again");
            let failure = place.refetch(proxy, path.wanted().1, blob).await.err();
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

    fn note_attempt(&mut self, record: &KeepRecord, outcome: RepairOutcome) {
        let (name, now) = (&record.name, Instant::now());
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
                return tracing::info!(name, "lost files of a keep were fetched again");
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
