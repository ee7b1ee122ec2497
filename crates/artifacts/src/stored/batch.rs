//! [`ProbeBatch`]: batches the cache lookups of many repositories, to save requests to members and disks.
use std::cell::RefCell;
use std::pin::pin;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use straightway_proxy::probe::{
    CacheQuery, CacheQueryResponse, InventoryError, Probe, ProbeResult,
};
use tokio::sync::oneshot;

use super::caches::SiteCaches;

/// The total [length](Probe::estimated_json_len) at which a batch of cache lookups is full.
/// Keeps a request to another member within its 64 KiB limit.
const MAX_BATCH_WEIGHT: usize = 40 << 10;

type PendingProbes = (Vec<Probe>, oneshot::Sender<Vec<ProbeResult>>);

/// A queue of probes (cache lookups) that are sent together.
#[derive(Default)]
pub(crate) struct ProbeBatch(RefCell<Vec<PendingProbes>>);

impl ProbeBatch {
    /// Queues cache lookups and waits for their results. Must be called from a task driven by [`Self::run`].
    pub(crate) async fn probe(&self, probes: impl IntoIterator<Item = Probe>) -> Vec<ProbeResult> {
        let probes = probes.into_iter().collect::<Vec<_>>();
        let (sender, receiver) = oneshot::channel();
        if probes.is_empty() {
            return Vec::new();
        }
        self.0.borrow_mut().push((probes, sender));
        receiver.await.unwrap_or_default()
    }

    /// Drives `tasks` to completion, and sends their cache lookups in batches. The tasks may await only [`Self::probe`]. Blocks the thread.
    pub(crate) fn run<T>(
        &self,
        caches: &SiteCaches,
        tasks: impl IntoIterator<Item = impl Future<Output = T>>,
    ) -> Result<Vec<T>, InventoryError> {
        let mut joined_tasks = pin!(tokio::task::unconstrained(join_all(tasks)));
        loop {
            if let Some(results) = joined_tasks.as_mut().now_or_never() {
                return Ok(results);
            }
            let (probes, senders): (Vec<_>, Vec<_>) = self.0.take().into_iter().unzip();
            let counts: Vec<_> = probes.iter().map(Vec::len).collect();
            let mut probe_results = send_probes(caches, &probes.concat())?.into_iter();
            for (sender, count) in senders.into_iter().zip(counts) {
                drop(sender.send(probe_results.by_ref().take(count).collect()));
            }
        }
    }
}

/// Returns the text of the metadata document stored under `key`, if it exists and is at most 8 MiB long.
pub(crate) fn read_document(
    caches: &SiteCaches,
    key: &str,
) -> Result<Option<String>, InventoryError> {
    let first_result = send_probes(caches, &[Probe::Document(key.to_owned())])?.pop();
    Ok(first_result.and_then(|result| result.head?.text))
}

/// Sends the lookups in `probes` to all caches, and returns the best result for each lookup.
pub(crate) fn send_probes(
    caches: &SiteCaches,
    probes: &[Probe],
) -> Result<Vec<ProbeResult>, InventoryError> {
    let mut results = Vec::with_capacity(probes.len());
    while let Some(remaining) =
        probes.get(results.len()..).filter(|remaining| !remaining.is_empty())
    {
        let mut weight = 0;
        let next_probes = remaining.iter().take_while(|probe| {
            let has_room = weight < MAX_BATCH_WEIGHT;
            weight += probe.estimated_json_len();
            has_room
        });
        let batch: Vec<_> = next_probes.cloned().collect();
        let count = batch.len();
        let responses = caches.query_all(&CacheQuery::Probes(batch))?.into_iter();
        let lists = responses.filter_map(|response| match response {
            CacheQueryResponse::Probes(list) if (1..=count).contains(&list.len()) => Some(list),
            _ => None,
        });
        let best_results = lists.reduce(|merged, other| {
            merged.into_iter().zip(other).map(|(a, b)| a.merge(b)).collect()
        });
        results.extend(best_results.ok_or(InventoryError::Unreadable)?);
    }
    Ok(results)
}
