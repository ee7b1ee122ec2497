//! `history`: the entries of the ledger's history that concern a name.
mod filter;

use serde::{Deserialize, Serialize};
use straightway_ledger::HistoryEntry;
pub use straightway_ledger::{HistoryAction, HistoryItem, HoldLength};
use straightway_proxy::Routes;

use self::filter::Filter;
use crate::error::KeepError;
use crate::service::Artifacts;

/// Which entries are wanted.
#[derive(Debug, Clone, Default)]
pub struct HistoryRequest {
    /// A name, the beginning of names, a path, or any part of a name. An empty one selects all.
    pub name: String,
    /// Whether a whole name is never read as a beginning.
    pub is_exact: bool,
    /// Most entries of the answer.
    pub limit: usize,
    /// Whether the answer has tokens and addresses.
    pub shows_clients: bool,
}

/// The answer of `/api/changes`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeList {
    /// The newest first.
    pub changes: Vec<ListedChange>,
    /// Their number without the limit.
    pub total: usize,
    /// The time of the latest entry that the history has dropped.
    pub dropped_until_ms: Option<u64>,
    /// As in the request.
    pub shows_clients: bool,
    /// `false`: this member may lack the latest changes of its cluster.
    pub is_current: bool,
}

/// One entry of the history.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedChange {
    /// The number of the change in the ledger.
    pub number: u64,
    /// In milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// What has happened.
    pub action: HistoryAction,
    /// The name of the operator's token.
    pub token: Option<String>,
    /// The address of the operator's client.
    pub client: Option<String>,
    /// What a removal or a purge has named.
    pub target: Option<String>,
    /// Those of its versions and held paths that the request selects.
    pub artifacts: Vec<HistoryItem>,
    /// The number of those for which the entry had no room.
    pub more_artifacts: usize,
}

impl Artifacts {
    /// Reads the history. A member that is cut off answers with the entries that it has.
    ///
    /// # Errors
    /// [`KeepError::Invalid`] if the name is malformed.
    pub async fn history(&self, request: HistoryRequest) -> Result<ChangeList, KeepError> {
        let ledger = self.keeps.ledger.clone();
        let is_current = ledger.require_current().await.is_ok();
        let routes = self.keeps.routes();
        let listing = self.keeps.ledger.runtime.spawn_blocking(move || {
            let entries = ledger.copy.read().history().entries();
            let dropped_until_ms = ledger.copy.read().history().dropped_until_ms();
            select(entries, &request, &routes).map(|changes| ChangeList {
                total: changes.len(),
                changes: changes.into_iter().rev().take(request.limit).collect(),
                dropped_until_ms,
                shows_clients: request.shows_clients,
                is_current,
            })
        });
        listing.await.map_err(|_| KeepError::STOPPING)?
    }
}

fn select(
    entries: Vec<HistoryEntry>,
    request: &HistoryRequest,
    routes: &Routes,
) -> Result<Vec<ListedChange>, KeepError> {
    let filter = Filter::read(&request.name, request.is_exact, &entries, routes)
        .map_err(|error| KeepError::Invalid(error.to_string()))?;
    let shown = |text: Option<&str>| text.filter(|_| request.shows_clients).map(str::to_owned);
    let listed = |entry: HistoryEntry| ListedChange {
        number: entry.number(),
        time_ms: entry.time_ms,
        action: entry.action,
        token: shown(entry.token.as_deref()),
        client: shown(entry.client.as_deref()),
        target: entry.target.as_ref().map(ToString::to_string),
        more_artifacts: entry.omitted_items,
        artifacts: entry.items,
    };
    Ok(entries.into_iter().filter_map(|entry| filter.narrow(entry, routes)).map(listed).collect())
}
