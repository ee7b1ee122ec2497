//! [`Replica`]: one member's copy of a kept (eviction-protected) response.
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use http::StatusCode;
use http::header::{ETAG, LAST_MODIFIED, LOCATION};
use serde::{Deserialize, Serialize};
use straightway_cache::CacheError;
use straightway_mirrors::{Digest, Hasher, HubRequest, Sha256};

use super::attributes::{DecodedAttributes, SliceLayout};
use super::decode_cache::decode_cached;
use super::error::StoreError;
use super::held::SliceSet;
use super::inspect::MAX_SLICES;
use super::responses::ResponseStore;
use super::stored_response::StoredResponse;
use crate::key::{KeyForm, ResponseKey};
use crate::logged::LoggedResult as _;
use crate::request::mirrored::{DIGEST_HEADER, digest_to_check};

/// Maximum number of responses that are replicated for one URL or key prefix. There can be many, because each user may have a separate
/// cached response.
const MAX_RESPONSES: usize = 1024;
/// The timeout for listing replicas from disk.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Describes one member's copy of a response, which may be incomplete. A *part* is one slice, or the whole body if it is not sliced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    pub(super) key: String,
    /// A hash that identifies the response's version. Replicas with the same hash have interchangeable content.
    pub version: u64,
    /// The response's `(sent, requested)` times. `sent` is when the origin sent it, in Unix seconds. `requested` is when the node requested
    /// it, in Unix milliseconds.
    pub time: (u64, u64),
    /// The length of the body in bytes.
    pub len: u64,
    /// Whether the body's slices can be spread across several members, so that no member has to store all of them.
    pub is_divisible: bool,
    pub(super) slices: Option<ReplicaSlices>,
    /// The body's expected digest, as stated by the upstream service or computed when it arrived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    digest: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicaSlices {
    pub(super) number: u64,
    pub(super) len: u64,
    held: SliceSet,
}

impl Replica {
    /// Identifies the response across members, as `(request key, variant hash)`. The hash is `None` if the response does not vary.
    pub fn name(&self) -> (&str, Option<&str>) {
        split_variant_key(&self.key)
            .map_or((&self.key, None), |(key, _, variant)| (key, Some(variant)))
    }

    /// Whether a request for the URL finds this response directly. False for a body that is reachable only through a separate header entry.
    pub fn is_reachable_by_url(&self) -> bool {
        ResponseKey::parse(&self.key).is_looked_up_directly()
    }

    /// Creates a hasher that verifies the body. `None` if the body has no digest, or only an advisory checksum.
    pub fn hasher(&self) -> Option<Hasher> {
        let digest: Digest = self.digest.as_ref()?.parse().ok()?;
        digest.hasher(Some(self.len)).filter(Hasher::is_mandatory)
    }

    /// The indices of all parts, including missing parts. A part is a slice, or the whole body if it is not sliced.
    pub fn parts(&self) -> Range<u64> {
        0..self
            .slices
            .as_ref()
            .map_or(1, |slices| self.len.div_ceil(slices.len.max(1)).min(MAX_SLICES))
    }

    /// Whether this replica includes the slice with the index `part`. Always true for an unsliced body.
    pub fn has(&self, part: u64) -> bool {
        self.slices.as_ref().is_none_or(|slices| slices.held.has(part))
    }

    /// Returns the byte offset of the slice with the index `part`. The cluster chooses the members that store a slice by this offset.
    /// Always 0 for a body that cannot be divided among members.
    pub fn placement_offset(&self, part: u64) -> u64 {
        self.slices
            .as_ref()
            .filter(|_| self.is_divisible)
            .map_or(0, |slices| slices.len.saturating_mul(part))
    }

    /// The number of body bytes that the member stores.
    pub fn stored_bytes(&self) -> u64 {
        self.slices.as_ref().map_or(self.len, |slices| slices.held.bytes())
    }
}

impl ResponseStore {
    /// Lists this member's non-error responses for each key in `stems`, including those under `{stem}#...`. Reads no bodies.
    pub async fn replicas(&self, stems: &[String]) -> Result<Vec<Vec<Replica>>, StoreError> {
        if self.is_stalled() {
            return Err(CacheError::Stalled.into());
        }
        let store = self.clone();
        let stems = stems.to_vec();
        let listing = tokio::task::spawn_blocking(move || {
            stems.into_iter().map(|stem| store.replicas_under(stem)).collect()
        });
        tokio::time::timeout(LIST_TIMEOUT, listing).await.map_err(|_| CacheError::Stalled)??
    }

    /// Lists this member's responses under the key prefix `stem`. Blocks.
    fn replicas_under(&self, stem: String) -> Result<Vec<Replica>, StoreError> {
        let prefix = format!("{stem}#");
        let mut keys = BTreeSet::from([stem]);
        let add = |key: &str| {
            keys.extend(
                (!ResponseKey::parse(key).is_slice() && keys.len() < MAX_RESPONSES)
                    .then(|| key.to_owned()),
            );
        };
        if !self.for_each_key(&[prefix], add) {
            return Err(StoreError::KeysUnreadable);
        }
        let inspect = |key: &str| self.cache.untimed().disk_of(key).try_inspect(key);
        let mut replicas = Vec::new();
        for key in &keys {
            // Skip a `Vary` variant that no longer belongs to the URL's current variant list. Purging the list leaves its variants in the
            // cache.
            if let Some((list_key, list_id, _)) = split_variant_key(key) {
                let list = inspect(list_key)?.as_ref().and_then(decode_cached);
                if !matches!(list, Some(DecodedAttributes::Variants(list)) if list.id == list_id) {
                    continue;
                }
            }
            let entry = inspect(key)?.and_then(StoredResponse::from_object);
            replicas.extend(entry.and_then(|entry| self.replica_of(&entry)));
        }
        Ok(replicas)
    }

