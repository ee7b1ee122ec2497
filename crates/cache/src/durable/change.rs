//! Changes to the index: what the committer journals and then makes visible.
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::error::CacheError;
use crate::format::location::Location;
use crate::format::rule::PurgeRule;
use crate::meta::Version;
use crate::state::catalog::Catalog;
use crate::state::claim::{NewPart, PartsGuard};
use crate::state::description::ExtentDescription;
use crate::state::rules::{PurgeTally, UploadPurgeGuard};

/// The precondition of an index change: the location that the key must currently point to. `Is(None)` requires the key to be absent.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ExpectedExtent {
    Any,
    Is(Option<Location>),
}

/// The result of committing an index change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommitOutcome {
    /// Whether the change took effect.
    pub(crate) applied: bool,
    /// The key's location in the cache file before the change, if the key was in the index.
    pub(crate) previous_location: Option<Location>,
    /// The version of the new object, if an insert took effect.
    pub(crate) version: Option<Version>,
}

/// The channel on which the commit thread sends the result of an index change to its caller.
pub(crate) type CommitReply = oneshot::Sender<Result<CommitOutcome, CacheError>>;

/// A change to the index.
#[derive(Debug)]
pub(crate) enum IndexChange {
    /// Points a key to a newly written object. `upload` is a guard that lets concurrent purges apply to the object before it is in the
    /// index. The guard is held until this change is applied or rejected.
    Insert {
        description: Arc<ExtentDescription>,
        current: ExpectedExtent,
        upload: UploadPurgeGuard,
        /// The newly written parts of a large body, if any. Parts that are not in the index yet are committed together with the object.
        parts_guard: Option<PartsGuard>,
        /// Whether this is a metadata-only update, which reuses the stored body of the replaced object.
        renews: bool,
    },
    /// Inserts parts of a large body before the object itself is committed. Also used for the cache's internal data.
    InsertParts(Vec<NewPart>),
    /// Removes the body parts of an object that no longer exists, by their key hashes.
    RemoveParts(Vec<u64>),
    Move {
        hash: u64,
        from: Location,
        to: Location,
        units: u64,
    },
    Remove {
        hash: u64,
        current: ExpectedExtent,
        why: RemovalCause,
    },
    FreeSegment {
        seq: u64,
        first: u32,
    },
    /// Activates a prefix or tag purge. The committer assigns `rule.generation`, the purge's sequence number.
    Purge {
        rule: PurgeRule,
        tally: Arc<PurgeTally>,
    },
}

impl IndexChange {
    /// Creates a no-op change that forces all earlier changes to be flushed. It removes a key that cannot exist.
    pub(crate) fn flush(catalog: &Catalog) -> Self {
        Self::Remove {
            hash: catalog.hash("\0flush"),
            current: ExpectedExtent::Any,
            why: RemovalCause::SilentFlushed,
        }
    }

    pub(super) fn outcome(
        &self,
        applied: bool,
        previous_location: Option<Location>,
    ) -> CommitOutcome {
        let version = match self {
            Self::Insert { description, .. } if applied => Some(description.version),
            _ => None,
        };
        CommitOutcome { applied, previous_location, version }
    }
}

/// Why an object is removed from the index. The cause determines whether the commit thread flushes the journal, updates counters and
/// notifies the cache's event observers. If the caller sent the notifications instead, they could arrive out of order, or be lost when the
/// caller is cancelled.
#[derive(Debug)]
pub(crate) enum RemovalCause {
    /// Background cleanup after a prefix or tag purge. The purge itself is already durable, and observers were notified of it.
    Swept,
    /// The caller no longer needs the object. The removal does not flush the journal, and observers are not notified.
    Discarded,
    /// The object is evicted because part of its body is being evicted. The cache's event observers are notified, but the journal is not
    /// flushed. If a crash undoes the removal, the body is incomplete, so a lookup still misses.
    Evicted { key: String },
    /// A removal that flushes the journal but does not notify observers. Used to retry a client's failed removal or purge, to remove a
    /// duplicate from a second disk, and to force a flush.
    SilentFlushed,
    /// A client removes the key. `live` is true if the key had a readable object.
    Removed { key: String, live: bool },
    /// A client purges the key. `live` is true if the key had an object that appears in listings.
    Purged { key: String, live: bool },
}
