//! The task that tells health which keeps lack files. It fetches nothing, so a slow origin cannot delay a report.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use straightway_proxy::Routes;
use straightway_proxy::keep::KeepablePath;
use tokio::time::{Instant, sleep};

use super::losses::{LostPath, search};
use super::messages::KeepLoss;
use super::record::{KeepRecord, KeptPath};
use super::repair::answering;
use super::service::Keeps;

/// How often the task looks for a reason to search.
const TICK: Duration = Duration::from_millis(100);
/// The least time between two searches without a reason. They take at most a hundredth of the time.
const INTERVAL: Duration = Duration::from_secs(10);
/// How often a member asks the others.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(3);

/// A change of any of these may lose files, or bring them back.
#[derive(PartialEq)]
struct Circumstances {
    disks: u64,
    faults: u64,
    /// Only while files are lost.
    stores: Option<u64>,
    unfetched: usize,
    /// The address of the table of routes.
    routes: Option<usize>,
    members: Option<Vec<u64>>,
    short_keeps: usize,
}

/// Runs until it is dropped.
pub(super) async fn run(keeps: &Arc<Keeps>) {
    let of_others = async {
        while keeps.table().cluster.is_some() {
            keeps.table().any().await;
            let losses = keeps.members.losses_of_others().await;
            *keeps.members.losses.of_others.lock() = losses;
            sleep(MEMBERS_INTERVAL).await;
        }
    };
    tokio::join!(watch(keeps), of_others);
}

async fn watch(keeps: &Arc<Keeps>) {
    let (table, mut changed) = (keeps.table(), keeps.table().changed.subscribe());
    let mut tidied =
        table.storage.disks.has_been_alone().then(|| table.storage.disks.arrangement());
    loop {
        table.any().await;
        changed.mark_unchanged();
        let (before, began) = (Circumstances::of(keeps), Instant::now());
        let found = survey(keeps).await;
        let took = began.elapsed();
        let mut next = began;
        if found.is_some() {
            keeps.members.losses.own.send_replace(found);
            next += INTERVAL.max(took * 100);
            if tidied.replace(before.disks) != Some(before.disks) {
                drop_replaced_slices(keeps).await;
            }
        }
        sleep((took * 9).clamp(TICK, INTERVAL.max(took))).await;
        while Instant::now() < next
            && Circumstances::of(keeps) == before
            && !changed.has_changed().unwrap_or(true)
        {
            sleep(TICK).await;
        }
    }
}

impl Circumstances {
    fn of(keeps: &Keeps) -> Self {
        let (table, losses) = (keeps.table(), &keeps.members.losses);
        let stats = table.storage.disks.stats();
        Self {
            disks: table.storage.disks.arrangement(),
            faults: stats.checksum_failures + stats.io_errors,
            stores: losses.own.borrow().iter().flatten().next().map(|_| stats.stores),
            unfetched: losses.unfetched.lock().len(),
            routes: keeps.members.proxy.get().map(|it| Arc::as_ptr(&it.routes.load()).addr()),
            members: table.cluster.as_deref().and_then(answering),
            short_keeps: keeps.replicas.as_ref().map_or(0, |own| own.shortages().len()),
        }
    }
}

/// `None`: the cache or the cluster cannot tell now.
async fn survey(keeps: &Arc<Keeps>) -> Option<Vec<KeepLoss>> {
    let table = keeps.table();
    let is_in_doubt = table.storage.responses.doubt().is_some();
    if table.cluster.as_ref().is_some_and(|cluster| is_in_doubt || !cluster.may_serve()) {
        return None;
    }
    let routes = keeps.members.proxy.get().map(|it| it.routes.load_full()).unwrap_or_default();
    let mut losses = Vec::new();
    for record in table.all().into_iter().map(|held| held.record) {
        let findings = search(table, &record).await?;
        losses.extend(loss_of(keeps, &routes, &record, findings.lost).await);
        if !findings.tags.is_empty() {
            // A task, because the cache would go on with a change whose future is dropped.
            drop(tokio::spawn(note_tags(keeps.clone(), record.name.clone(), findings.tags)).await);
        }
    }
    Some(losses)
}

async fn loss_of(
    keeps: &Keeps,
    routes: &Routes,
    record: &KeepRecord,
    lost: Vec<LostPath<'_>>,
) -> Option<KeepLoss> {
    let is_unfetched = keeps.members.losses.unfetched.lock().contains(&record.name);
    let lost = keeps.lost_everywhere(lost).await;
    let place_of = |stem: &str, own: &KeptPath| {
        KeepablePath::new(routes, &record.host, &own.path).filter(|place| place.stem() == stem)
    };
    // The paths of a file by its commit and by its branch count once.
    let (mut files, mut lacks_pointer) =
        (BTreeMap::<&str, u64>::new(), keeps.shelves.are_lost_for(record));
    for LostPath { stem, own, is_blob } in lost {
        if let Some(pointer) = place_of(stem, own).filter(|it| !is_blob && it.is_pointer()) {
            // Otherwise its branch or tag may only have moved on.
            lacks_pointer |= is_unfetched || pointer.is_offline();
        } else {
            let bytes = files.entry(own.blob.as_deref().unwrap_or(stem)).or_default();
            if is_blob || own.blob.is_none() {
                *bytes = own.bytes;
            }
        }
    }
    let mut is_unrouted = false;
    for (stem, own) in &record.paths {
        if keeps.table().owner(stem).is_none() && place_of(stem, own).is_none() {
            files.entry(own.blob.as_deref().unwrap_or(stem)).or_default();
            is_unrouted = true;
        }
    }
    let bytes = files.values().copied().fold(0, u64::saturating_add);
    let files = (files.len() as u64).max(lacks_pointer.into());
    (files > 0).then(|| KeepLoss { name: record.name.clone(), files, bytes, is_unrouted })
}

async fn note_tags(keeps: Arc<Keeps>, name: String, tags: BTreeMap<String, BTreeSet<String>>) {
    let edit = |record: Option<&KeepRecord>| {
        let mut record = record?.clone();
        for (stem, tags) in &tags {
            record.paths.entry(stem.clone()).and_modify(|own| own.tags.clone_from(tags));
        }
        Some(record)
    };
    if let Err(error) = keeps.members.agreed.change(&name, edit).await {
        tracing::debug!(name, %error, "a keep does not know the tags of its files yet");
    }
}

async fn drop_replaced_slices(keeps: &Keeps) {
    for held in keeps.table().all() {
        let bodies = held.record.stems().filter(|(_, bytes, _)| *bytes > 0);
        let stems: BTreeSet<_> = bodies.map(|(stem, ..)| stem).collect();
        for stem in stems {
            keeps.table().storage.responses.drop_replaced_slices(stem).await;
        }
    }
}
