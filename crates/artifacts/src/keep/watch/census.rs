//! Scans the kept files that this node is responsible for, to find those that no member has any more, or that clients do not get.
use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use straightway_ledger::{Action, Command, File, Item, ItemId, Ledger, Text};
use straightway_proxy::Routes;
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::StoreError;
use tokio::time::Instant;

use crate::cluster::LedgerSyncState;
use crate::fault::KeepFault;
use crate::keep::files::StoredFiles;
use crate::keep::members::{MAX_CONCURRENT_READS, MemberCaches};
use crate::keep::stored::{StoredStem, locate_file, stored_stems};
use crate::keep::trial::{ClientTrials, KeptView, TrialFailure};
use crate::keep::views::HeldItem;
use crate::ledger::{DAMAGED_LEDGER, ItemSelection, Requester, SiteLedger};
use crate::proxy_slot::ProxySlot;

/// The time after which a scan reports what it has found so far, and may pause.
const STEP_TIME: Duration = Duration::from_secs(2);

/// A scan for lost files, which proceeds in steps, in the order of the items.
#[derive(Debug, Default, PartialEq)]
pub(super) struct LossScan {
    pub(super) items: ItemSelection,
    /// The items that are requested as by a client even if they have lost nothing.
    pub(super) to_try: ItemSelection,
    /// The last item of the previous step.
    pub(super) after: Option<ItemId>,
    /// The time that the previous steps have taken.
    pub(super) took: Duration,
}

/// The result of one step of a [`LossScan`].
#[derive(Debug, Default)]
pub(super) struct ScanStep {
    pub(super) damaged: BTreeMap<ItemId, ItemDamage>,
    /// The step's last item, or `None` if the scan has ended.
    pub(super) last: Option<ItemId>,
}

/// The missing files of one kept ledger item (a version or a set of paths).
#[derive(Debug, Default, PartialEq)]
pub(super) struct ItemDamage {
    /// The name under which the damaged item is kept, as shown to operators.
    pub(super) name: Text,
    /// The lost files, each with a flag that says which part is missing: `true` for the blob (the body stored under its digest), `false`
    /// for the response stored under the file's URL.
    pub(super) lost_files: Vec<(File, bool)>,
    /// The files that no configured route serves any more. They may still be in the cache.
    pub(super) unrouted_files: Vec<File>,
    /// Whether clients can still pull the whole item, because the lost responses can be served from its ledger record or from other
    /// responses.
    pub(super) is_complete: bool,
    pub(super) fault: Option<KeepFault>,
}

/// Updates for the ledger: maps a kept file's cache key to its current purge tags, if the ledger lists different tags.
type NewTags = BTreeMap<Text, BTreeSet<Text>>;

impl ItemDamage {
    pub(super) fn lost_stems(&self) -> impl Iterator<Item = StoredStem<'_>> {
        self.lost_files.iter().flat_map(|(file, is_blob)| {
            stored_stems(file).filter(|stored_stem| stored_stem.is_blob == *is_blob)
        })
    }
}

/// Adds the versions that an edit of another one can hide or reveal. An own model takes their name, and a removed version leaves them its
/// tags.
pub(super) fn with_affected_versions(ledger: &Ledger, mut edited: ItemSelection) -> ItemSelection {
    let ItemSelection::Only(ids) = &edited else { return edited };
    let causes: BTreeSet<_> = ids
        .iter()
        .filter(|id| ledger.item(id).is_none_or(Item::is_own))
        .filter_map(|id| Some((id.repository()?, ledger.item(id).is_none())))
        .collect();
    let affected = causes.into_iter().flat_map(|(repository, is_removal)| {
        ledger.versions(repository).filter(move |(_, item)| is_removal || !item.is_own())
    });
    let affected = affected.map(|(id, _)| id.clone()).collect();
    edited.add(ItemSelection::Only(affected));
    edited
}

/// Finds the damage of kept items, and records the purge tags of their files.
#[derive(Debug)]
pub(in crate::keep) struct LossScanner {
    pub(in crate::keep) ledger: Arc<SiteLedger>,
    pub(in crate::keep) proxy: ProxySlot,
    pub(in crate::keep) members: Arc<MemberCaches>,
    pub(in crate::keep) files: Arc<StoredFiles>,
    pub(in crate::keep) view: Arc<KeptView>,
}

