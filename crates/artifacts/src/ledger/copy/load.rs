//! Reads the ledger and the protected keys from the cache at a start.
use std::collections::HashMap;

use straightway_ledger::Text;
use straightway_proxy::key::ResponseKey;

use super::run_blocking;
use crate::error::KeepError;
use crate::ledger::found::{LoadedKeeps, LoadedLedger, replay};
use crate::ledger::protection::EvictionProtection;
use crate::ledger::store::StoredRecords;
use crate::placement::StemClaim;
use crate::storage::KeepStorage;

/// Rebuilds the ledger from the cache's durable entries (keeps). Some entries hold the ledger's records, and others list the keys protected
/// from eviction. Replaying the records runs concurrently with reading the other entries.
pub(super) async fn read_keeps(
    storage: &KeepStorage,
    is_member: bool,
) -> Result<(LoadedKeeps, LoadedLedger), KeepError> {
    let (record_names, other_names): (Vec<_>, Vec<_>) =
        storage.disks.keep_names().into_iter().partition(|name| StoredRecords::is_record(name));
    let replay_records = async {
        let records = StoredRecords::read(storage, record_names).await?;
        run_blocking(|| (replay(&records), records)).await
    };
    let read_others = async {
        let mut found_keeps = LoadedKeeps::default();
        found_keeps.protection.reserve_for(&other_names);
        for name in &other_names {
            if let Some(keep) = storage.read_keep(name).await? {
                found_keeps.add(keep);
            }
        }
        Ok::<_, KeepError>(found_keeps)
    };
    let (replay_result, found_keeps) = tokio::join!(replay_records, read_others);
    let (stored_ledger, records) = replay_result?;
    let mut found_keeps = LoadedKeeps { records, ..found_keeps? };
    let lost_count = storage.disks.lost_keep_count();
    found_keeps.protection.may_have_gaps = lost_count > 0;
    // The loss of a ledger takes two records. Any further one may have listed protected keys.
    if lost_count > 2
        && !is_member
        && found_keeps.legacy.is_empty()
        && !matches!(stored_ledger, Ok(Some(_)))
    {
        protect_all_responses(storage, &mut found_keeps.protection).await;
    }
    let (ledger, found_keeps) =
        run_blocking(|| (found_keeps.ledger_from(stored_ledger), found_keeps)).await?;
    Ok((found_keeps, ledger?))
}

/// Protects each stored response, because nothing tells any more which ones were kept.
async fn protect_all_responses(storage: &KeepStorage, protection: &mut EvictionProtection) {
    let mut bytes_by_stem = HashMap::<Text, u64>::new();
    let mut objects = storage.disks.walk();
    while let Some(object) = objects.next().await {
        if let Ok(object) = object
            && let Some(key) = ResponseKey::parse_if_response(&object.key)
            && !storage.disks.is_kept(&object.key)
        {
            *bytes_by_stem.entry(key.kept_stem().into()).or_default() += object.len;
        }
    }
    for (stem, bytes) in bytes_by_stem {
        protection.set(&stem, Some(StemClaim::Here(bytes)));
    }
}
