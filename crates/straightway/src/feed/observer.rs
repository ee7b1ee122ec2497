//! Turns changes of the cache and the cluster into events.
use std::sync::Arc;

use straightway_cache::{ObjectMeta, Observer, Purge, Removal};
use straightway_codec::event::{EventRef, Kind, Scope};

use super::ring::{OBJECT_PRIORITY, URGENT_PRIORITY};
use super::state::FeedState;
use crate::validators::etag;

/// A cache observer that publishes each change to the event feed.
#[derive(Debug)]
pub(crate) struct FeedObserver(pub(super) Arc<FeedState>);

impl FeedObserver {
    /// Publishes `event`, with its `node` field set to this node's name.
    pub(crate) fn publish(&self, event: &EventRef<'_>) {
        let event = EventRef { node: &self.0.node, ..*event };
        self.0.publish(&event, OBJECT_PRIORITY, 0);
    }

    /// Publishes a purge event as urgent, so that it can be delivered ahead of a subscriber's backlog.
    pub(crate) fn publish_purge(&self, key: &str, scope: Scope) {
        let event =
            EventRef { kind: Kind::Purged, key, scope, node: &self.0.node, ..EventRef::default() };
        self.0.publish(&event, URGENT_PRIORITY, 0);
    }
}

impl Observer for FeedObserver {
    fn stored(&self, key: &str, meta: &ObjectMeta) {
        let etag = etag::of(meta);
        let event = EventRef {
            kind: Kind::Stored,
            key,
            node: &self.0.node,
            len: meta.len,
            content_type: meta.content_type.as_deref(),
            tags: &meta.tags,
            etag: Some(&etag),
            expires_ms: meta.expires_ms,
            scope: Scope::Key,
        };
        self.0.publish(&event, OBJECT_PRIORITY, 0);
    }

    fn removed(&self, key: &str, reason: Removal) {
        let kind = match reason {
            Removal::Removed => Kind::Removed,
            Removal::Expired => Kind::Expired,
            _ => Kind::Evicted,
        };
        self.publish(&EventRef { kind, key, ..EventRef::default() });
    }

    fn purged(&self, purge: &Purge) {
        let (key, scope) = match purge {
            Purge::Key(key) => (key.as_str(), Scope::Key),
            Purge::Prefix(prefix) => (prefix.as_str(), Scope::Prefix),
            Purge::Tag(tag) => (tag.as_str(), Scope::Tag),
            _ => ("", Scope::All),
        };
        self.publish_purge(key, scope);
    }
}
