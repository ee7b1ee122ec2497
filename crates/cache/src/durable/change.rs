//! Changes to the index: what the committer journals and then makes visible.
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::error::CacheError;
use crate::format::location::Location;
use crate::format::rule::PurgeRule;
use crate::meta::Version;
use crate::state::catalog::Catalog;
use crate::state::claim::{BodyClaim, NewPart};
use crate::state::description::Description;
use crate::state::rules::{PurgeTally, UploadTicket};

/// The current extent that a key must have for a change to take effect.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ExpectedExtent {
    Any,
    Is(Option<Location>),
}

/// The outcome of a change.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommitOutcome {
    /// Whether the change took effect.
    pub(crate) applied: bool,
    /// The previous location in the index.
    pub(crate) previous: Option<Location>,
    /// The version of the new object, if an insert took effect.
    pub(crate) version: Option<Version>,
}

/// The sending end for the outcome of a change.
pub(crate) type CommitReply = oneshot::Sender<Result<CommitOutcome, CacheError>>;

/// A change to the index.
#[derive(Debug)]
pub(crate) enum IndexChange {
    /// Points a key to a new extent. `upload` is dropped when the change is rejected, or after the object is in the
    /// index. Until then, a purge covers it.
    Insert {
        description: Arc<Description>,
        current: ExpectedExtent,
        upload: UploadTicket,
        /// The new parts of the object's body, if any. The last of them are committed with the object.
        claim: Option<BodyClaim>,
        /// Whether the new object takes over the body of the object that it replaces.
        renews: bool,
    },
    /// Inserts parts of a body whose record is committed later, or a blob.
    Parts(Vec<NewPart>),
    /// Removes parts whose record is gone, by their hashes.
    DropParts(Vec<u64>),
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
    Free {
        seq: u64,
        first: u32,
    },
    /// Puts a purge rule in force. The committer sets the generation of the rule.
    Purge {
        rule: PurgeRule,
        tally: Arc<PurgeTally>,
    },
}

impl IndexChange {
    /// A change that only forces a flush of all earlier ones. It removes a key that no object has.
    pub(crate) fn flush(catalog: &Catalog) -> Self {
        Self::Remove {
            hash: catalog.hash("\0flush"),
            current: ExpectedExtent::Any,
            why: RemovalCause::Overdue,
        }
    }

    pub(super) fn outcome(&self, applied: bool, previous: Option<Location>) -> CommitOutcome {
        let version = match self {
            Self::Insert { description, .. } if applied => Some(description.version),
            _ => None,
        };
        CommitOutcome { applied, previous, version }
    }
}

/// Why an object leaves the index. The committer itself flushes, counts and reports a requested removal. If the caller
/// did so, a later store of the key could be reported first, and a cancelled caller would lose the event.
#[derive(Debug)]
pub(crate) enum RemovalCause {
    /// The object is covered by a purge that is durable and was reported.
    Swept,
    /// The caller no longer uses the key. Neither flushed nor reported.
    Discarded,
    /// One of the object's parts is evicted. Reported, but not flushed, because the rest of the object is a miss after a crash.
    Evicted { key: String },
    /// A removal or purge by a client has failed, and is repeated. Flushed, but not reported, because the client got an error.
    Overdue,
    /// A client removes the key. `live`: a readable object was found.
    Removed { key: String, live: bool },
    /// A client purges the key. `live`: an object that lists show was found.
    Purged { key: String, live: bool },
}
