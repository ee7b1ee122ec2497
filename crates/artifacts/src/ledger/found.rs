//! [`LoadedKeeps`]: classifies the keeps (durable entries) found in a cache, and rebuilds the ledger from them. It does no I/O.
use std::collections::BTreeSet;

use straightway_cache::Keep;
use straightway_ledger::{
    Action, Addition, Change, ChangeStamp, Command, Discard, File, HoldOwner, ItemId, Ledger,
    NewHold, Text, VersionVector,
};

use super::ids::{blank_ledger, new_id};
use super::legacy::{LegacyCacheKeeps, migrate};
use super::protection::EvictionProtection;
use super::store::{LedgerLoadError, StoredRecords};
use crate::error::KeepError;
use crate::placement::StemClaim;

/// The name of the placeholder keep (an entry that protects files from eviction) that is created when both stored copies of the ledger are
/// damaged. It covers every key that was protected before the damage.
pub const DAMAGED_LEDGER: &str = "damaged-ledger";
/// A dummy cache key that serves as a flag in the placeholder keep [`DAMAGED_LEDGER`]. If it is present, the lost ledger may have listed
/// models imported from local folders.
const LOST_OWN_NAMES: &str = "\u{1}own-names";

#[derive(Debug, Default)]
pub(super) struct LoadedKeeps {
    pub(super) records: StoredRecords,
    pub(super) protection: EvictionProtection,
    pub(super) legacy: LegacyCacheKeeps,
}

/// The result of loading the persisted ledger: the ledger, and the response deletions that a crash may have interrupted. `Ok(None)` if no
/// ledger was ever stored.
type ReplayResult = Result<Option<(Ledger, BTreeSet<Discard>)>, LedgerLoadError>;

#[derive(Debug)]
pub(super) struct LoadedLedger {
    pub(super) ledger: Ledger,
    pub(super) source: LedgerSource,
    /// The response deletions that a crash may have interrupted, and that must be repeated.
    pub(super) pending_discards: BTreeSet<Discard>,
}

/// How the ledger was obtained at startup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LedgerSource {
    Nothing,
    Store,
    /// Migrated from the keeps (eviction exemptions) that an earlier release created on this node.
    OwnKeeps,
    /// Migrated from the keeps (eviction exemptions) that an earlier release copied from a cluster. The cluster may have changed them
    /// since.
    ClusterKeeps,
    /// Rebuilt from the cache's list of protected keys, because the stored ledger is damaged.
    Salvage,
}

impl LoadedKeeps {
    pub(super) fn add(&mut self, keep: Keep) {
        if let Some(keep) =
            self.records.try_consume(keep).and_then(|keep| self.protection.try_consume(keep))
        {
            self.legacy.add(&keep);
        }
    }

    /// Rebuilds the ledger from the entries found in the cache. Fails if a later release wrote the ledger.
    pub(super) fn rebuild_ledger(&self) -> Result<LoadedLedger, KeepError> {
        self.ledger_from(replay(&self.records))
    }

    /// Builds the startup ledger from `replay_result`, the result of [`replay`]. Salvages a damaged ledger and migrates legacy keeps.
    /// Fails if a newer release wrote the ledger.
    pub(super) fn ledger_from(
        &self,
        replay_result: ReplayResult,
    ) -> Result<LoadedLedger, KeepError> {
        let (mut ledger, mut source, pending_discards) = match replay_result {
            Ok(Some((ledger, pending_discards))) => (ledger, LedgerSource::Store, pending_discards),
            Ok(None)
                if self.protection.is_empty()
                    || self.records.is_provisional()
                    || !self.legacy.is_empty() =>
            {
                (blank_ledger(), LedgerSource::Nothing, BTreeSet::new())
            }
            Ok(None) | Err(LedgerLoadError::Damaged) => {
                (self.salvage(), LedgerSource::Salvage, BTreeSet::new())
            }
            Err(LedgerLoadError::Newer) => return Err(KeepError::NewerLedger),
        };
        if !self.legacy.is_empty() && !self.records.replaces_legacy_keeps() {
            migrate(&mut ledger, self.legacy.records());
            source = if self.legacy.is_from_cluster() {
                LedgerSource::ClusterKeeps
            } else {
                LedgerSource::OwnKeeps
            };
        }
        Ok(LoadedLedger { ledger, source, pending_discards })
    }

    fn salvage(&self) -> Ledger {
        let file = |(key, claim): (&Text, StemClaim)| File {
            key: key.clone(),
            bytes: claim.bytes(),
            ..File::default()
        };
        let own_names_marker = self
            .records
            .may_have_had_own_names()
            .then(|| File { key: LOST_OWN_NAMES.into(), ..File::default() });
        let files = self.protection.claims().map(file).chain(own_names_marker).collect();
        let hold = NewHold {
            owner: HoldOwner::Unknown,
            name: DAMAGED_LEDGER.into(),
            typed_names: BTreeSet::new(),
            length_ms: None,
        };
        let additions = vec![Addition {
            files,
            hold: Some(hold),
            ..Addition::to(ItemId::Paths(DAMAGED_LEDGER.into()))
        }];
        let command = Command::Add {
            additions,
            as_of: VersionVector::default(),
            addresses: Vec::new(),
            preconditions: Vec::new(),
        };
        let mut ledger = Ledger::new(new_id());
        drop(ledger.apply(Change {
            stamp: ChangeStamp::default(),
            action: Action::Commit(None, command),
        }));
        ledger
    }
}

/// Rebuilds the ledger from its persisted snapshot and changes. Can be slow for a large ledger.
pub(super) fn replay(records: &StoredRecords) -> ReplayResult {
    let Some((head, stream)) = records.reassemble()? else { return Ok(None) };
    let json = simdutf8::basic::from_utf8(&stream).map_err(|error| report_damage(&error))?;
    let (ledger, effects) = Ledger::replay(json).map_err(|error| report_damage(&error))?;
    Ok(Some((ledger, if head.is_finished { BTreeSet::new() } else { effects.discards })))
}

fn report_damage(error: &impl std::fmt::Display) -> LedgerLoadError {
    tracing::warn!(%error, "the stored ledger cannot be read");
    LedgerLoadError::Damaged
}

/// Whether `ledger` was rebuilt after damage, that is, whether it contains the keep [`DAMAGED_LEDGER`].
pub(super) fn is_salvaged(ledger: &Ledger) -> bool {
    ledger.item(&ItemId::Paths(DAMAGED_LEDGER.into())).is_some()
}

/// Whether a damaged ledger may have lost its list of models imported from local folders. If so, every model name must be treated as a
/// possible local import.
pub(super) fn has_lost_own_names(ledger: &Ledger) -> bool {
    ledger.uses(LOST_OWN_NAMES)
}
