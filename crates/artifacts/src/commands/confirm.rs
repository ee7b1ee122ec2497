//! `confirm`: the operator accepts the ledger and the disks that this node has found at its start.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::error::KeepError;
use crate::keep::Keeps;
use crate::ledger::{SiteLedger, UnexpectedLedger, run_detached};

/// The answer of `POST /api/confirm`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Confirmation {
    /// Whether the node had expected another ledger.
    pub ledger: bool,
    /// The former own models for which the hubs are asked again.
    pub freed_names: Vec<String>,
    /// The cache files that are in use now, although their folders looked like empty mount points.
    pub disks: Vec<String>,
}

/// Reports an unexpected ledger, and runs `confirm`.
#[derive(Debug)]
pub struct Confirmer {
    ledger: Arc<SiteLedger>,
}

impl Confirmer {
    pub(crate) fn new(keeps: &Keeps) -> Self {
        Self { ledger: keeps.ledger.clone() }
    }

    /// How the ledger differs from the one of the node's earlier runs, until the operator confirms it.
    pub fn unexpected_ledger(&self) -> Option<UnexpectedLedger> {
        self.ledger.unexpected()
    }

    /// Brings the node's note of its ledger up to date. Call it before a stop, because the note lags.
    #[inline(never)]
    pub fn write_notes(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.ledger.write_notes())
    }

    /// Ends the node's wait for its former ledger and for unmounted disks. It ends no keep, and does not concern other members.
    ///
    /// # Errors
    /// A cache file cannot be created. The ledger is not confirmed then.
    #[inline(never)]
    pub fn confirm(&self) -> BoxFuture<'_, Result<Confirmation, KeepError>> {
        let ledger = self.ledger.clone();
        Box::pin(run_detached(async move {
            let disks = ledger.copy.storage.disks.accept_new_disks().await.map_err(|error| {
                KeepError::Conflict(format!(
                    "a new disk cannot be used ({error}); check it, or leave it out of --cache"
                ))
            })?;
            let freed_names =
                if ledger.unexpected().is_some() { ledger.confirm().await } else { None };
            Ok(Confirmation {
                ledger: freed_names.is_some(),
                freed_names: freed_names.iter().flatten().map(ToString::to_string).collect(),
                disks: disks.iter().map(|path| path.display().to_string()).collect(),
            })
        }))
    }
}
