//! Builds the notes that commands add to the ledger's history, and logs history entries.
use straightway_ledger::{HistoryAction, HistoryEntry, HistoryNote, HistoryTarget, Purge, Text};
use straightway_proxy::key::ResponseKey;
use straightway_proxy::route::KeyRouteResolver;
use straightway_proxy::{Routes, redacted};

use super::discards::ledger_purge;

/// Maximum number of artifact names in one log message.
const MAX_LOGGED_NAMES: usize = 10;

/// Whether a purge may remove responses of a mirror, and so belongs in the history. Purges on plain proxy routes are not worth a ledger
/// write.
pub(crate) fn may_concern_mirror(purge: &straightway_cache::Purge, routes: &Routes) -> bool {
    if !routes.has_mirror() {
        return false;
    }
    let Some(Purge::Key(key_or_prefix) | Purge::Prefix(key_or_prefix)) = ledger_purge(purge) else {
        return true;
    };
    let mirrors = routes.iter().filter(|route| route.preset().is_some());
    let owner = KeyRouteResolver::new(routes).of(&ResponseKey::parse(&key_or_prefix));
    owner.is_none_or(|owner| owner.route.preset().is_some())
        || mirrors.filter_map(|route| route.root()).any(|root| root.starts_with(&*key_or_prefix))
}

/// Builds the history note for a purge, with secrets in its URL redacted.
pub(crate) fn purge_note(cache_purge: &straightway_cache::Purge) -> HistoryNote {
    let purge = ledger_purge(cache_purge).map(|purge| match purge {
        Purge::Key(key) => Purge::Key(without_secrets(&key)),
        Purge::Prefix(prefix) => Purge::Prefix(without_secrets(&prefix)),
        tag @ Purge::Tag(_) => tag,
    });
    HistoryNote { target: purge.map(HistoryTarget::Purge), ..HistoryNote::default() }
}

/// Writes a history entry to the node's log, unless it affects no artifact or only records an expiry.
pub(super) fn log_entry(entry: &HistoryEntry) {
    if entry.items.is_empty() || entry.action == HistoryAction::Expired {
        return;
    }
    let names: Vec<_> =
        entry.items.iter().take(MAX_LOGGED_NAMES).map(|item| redacted(&item.name)).collect();
    tracing::info!(
        action = %entry.action,
        token = entry.token.as_deref(),
        client = entry.client.as_deref(),
        count = entry.items.len(),
        ?names,
        "history"
    );
}

/// Redacts the secrets in a cache key's URL. In a key such as `http://app:3000@blog.example/x`, `app:3000` looks like credentials but is
/// the origin's address, so it is left intact.
fn without_secrets(key: &str) -> Text {
    match key.split_once("://") {
        Some((scheme, rest)) => format!("{scheme}://{}", redacted(rest)).into(),
        None => key.into(),
    }
}
