//! [`EventFilter`]: client-side filtering for `watch`. The node's feed can filter by only one key prefix.
use serde_json::Value;

use super::artifacts::parse_name_unless_key;
use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::names;
use crate::artifacts::filter::NameFilter;
use crate::client::Client;

/// Selects the events that match the prefix or name given to `watch`.
#[derive(Debug)]
pub(super) enum EventFilter {
    /// Matches object keys against these sorted prefixes. When watching requests, holds the request path prefix instead.
    Prefixes(Vec<String>),
    Name(NameFilter),
}

impl EventFilter {
    pub(super) async fn resolve(
        global: &GlobalOptions,
        admin: &Client,
        input: String,
        is_for_requests: bool,
    ) -> Result<Self, CommandFailure> {
        if let Some(filter) = parse_name_unless_key(admin, &input, true).await? {
            return Ok(Self::Name(filter));
        }
        // If resolving fails, use the prefix as typed. The node may not be running yet, and the feed client will wait for it.
        let prefixes = if is_for_requests {
            None
        } else {
            names::resolve_prefixes(global, admin, &input).await.ok()
        };
        Ok(Self::Prefixes(prefixes.unwrap_or_else(|| vec![input])))
    }

    /// Returns the prefix for server-side filtering of the feed. Empty (all events) unless the filter has exactly one prefix.
    pub(super) fn common_prefix(&self) -> &str {
        match self {
            Self::Prefixes(prefixes) if prefixes.len() == 1 => &prefixes[0],
            _ => "",
        }
    }

    pub(super) fn accepts(&self, event: &Value) -> bool {
        let key = event["key"].as_str().unwrap_or_default();
        let scope = event["scope"].as_str();
        let is_about_key =
            matches!(event["kind"].as_str(), Some("stored" | "removed" | "expired" | "evicted"))
                || matches!(scope, Some("key" | "prefix"));
        let is_purged_prefix = |prefix: &String| scope == Some("prefix") && prefix.starts_with(key);
        match self {
            Self::Prefixes(prefixes) if prefixes.len() == 1 => true,
            Self::Name(filter) if let Some(target) = event["target"].as_str() => {
                filter.matches_target(target)
            }
            _ if !is_about_key => true,
            Self::Prefixes(prefixes) => {
                prefixes.iter().any(|prefix| key.starts_with(prefix) || is_purged_prefix(prefix))
            }
            Self::Name(filter) => {
                filter.matches_key(key) || filter.mirrors.keys.iter().any(is_purged_prefix)
            }
        }
    }
}
