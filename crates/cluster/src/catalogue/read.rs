//! Reads of the catalogue. They are answered from memory, on any thread.
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;

use super::Catalogue;
use super::entry::ObjectEntry;
use super::op::RequestId;
use super::records::{Member, Ticket};
use super::requests::RequestState;
use super::state::Mark;
use crate::ids::{ClusterId, NodeKey, ObjectId, RaftId};

impl Catalogue {
    /// Returns the index and term of the last applied log entry.
    pub fn applied(&self) -> Mark {
        self.shared.state.read().meta.applied
    }

    /// Returns a watch channel that holds the index of the last applied log entry. Use it to wait until a given entry is applied.
    pub fn applied_watch(&self) -> watch::Receiver<u64> {
        self.shared.applied_index.subscribe()
    }

    /// The most recently applied Raft configuration, encoded. Empty if no configuration was applied yet.
    pub fn conf_state(&self) -> Bytes {
        self.shared.state.read().meta.conf_state.clone()
    }

    /// The cluster ID, or `None` until [`Self::bootstrap`] or a snapshot has initialized the catalogue.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.shared.state.read().meta.cluster
    }

    /// Returns whether `request` can still take effect: its sender is a member, it has not been applied yet, and it is recent enough for
    /// duplicate detection. A request that is proposed twice takes effect only once.
    pub(crate) fn is_new_request(&self, request: RequestId) -> bool {
        let state = self.shared.state.read();
        state.members.contains_key(&request.node)
            && state.requests.look_up(request) == RequestState::New
    }

    /// Returns the entry for `key`, even if the object has expired. Use [`ObjectEntry::live`] to check for expiry.
    pub fn get(&self, key: &str) -> Option<Arc<ObjectEntry>> {
        self.shared.state.read().index.get(key).cloned()
    }

    /// Looks up a catalogue entry by object ID.
    pub fn by_object(&self, object: ObjectId) -> Option<Arc<ObjectEntry>> {
        self.shared.state.read().index.by_object(object).cloned()
    }

    /// Lists up to `limit` entries whose keys start with `prefix` and sort after `after`, in key order. The call holds a lock that blocks
    /// catalogue updates, so fetch long lists in pages.
    pub fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Vec<Arc<ObjectEntry>> {
        self.shared.state.read().index.range(prefix, after).take(limit).cloned().collect()
    }

    /// Lists up to `limit` entries that are short of replicas ([`ObjectEntry::missing`]), in log order. Only objects that were stored at a
    /// log index in `indexes` are included.
    pub fn short(&self, indexes: impl RangeBounds<u64>, limit: usize) -> Vec<Arc<ObjectEntry>> {
        self.shared.state.read().index.under_replicated(indexes).take(limit).cloned().collect()
    }

    /// Returns a counter that increases whenever an entry falls further short of its target number of replicas. If the value has changed,
    /// more entries may need repair. The counter resets when the in-memory index is replaced, for example by a full purge.
    pub fn fell_short(&self) -> u64 {
        self.shared.state.read().index.under_replication_events()
    }

    /// Returns the number of entries that are short of their target number of replicas.
    pub fn short_len(&self) -> usize {
        self.shared.state.read().index.under_replicated_len()
    }

    /// Returns up to `limit` objects that have expired by `now_ms`, to be removed with an [`Expire`](super::Expire) command.
    pub fn expired(&self, now_ms: u64, limit: usize) -> Vec<ObjectId> {
        self.shared.state.read().index.expired(now_ms).take(limit).collect()
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.shared.state.read().index.len()
    }

    /// Whether the catalogue has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The total body size of all entries, in bytes.
    pub fn bytes(&self) -> u64 {
        self.shared.state.read().index.bytes()
    }

    /// An upper estimate of the memory that all entries take, in bytes. It is the same on all members.
    pub fn memory(&self) -> u64 {
        self.shared.state.read().index.memory()
    }

    /// Returns the oldest entries, stopping when their total memory reaches `memory_bytes` or their number reaches `limit`.
    pub(crate) fn oldest(&self, memory_bytes: u64, limit: usize) -> Vec<Arc<ObjectEntry>> {
        self.shared.state.read().index.oldest(memory_bytes).take(limit).cloned().collect()
    }

    /// Returns all members, ordered by ID.
    pub fn members(&self) -> Vec<Arc<Member>> {
        self.shared.state.read().members.values().cloned().collect()
    }

    /// Returns the member with this ID, if any.
    pub fn member(&self, id: RaftId) -> Option<Arc<Member>> {
        self.shared.state.read().members.get(&id).cloned()
    }

    /// Returns the member with this public key, if any.
    pub fn member_by_key(&self, key: &NodeKey) -> Option<Arc<Member>> {
        self.shared.state.read().members.values().find(|member| member.key == *key).cloned()
    }

    /// Returns all recorded join tickets, which may include expired and used ones.
    pub fn tickets(&self) -> Vec<Ticket> {
        self.shared.state.read().tickets.values().copied().collect()
    }

    /// Returns the join ticket whose secret has this hash, if any.
    pub fn ticket(&self, hash: &[u8; 32]) -> Option<Ticket> {
        self.shared.state.read().tickets.get(hash).copied()
    }

    /// Hashes the whole state with BLAKE3. The hash is equal on all nodes that have applied the same log entries.
    #[cfg(test)]
    pub(super) fn state_digest(&self) -> [u8; 32] {
        let _disk_guard = self.shared.disk.lock();
        let mut hasher = blake3::Hasher::new();
        self.shared.state.read().each_row(|table, key, value| {
            hasher.update(&[table as u8]);
            hasher.update(&(key.len() as u64).to_le_bytes());
            hasher.update(&(value.len() as u64).to_le_bytes());
            hasher.update(key);
            hasher.update(value);
        });
        *hasher.finalize().as_bytes()
    }
}