    /// Removes this member's copies of the slices with the indices in `parts`. Other members must store those slices, because later reads
    /// fetch them from there.
    pub async fn drop_parts(&self, replica: &Replica, parts: Vec<u64>) -> Result<(), StoreError> {
        let store = self.uncounted();
        let unreadable = || StoreError::Unreadable(replica.key.clone());
        let not_striped = || StoreError::NotStriped(replica.key.clone());
        let entry = store.open_replica(replica).await?.ok_or_else(unreadable)?;
        if !entry.is_striped() {
            let slices =
                Some(SliceLayout { is_striped: true, ..entry.slices.ok_or_else(not_striped)? });
            store.update_head(&StoredResponse { slices, ..entry.clone() }, &entry.head).await;
        }
        let body = store.open_replica(replica).await?.ok_or_else(unreadable)?.sliced_body();
        let body = body.filter(|body| body.slices.is_striped).ok_or_else(not_striped)?;
        store.discard_slices(&body, parts).await;
        Ok(())
    }

    /// Removes the corrupt slices with the indices in `parts`, so that they are replicated or fetched again. An unsliced response is
    /// removed entirely.
    pub async fn drop_corrupt_parts(&self, replica: &Replica, parts: Vec<u64>) {
        let store = self.uncounted();
        let _key_guard = store.lock_key(replica.name().0).await;
        let Some(entry) = store
            .open_replica(replica)
            .await
            .ok_or_log("a corrupt replica cannot be opened")
            .flatten()
        else {
            return;
        };
        let sliced_body = entry.sliced_body();
        // Check that this is still the corrupt copy. An import or a download may have stored the same version again since.
        let is_same_copy = match sliced_body.as_ref().zip(replica.slices.as_ref()) {
            Some((body, slices)) => body.slices.body_id == slices.number,
            None => entry.head.times().requested.unix_ms() == replica.time.1,
        };
        match sliced_body {
            _ if !is_same_copy => return,
            Some(body) => store.discard_slices(&body, parts).await,
            None => drop(store.remove(&replica.key).await),
        }
        drop(store.flush().await);
    }

    /// Opens the stored response that `replica` describes. Returns `None` if it was removed or replaced.
    pub(super) async fn open_replica(
        &self,
        replica: &Replica,
    ) -> Result<Option<StoredResponse>, CacheError> {
        let entry = self.reopen(&replica.key).await?;
        Ok(entry.filter(|entry| version_of(entry) == Some(replica.version)))
    }

    fn replica_of(&self, entry: &StoredResponse) -> Option<Replica> {
        if self.transient_bodies.contains(entry.slices) {
            return None;
        }
        let times = entry.head.times();
        let age = entry.head.freshness().age(times.received);
        let sent_at = Duration::from_millis(times.received.unix_ms()).saturating_sub(age);
        // A mirror's name entry only points to a body under another key, so its digest does not describe its own body.
        let has_file = entry.head.status() == StatusCode::OK
            && ResponseKey::parse(&entry.object.meta().key).form != KeyForm::Name;
        let digest = if has_file { digest_to_check(entry.head.headers()) } else { None };
        Some(Replica {
            key: entry.object.meta().key.clone(),
            version: version_of(entry)?,
            time: (sent_at.as_secs(), times.requested.unix_ms()),
            len: entry.len(),
            is_divisible: entry.can_be_striped(),
            slices: entry.sliced_body().map(|body| ReplicaSlices {
                number: body.slices.body_id,
                len: body.slices.len,
                held: self.stored_slice_set(&body),
            }),
            digest: digest.map(|digest| digest.to_string()),
        })
    }
}

/// Computes the hash that identifies the response's version ([`Replica::version`]). Returns `None` for error responses, except for a model
/// hub's "file not found in this branch" response.
pub(super) fn version_of(entry: &StoredResponse) -> Option<u64> {
    let status = entry.head.status();
    let headers = entry.head.headers();
    if status.as_u16() >= 400 && !HubRequest::is_absent(status, headers) {
        return None;
    }
    let validator =
        [DIGEST_HEADER, ETAG, LAST_MODIFIED, LOCATION].iter().find_map(|name| headers.get(name));
    let requested_ms = if validator.is_some() { 0 } else { entry.head.times().requested.unix_ms() };
    let numbers = [
        status.as_u16().into(),
        entry.len(),
        entry.slices.map_or(0, |slices| slices.len),
        requested_ms,
    ];
    let mut hasher = Sha256::new().chain_update(numbers.map(u64::to_le_bytes).as_flattened());
    hasher.update(HubRequest::commit_of(headers).unwrap_or_default());
    hasher.update(validator.map_or_default(http::HeaderValue::as_bytes));
    hasher.finalize().first_chunk().copied().map(u64::from_le_bytes)
}

/// Splits a variant's key into the variant list's key, the list's ID and the variant hash. `None` for other keys.
pub(super) fn split_variant_key(key: &str) -> Option<(&str, u64, &str)> {
    ResponseKey::parse(key).variant.map(|variant| (variant.list, variant.number, variant.selector))
}
