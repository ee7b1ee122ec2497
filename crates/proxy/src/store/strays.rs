//! [`OrphanedSlices`]: slices that no response head in this cache refers to. Under a kept key prefix, they would never be evicted.
use super::inspect::MAX_SLICES;
use super::kept::Completeness;
use super::replica::Replica;
use super::responses::ResponseStore;
use super::stored_response::StoredResponse;
use crate::key::ResponseKey;

/// Orphaned slices of one body. The object with their response headers was lost or replaced, or has not arrived yet.
#[derive(Debug)]
pub struct OrphanedSlices {
    head_key: String,
    body_id: u64,
    keys: Vec<String>,
}

impl OrphanedSlices {
    /// Whether these orphaned slices are part of the body of `replica`. Slices are found through their response's headers, so copying that
    /// replica's headers to this node would make them usable.
    pub fn belong_to(&self, replica: &Replica) -> bool {
        replica.slices.as_ref().is_some_and(|slices| slices.number == self.body_id)
    }

    fn belong_to_head(&self, head: &StoredResponse) -> bool {
        head.slices.is_some_and(|slices| slices.body_id == self.body_id)
    }
}

impl ResponseStore {
    /// Finds the slices under the key prefix `stem` that no stored response refers to. Returns an empty list if the cache is unreadable.
    pub async fn find_orphaned_slices(&self, stem: &str) -> Vec<OrphanedSlices> {
        let store = self.uncounted();
        let max_keys = usize::try_from(MAX_SLICES).unwrap_or(usize::MAX);
        let keys = store.cache.sorted_keys(&format!("{stem}#"), max_keys).await;
        let mut strays = Vec::new();
        for slices in group_by_body(keys) {
            if let Ok(head) = store.reopen(&slices.head_key).await
                && !head.is_some_and(|head| slices.belong_to_head(&head))
            {
                strays.push(slices);
            }
        }
        strays
    }

    /// Removes orphaned slices, unless their response has been stored since they were listed. Do not call this while response headers are
    /// being copied to this node. Errors are ignored.
    pub async fn drop_orphaned_slices(&self, slices: &OrphanedSlices) {
        let store = self.uncounted();
        let _key_guard = store.lock_key(&slices.head_key).await;
        let is_orphaned = match store.reopen(&slices.head_key).await {
            Ok(Some(head)) => !slices.belong_to_head(&head),
            Ok(None) => !self.may_contain(&slices.head_key),
            Err(_) => false,
        };
        if is_orphaned {
            drop(store.cache.discard(&slices.keys).await);
        }
    }

    /// Removes the slices that replaced responses have left behind under the key prefix `stem`.
    ///
    /// The old slices are removed only once the new response's body is complete. If that body is spread over the cluster, this node may
    /// have only some of it. The old slices are then removed once `is_settled` reports that no more slices are arriving.
    pub async fn drop_replaced_slices(&self, stem: &str, is_settled: impl Fn() -> bool) {
        let store = self.uncounted();
        for slices in self.find_orphaned_slices(stem).await {
            if let Ok(Some(head)) = store.reopen(&slices.head_key).await
                && !slices.belong_to_head(&head)
                && (self.has_body(&head) || head.is_striped() && is_settled())
            {
                // Ignore errors, because the next call tries again.
                drop(store.cache.discard(&slices.keys).await);
            }
        }
    }

    fn has_body(&self, head: &StoredResponse) -> bool {
        self.summarize_entry(head).part == Completeness::Body
    }
}

/// Groups the slice keys in the sorted `keys` by body, ignoring other keys.
fn group_by_body(keys: Vec<String>) -> Vec<OrphanedSlices> {
    let mut bodies = Vec::<OrphanedSlices>::new();
    for key in keys {
        let ResponseKey { head, sliced_body: Some(body_id), .. } = ResponseKey::parse(&key) else {
            continue;
        };
        match bodies.last_mut().filter(|last| last.body_id == body_id && last.head_key == head) {
            Some(last) => last.keys.push(key),
            None => {
                bodies.push(OrphanedSlices { head_key: head.to_owned(), body_id, keys: vec![key] });
            }
        }
    }
    bodies
}
