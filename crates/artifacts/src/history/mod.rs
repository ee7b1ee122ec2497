//! The `history` command, which lists the recorded ledger changes that match an artifact name or search text.
mod dates;
mod filter;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
pub use straightway_ledger::{HistoryAction, HistoryItem, HoldLength};
use straightway_ledger::{HistoryEntry, HistoryTarget, Purge};
use straightway_mirrors::{ArtifactName, NameError};
use straightway_proxy::Routes;

pub use self::dates::VersionDates;
use self::filter::HistoryFilter;
use crate::error::KeepError;
use crate::keep::Keeps;
use crate::ledger::SiteLedger;
use crate::proxy_slot::ProxySlot;

/// The placeholder that replaces a purged key, prefix or tag for users who may not see it.
const WITHHELD: &str = "(withheld)";

/// A query for entries of the change history.
#[derive(Debug, Clone, Default)]
pub struct HistoryRequest {
    /// The search text: an artifact name, a name prefix, a path, or a substring of a name. An empty string matches all entries.
    pub name: String,
    /// Whether a complete artifact name must match exactly, with no fallback to prefix matching.
    pub is_exact: bool,
    /// Maximum number of entries to return.
    pub limit: usize,
    /// Whether the response includes sensitive details: token names, client addresses, kept paths and purged keys.
    pub shows_clients: bool,
}

/// The answer of `/api/changes`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ChangeList {
    /// The matching changes, the newest first.
    pub changes: Vec<ListedChange>,
    /// The number of matching changes before the request's `limit` was applied.
    pub total: usize,
    /// The latest prefix purge that covers the requested name but is too broad to be listed in `changes`. It may or may not have removed
    /// cached files of the artifact.
    pub wider_purge: Option<ListedChange>,
    /// The time of the newest entry that was trimmed from the history, in milliseconds since the Unix epoch. The history is incomplete up
    /// to this time.
    pub dropped_until_ms: Option<u64>,
    /// Whether the entries include sensitive details: token names, client addresses, kept paths and purged keys.
    pub shows_clients: bool,
    /// Whether this member is known to have the cluster's latest changes.
    pub is_current: bool,
}

/// One entry of the history.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedChange {
    /// The change's sequence number in the ledger.
    pub number: u64,
    /// The time of the change, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The kind of change, such as an import or a removal.
    pub action: HistoryAction,
    /// The name of the operator's token.
    pub token: Option<String>,
    /// The address of the operator's client.
    pub client: Option<String>,
    /// The name, key, prefix or tag that was given to a removal or purge.
    pub target: Option<String>,
    /// The versions and kept paths that the change affected, filtered by the request.
    pub artifacts: Vec<HistoryItem>,
    /// The number of affected artifacts that were omitted because of the entry's size limit.
    pub more_artifacts: usize,
}

/// Runs `history`.
#[derive(Debug)]
pub struct History {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
}

impl History {
    pub(crate) fn new(keeps: &Keeps) -> Self {
        Self { ledger: keeps.ledger.clone(), proxy: keeps.proxy.clone() }
    }

    /// Returns the history entries that match `request`. A partitioned member returns its local entries, which may be out of date.
    ///
    /// # Errors
    /// [`KeepError::Invalid`] if the name is malformed.
    #[inline(never)]
    pub fn history(&self, request: HistoryRequest) -> BoxFuture<'_, Result<ChangeList, KeepError>> {
        Box::pin(async move {
            let ledger = self.ledger.clone();
            let is_current = ledger.require_current().await.is_ok();
            let routes = self.proxy.routes();
            let listing = self.ledger.runtime.spawn_blocking(move || {
                let entries = ledger.read().history().entries();
                let dropped_until_ms = ledger.read().history().dropped_until_ms();
                select(entries, &request, &routes).map(|(changes, wider_purge)| ChangeList {
                    total: changes.len(),
                    changes: changes.into_iter().rev().take(request.limit).collect(),
                    wider_purge,
                    dropped_until_ms,
                    shows_clients: request.shows_clients,
                    is_current,
                })
            });
            listing.await.map_err(|_| KeepError::STOPPING)?
        })
    }
}

