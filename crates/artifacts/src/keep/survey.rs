//! The task that tells health which keeps lack files. It fetches nothing, so a slow origin cannot delay a report.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use straightway_ledger::{Action, Command, File, Text};
use straightway_proxy::Routes;
use straightway_proxy::clock::now_ms;
use tokio::time::{Instant, sleep};

use super::losses::{StoredStem, lost_everywhere, place_of, search};
use super::messages::KeepLoss;
use super::repair::answering;
use super::service::Keeps;
use super::views::HeldItem;
use crate::cluster::Standing;
use crate::ledger::{DAMAGED_LEDGER, Requester};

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
        while keeps.cluster().is_some() {
            keeps.ledger.copy.until_protecting().await;
            let losses = keeps.members.losses_of_others().await;
            *keeps.members.losses.of_others.lock() = losses;
            sleep(MEMBERS_INTERVAL).await;
        }
    };
    tokio::join!(watch(keeps), of_others);
}

async fn watch(keeps: &Arc<Keeps>) {
    let disks = &keeps.storage().disks;
    let mut changed = keeps.ledger.copy.changed.subscribe();
    let mut tidied = disks.has_been_alone().then(|| disks.arrangement());
    loop {
        keeps.ledger.copy.until_protecting().await;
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
        let disks = &keeps.storage().disks;
        let losses = &keeps.members.losses;
        let stats = disks.stats();
        Self {
            disks: disks.arrangement(),
            faults: stats.checksum_failures + stats.io_errors,
            stores: losses.own.borrow().iter().flatten().next().map(|_| stats.stores),
            unfetched: losses.unfetched.lock().len(),
            routes: keeps.members.proxy.get().map(|it| Arc::as_ptr(&it.routes.load()).addr()),
            members: keeps.cluster().and_then(|cluster| answering(&**cluster)),
            short_keeps: keeps.replicas.as_ref().map_or(0, |own| own.shortages().len()),
        }
    }
}

/// `None`: the cache or the cluster cannot tell now.
async fn survey(keeps: &Arc<Keeps>) -> Option<Vec<KeepLoss>> {
    let is_in_doubt = keeps.storage().responses.doubt().is_some() || keeps.is_behind();
    if keeps.cluster().is_some_and(|cluster| is_in_doubt || !cluster.may_serve()) {
        return None;
    }
    let routes = keeps.routes();
    let mut losses = Vec::new();
    let mut tags = BTreeMap::new();
    let mut next = keeps.held_after(None);
    while let Some(item) = next {
        let findings = search(keeps, &item).await?;
        losses.extend(loss_of(keeps, &routes, &item, findings.lost).await);
        tags.extend(findings.tags);
        next = keeps.held_after(Some(&item.id));
    }
    note_tags(keeps, tags).await;
    Some(losses)
}

async fn loss_of(
    keeps: &Keeps,
    routes: &Routes,
    item: &HeldItem,
    mut lost: Vec<StoredStem<'_>>,
) -> Option<KeepLoss> {
    if *item.name == *DAMAGED_LEDGER {
        return Some(KeepLoss {
            name: item.name.to_string(),
            files: item.files.len() as u64,
            ..KeepLoss::default()
        });
    }
    if keeps.cluster().is_some() {
        lost = lost_everywhere(keeps, lost).await;
    }
    let is_unfetched = keeps.members.losses.unfetched.lock().contains(&item.name);
    // The paths of a file by its commit and by its branch count once.
    let mut files = BTreeMap::<&Text, u64>::new();
    let mut lacks_pointer = false;
    for StoredStem { file, is_blob, .. } in lost {
        if let Some(pointer) = place_of(routes, file).filter(|place| !is_blob && place.is_pointer())
        {
            // Otherwise its branch or tag may only have moved on.
            lacks_pointer |= is_unfetched || pointer.is_offline();
        } else {
            let bytes = files.entry(file.blob.as_ref().unwrap_or(&file.key)).or_default();
            if is_blob || file.blob.is_none() {
                *bytes = file.bytes;
            }
        }
    }
    let mut is_unrouted = false;
    for file in item.files.iter().filter(|file| {
        !file.url.is_empty() && keeps.owns(&file.key) && place_of(routes, file).is_none()
    }) {
        files.entry(file.blob.as_ref().unwrap_or(&file.key)).or_default();
        is_unrouted = true;
    }
    let bytes = files.values().copied().fold(0, u64::saturating_add);
    let files = (files.len() as u64).max(lacks_pointer.into());
    (files > 0).then(|| KeepLoss { name: item.name.to_string(), files, bytes, is_unrouted })
}

/// A purge of a tag finds a file by them while its disk or member is away.
async fn note_tags(keeps: &Keeps, tags: BTreeMap<Text, BTreeSet<Text>>) {
    if tags.is_empty() || keeps.ledger.standing() != Standing::Current {
        return;
    }
    let retagging = keeps
        .ledger
        .commit(Requester::default().stamp(now_ms()), Action::Commit(None, Command::Retag(tags)));
    if let Err(error) = retagging.await {
        tracing::debug!(%error, "the ledger does not know the tags of some kept files yet");
    }
}

async fn drop_replaced_slices(keeps: &Keeps) {
    let mut next = keeps.held_after(None);
    while let Some(item) = next {
        let bodies = item.files.iter().flat_map(File::keys).filter(|(_, bytes)| *bytes > 0);
        for stem in bodies.map(|(stem, _)| stem).collect::<BTreeSet<_>>() {
            keeps.storage().responses.drop_replaced_slices(stem).await;
        }
        next = keeps.held_after(Some(&item.id));
    }
}