impl LossScanner {
    /// Takes the next step of `scan`. Returns `None` if this member is out of date, or its disk is stalled.
    pub(super) async fn scan_for_damage(
        &self,
        scan: &LossScan,
    ) -> Result<Option<ScanStep>, StoreError> {
        let LossScan { items, to_try, after, .. } = scan;
        let started_at = Instant::now();
        let is_in_doubt =
            self.ledger.responses.missed_purge_count().is_some() || self.ledger.is_behind();
        if self.ledger.cluster().is_some_and(|cluster| is_in_doubt || !cluster.may_serve()) {
            return Ok(None);
        }
        let routes = self.proxy.routes();
        let mut step = ScanStep::default();
        let mut new_tags = NewTags::new();
        let mut next_item = next_held_item(&self.ledger, items, after.as_ref());
        let mut trials = ClientTrials::default();
        while let Some(item) = next_item {
            let mut damage = self.damage_of(&routes, &item, &mut new_tags).await?;
            next_item = next_held_item(&self.ledger, items, Some(&item.id));
            let has_losses = !damage.lost_files.is_empty() || !damage.unrouted_files.is_empty();
            // Only a version has a record that can stand in for a lost response.
            let may_be_served = damage.lost_files.is_empty() || item.id.repository().is_some();
            if may_be_served
                && *item.name != *DAMAGED_LEDGER
                && (has_losses || to_try.contains(&item.id))
            {
                let lost_keys: Vec<_> =
                    damage.lost_files.iter().map(|(file, _)| file.key.to_string()).collect();
                match trials.run(&self.view, &item.id, &lost_keys).await {
                    Ok(()) => damage.is_complete = damage.unrouted_files.is_empty(),
                    Err(TrialFailure::Fault(fault)) => damage.fault = Some(fault),
                    Err(TrialFailure::Unknown) => return Ok(None),
                }
            }
            if has_losses || damage.fault.is_some() {
                step.damaged.insert(item.id.clone(), damage);
            }
            if next_item.is_some() && started_at.elapsed() >= STEP_TIME {
                step.last = Some(item.id);
                break;
            }
        }
        self.record_tags(new_tags).await;
        Ok(Some(step))
    }

    async fn damage_of(
        &self,
        routes: &Routes,
        item: &HeldItem,
        new_tags: &mut NewTags,
    ) -> Result<ItemDamage, StoreError> {
        if *item.name == *DAMAGED_LEDGER {
            return Ok(ItemDamage {
                name: item.name.clone(),
                unrouted_files: item.files.clone(),
                ..ItemDamage::default()
            });
        }
        let mut lost_stems = Vec::new();
        let mut unrouted_files = Vec::new();
        let is_unrouted = |file: &&File| {
            !file.url.is_empty()
                && self.members.owns(&file.key)
                && locate_file(routes, file).is_none()
        };
        let responses = &self.ledger.responses;
        for files in item.files.chunks(MAX_CONCURRENT_READS) {
            unrouted_files.extend(files.iter().filter(is_unrouted).cloned());
            let parts: Vec<_> = files
                .iter()
                .flat_map(stored_stems)
                .filter(|stored_stem| self.members.owns(stored_stem.stem))
                .collect();
            let contents = join_all(
                parts.iter().map(|stored_stem| responses.summarize_stem(stored_stem.stem)),
            )
            .await;
            for (stored_stem, content) in parts.into_iter().zip(contents) {
                let content = content?;
                let file = stored_stem.file;
                if !stored_stem.is_stored_in(&content) {
                    lost_stems.push(stored_stem);
                } else if !stored_stem.is_blob
                    && !content
                        .tags
                        .iter()
                        .map(String::as_str)
                        .eq(file.purge_tags.iter().map(|tag| &**tag))
                {
                    new_tags.insert(
                        file.key.clone(),
                        content.tags.into_iter().map(Text::from).collect(),
                    );
                }
            }
            tokio::task::consume_budget().await;
        }
        if self.ledger.cluster().is_some() {
            lost_stems = self.files.lost_everywhere(lost_stems).await;
        }
        Ok(ItemDamage {
            name: item.name.clone(),
            lost_files: lost_stems
                .into_iter()
                .map(|stored_stem| (stored_stem.file.clone(), stored_stem.is_blob))
                .collect(),
            unrouted_files,
            ..ItemDamage::default()
        })
    }

    /// Records the purge tags of kept files in the ledger, so that a purge by tag finds a file even while its disk or member is offline.
    async fn record_tags(&self, tags: NewTags) {
        if tags.is_empty() || self.ledger.sync_state() != LedgerSyncState::Current {
            return;
        }
        let action = Action::Commit(None, Command::Retag(tags));
        if let Err(error) = self.ledger.commit(Requester::default().stamp(now_ms()), action).await {
            tracing::debug!(%error, "the ledger does not know the tags of some kept files yet");
        }
    }
}

/// Returns the next eviction-protected version or path in `selection` after the ID `previous_id`, or the first one if `previous_id` is
/// `None`.
pub(super) fn next_held_item(
    ledger: &SiteLedger,
    selection: &ItemSelection,
    previous_id: Option<&ItemId>,
) -> Option<HeldItem> {
    HeldItem::next_after(&ledger.read(), selection, previous_id)
}

/// Iterates over the stems (key prefixes) of all kept files, locking the ledger for one item at a time. May yield duplicates.
pub(super) fn held_stems(ledger: &SiteLedger) -> impl Iterator<Item = Text> {
    let selection = ItemSelection::All;
    let first = next_held_item(ledger, &selection, None);
    let items = successors(first, move |item| next_held_item(ledger, &selection, Some(&item.id)));
    items.flat_map(|item| item.files).flat_map(|file| [file.blob, Some(file.key)]).flatten()
}