/// Returns `(matches, wider purge)`. The matches are the entries that match `request`, oldest first. The wider purge is the latest entry
/// that does not match, but that purged a prefix covering the requested name.
fn select(
    entries: Vec<HistoryEntry>,
    request: &HistoryRequest,
    routes: &Routes,
) -> Result<(Vec<ListedChange>, Option<ListedChange>), KeepError> {
    // Redact before filtering. Otherwise a user could discover hidden text by seeing which searches match.
    let entries = if request.shows_clients {
        entries
    } else {
        entries.into_iter().map(redact_entry).collect()
    };
    let filter = HistoryFilter::parse(&request.name, request.is_exact, &entries, routes)
        .map_err(|error| KeepError::Invalid(error.to_string()))?;
    let mut changes = Vec::new();
    let mut wider_purge = None;
    for mut entry in entries {
        if filter.narrow(&mut entry, routes) {
            changes.push(to_listed_change(entry));
        } else if filter.is_covered_by(&entry, routes) {
            wider_purge = Some(entry);
        }
    }
    Ok((changes, wider_purge.map(to_listed_change)))
}

/// Redacts `entry` for users without a token. Purged keys are hidden too, because a URL may have been purged to keep it secret.
fn redact_entry(mut entry: HistoryEntry) -> HistoryEntry {
    entry.token = None;
    entry.client = None;
    entry
        .items
        .retain(|item| !matches!(ArtifactName::parse_prefix(&item.name), Err(NameError::NoKind)));
    if let Some(HistoryTarget::Purge(Purge::Key(text) | Purge::Prefix(text) | Purge::Tag(text))) =
        &mut entry.target
        && !text.is_empty()
    {
        *text = WITHHELD.into();
    }
    entry
}

fn to_listed_change(entry: HistoryEntry) -> ListedChange {
    ListedChange {
        number: entry.number(),
        time_ms: entry.time_ms,
        action: entry.action,
        token: entry.token.as_deref().map(str::to_owned),
        client: entry.client.as_deref().map(str::to_owned),
        target: entry.target.as_ref().map(ToString::to_string),
        more_artifacts: entry.omitted_items,
        artifacts: entry.items,
    }
}

#[cfg(test)]
mod tests {
    use straightway_ledger::{Action, Change, ChangeStamp, Command, HistoryNote, Ledger, LedgerId};
    use straightway_proxy::route::RouteSettings;

    use super::*;
    use crate::ledger::may_concern_mirror;

    fn routes() -> Routes {
        let origins = |url: &str| vec![url.parse().expect("an origin")];
        let hub = straightway_mirrors::find_preset("huggingface").expect("a preset");
        let mirror = RouteSettings::for_mirror(hub, origins("http://hub.test")).expect("a mirror");
        Routes::new(vec![mirror, RouteSettings::new(origins("http://site.test"))])
    }

    /// What `history NAME` shows of the purge of a prefix that has taken one item.
    fn shown(prefix: &str, item: &str, name: &str, shows_clients: bool) -> Vec<ListedChange> {
        let stamp = ChangeStamp::default().with_note(HistoryNote {
            target: Some(HistoryTarget::Purge(Purge::Prefix(prefix.into()))),
            items: vec![HistoryItem { name: item.into(), ..HistoryItem::default() }],
            ..HistoryNote::default()
        });
        let command = Command::Purge { purges: Vec::new(), tagged_keys: Vec::new() };
        let mut ledger = Ledger::new(LedgerId(1));
        ledger.apply(Change { stamp, action: Action::Commit(None, command) }).expect("a change");
        let request =
            HistoryRequest { name: name.to_owned(), shows_clients, ..HistoryRequest::default() };
        select(ledger.history().entries(), &request, &routes()).expect("a name").0
    }

    #[test]
    fn only_an_admin_sees_or_finds_a_purged_path() {
        for is_admin in [true, false] {
            let found = |name| shown("http://site.test/secret", "/secret", name, is_admin);
            assert_eq!(format!("{:?}", found("")).contains("secret"), is_admin);
            assert_eq!(found("sec").len(), usize::from(is_admin));
        }
    }

    #[test]
    fn a_purge_is_a_change_of_the_names_that_it_lists_or_aims_at() {
        for (prefix, name, count) in [
            ("", "huggingface:kept/model", 1),
            ("", "huggingface:org/model", 0),
            ("http://hub.test/org/", "huggingface:org/model", 0),
            ("http://hub.test/org/model/", "huggingface:org/model", 1),
            ("http://hub.test/org/model/", "huggingface:org/", 1),
            ("http://hub.test/org/model/", "huggingface:org/other", 0),
        ] {
            let changes = shown(prefix, "huggingface:kept/model@1", name, true);
            assert_eq!(changes.len(), count, "{prefix} {name}");
        }
    }

    #[test]
    fn a_purge_of_a_plain_route_beside_a_mirror_is_not_recorded() {
        for (prefix, is_recorded) in
            [("http://site.test/a", false), ("http://hub.test/a", true), ("http://", true)]
        {
            let what = straightway_cache::Purge::Prefix(prefix.to_owned());
            assert_eq!(may_concern_mirror(&what, &routes()), is_recorded, "{prefix}");
        }
    }
}
