//! What commands tell the ledger's history, and what the node's log repeats of it.
use straightway_ledger::{HistoryAction, HistoryEntry, HistoryTarget, Note, Purge, Text};
use straightway_proxy::redacted;

use super::discards::ledger_purge;

/// Most names in a line of the log.
const MAX_LOGGED_NAMES: usize = 10;

/// The note of a purge, without the secrets that a URL may have.
pub(crate) fn purge_note(what: &straightway_cache::Purge) -> Note {
    let purge = ledger_purge(what).map(|purge| match purge {
        Purge::Key(key) => Purge::Key(without_secrets(&key)),
        Purge::Prefix(prefix) => Purge::Prefix(without_secrets(&prefix)),
        tag @ Purge::Tag(_) => tag,
    });
    Note { target: purge.map(HistoryTarget::Purge), ..Note::default() }
}

/// Logs what an operator has done to artifacts.
pub(super) fn log_entry(entry: &HistoryEntry) {
    if entry.items.is_empty() || entry.action == HistoryAction::Expired {
        return;
    }
    let names: Vec<&str> =
        entry.items.iter().take(MAX_LOGGED_NAMES).map(|item| &*item.name).collect();
    tracing::info!(
        action = %entry.action,
        token = entry.token.as_deref(),
        client = entry.client.as_deref(),
        count = entry.items.len(),
        ?names,
        "history"
    );
}

/// In a key, the place of the user holds the origin's address, by which its route is found.
fn without_secrets(key: &str) -> Text {
    match key.split_once("://") {
        Some((scheme, rest)) => format!("{scheme}://{}", redacted(rest)).into(),
        None => key.into(),
    }
}
