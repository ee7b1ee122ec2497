//! [`FoundKeeps`]: the keeps of a cache, and the ledger that follows from them. It does no I/O.
use std::collections::BTreeSet;

use straightway_cache::Keep;
use straightway_ledger::{
    Action, Addition, Change, Command, Discard, File, ItemId, Ledger, NewHold, Owner, Position,
    Stamp, Text,
};

use super::ids::{blank, new_id};
use super::legacy::{LegacyNotes, migrate};
use super::protection::EvictionProtection;
use super::store::{StoredRecords, UnreadableLedger};
use crate::placement::StemClaim;

/// The name of the keep that stands in for a ledger of which both copies are damaged. It has all that the cache has protected.
pub const DAMAGED_LEDGER: &str = "damaged-ledger";
/// The key of a file of the keep [`DAMAGED_LEDGER`], if there were own names. No response has it.
const LOST_OWN_NAMES: &str = "\u{1}own-names";

#[derive(Debug, Default)]
pub(super) struct FoundKeeps {
    pub(super) records: StoredRecords,
    pub(super) protection: EvictionProtection,
    pub(super) legacy: LegacyNotes,
}

/// The ledger in the records, with the discards that a crash may have interrupted. `None`: there has never been one.
type Replayed = Result<Option<(Ledger, BTreeSet<Discard>)>, UnreadableLedger>;

#[derive(Debug)]
pub(super) struct FoundLedger {
    pub(super) ledger: Ledger,
    pub(super) source: LedgerSource,
    /// The discards that a crash may have interrupted.
    pub(super) unfinished: BTreeSet<Discard>,
}

/// Where a ledger comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LedgerSource {
    Nothing,
    Store,
    /// Keeps that an earlier release has made on this node.
    OwnKeeps,
    /// Keeps that an earlier release has copied from a cluster, which may have changed them since.
    ClusterKeeps,
    /// The protected keys of a damaged ledger.
    Salvage,
}

impl FoundKeeps {
    pub(super) fn add(&mut self, keep: Keep) {
        if let Some(keep) = self.records.take(keep).and_then(|keep| self.protection.take(keep)) {
            self.legacy.add(&keep);
        }
    }

    /// The ledger that follows from the keeps. `None`: a later release has written it.
    pub(super) fn ledger(&self) -> Option<FoundLedger> {
        self.ledger_from(replay(&self.records))
    }

    /// As [`Self::ledger`], for records that were replayed already.
    pub(super) fn ledger_from(&self, stored: Replayed) -> Option<FoundLedger> {
        let (mut ledger, mut source, unfinished) = match stored {
            Ok(Some((ledger, unfinished))) => (ledger, LedgerSource::Store, unfinished),
            Ok(None)
                if self.protection.is_empty()
                    || self.records.is_provisional()
                    || !self.legacy.is_empty() =>
            {
                (blank(), LedgerSource::Nothing, BTreeSet::new())
            }
            Ok(None) | Err(UnreadableLedger::Damaged) => {
                (self.salvage(), LedgerSource::Salvage, BTreeSet::new())
            }
            Err(UnreadableLedger::Newer) => return None,
        };
        if !self.legacy.is_empty() && !self.records.replaces_legacy_keeps() {
            migrate(&mut ledger, self.legacy.records());
            source = if self.legacy.is_of_cluster() {
                LedgerSource::ClusterKeeps
            } else {
                LedgerSource::OwnKeeps
            };
        }
        Some(FoundLedger { ledger, source, unfinished })
    }

    fn salvage(&self) -> Ledger {
        let file = |(key, claim): (&Text, StemClaim)| File {
            key: key.clone(),
            bytes: claim.bytes(),
            ..File::default()
        };
        let own_names = self
            .records
            .may_have_had_own_names()
            .then(|| File { key: LOST_OWN_NAMES.into(), ..File::default() });
        let files = self.protection.claims().map(file).chain(own_names).collect();
        let hold = NewHold {
            owner: Owner::Unknown,
            name: DAMAGED_LEDGER.into(),
            typed_names: BTreeSet::new(),
            length_ms: None,
        };
        let additions = vec![Addition {
            files,
            hold: Some(hold),
            ..Addition::to(ItemId::Paths(DAMAGED_LEDGER.into()))
        }];
        let command = Command::Add { additions, as_of: Position::default(), addresses: Vec::new() };
        let mut ledger = Ledger::new(new_id());
        drop(
            ledger.apply(Change { stamp: Stamp::default(), action: Action::Commit(None, command) }),
        );
        ledger
    }
}

/// Rebuilds the ledger from its stored records. The time grows with its size.
pub(super) fn replay(records: &StoredRecords) -> Replayed {
    let Some((head, stream)) = records.stream()? else { return Ok(None) };
    let json = simdutf8::basic::from_utf8(&stream).map_err(|_| UnreadableLedger::Damaged)?;
    let (ledger, effects) = Ledger::replay(json).ok_or(UnreadableLedger::Damaged)?;
    Ok(Some((ledger, if head.is_finished { BTreeSet::new() } else { effects.discards })))
}

/// Whether a ledger has the keep that stands in for a damaged ledger.
pub(super) fn is_salvaged(ledger: &Ledger) -> bool {
    ledger.item(&ItemId::Paths(DAMAGED_LEDGER.into())).is_some()
}

/// Whether any name of a hub may be an own one, because the ledger that knew them is damaged.
pub(super) fn has_lost_own_names(ledger: &Ledger) -> bool {
    ledger.uses(LOST_OWN_NAMES)
}
