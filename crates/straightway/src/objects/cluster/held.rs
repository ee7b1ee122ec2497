//! Lists this member's cached origin responses page by page, in an order that all members share.
//!
//! Responses are ordered by a sort key called `place`, which is normally the cache key. The variants of one URL (a *family*) have cache
//! keys that differ between members, so they use [`cluster_wide_key`] plus a sequence number instead. Numbering them requires reading the
//! whole family at once.
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use straightway_cache::ObjectMeta;
use straightway_cluster::net::MAX_CALL_BYTES;

use crate::objects::names::{
    cluster_wide_key, is_url, name_of_key, url_of_key, variant_prefix_of_key,
};
use crate::objects::{ObjectError, sorted};
use crate::storage::Storage;

/// Maximum encoded size of a page's entries. The rest of the cluster message is reserved for [`ResponsePage::through`].
const PAGE_BYTES: usize = MAX_CALL_BYTES - 8 * 1024;
/// The time limit for building a page, after which a shorter page is returned.
const MAX_PAGE_TIME: Duration = Duration::from_millis(500);
/// Maximum number of cache entries, such as `Vary` variants, listed for one URL.
const MAX_ENTRIES_PER_URL: usize = 1024;
/// Number of keys read per batch.
const BATCH_KEYS: usize = 512;

/// One page of a listing of the origin responses that a member has cached.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct ResponsePage {
    /// The responses, ordered by their cluster-wide sort key (`place`).
    pub(super) responses: Vec<ListedResponse>,
    /// The sort key up to which this page is complete. `None` if the member has no more matching responses.
    pub(super) through: Option<String>,
}

/// The metadata of a cached response in a listing.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ListedResponse {
    place: String,
    key: String,
    len: u64,
    content_type: Option<String>,
    tags: Vec<String>,
    stored_ms: u64,
    expires_ms: Option<u64>,
    modified_ms: u64,
    digest: Option<[u8; 32]>,
}

impl ListedResponse {
    fn new(sort_key: String, meta: ObjectMeta) -> Self {
        let ObjectMeta { len, content_type, tags, stored_ms, expires_ms, digest, .. } = meta;
        let key = url_of_key(&meta.key).to_owned();
        let modified_ms = meta.last_modified_ms;
        Self {
            place: sort_key,
            key,
            len,
            content_type,
            tags,
            stored_ms,
            expires_ms,
            modified_ms,
            digest,
        }
    }

    /// Splits the entry into its cluster-wide sort key and its metadata.
    pub(super) fn into_parts(self) -> (String, ObjectMeta) {
        let Self { key, len, content_type, tags, stored_ms, expires_ms, digest, .. } = self;
        let last_modified_ms = self.modified_ms;
        let meta = ObjectMeta {
            key,
            len,
            content_type,
            tags,
            stored_ms,
            expires_ms,
            last_modified_ms,
            digest,
        };
        (self.place, meta)
    }
}

/// Lists up to `limit` cached responses whose keys start with `prefix`. The page begins after the sort key `after`, and may omit responses
/// beyond the sort key `until`.
pub(super) async fn list_page(
    storage: &Storage,
    prefix: &str,
    after: Option<&str>,
    until: Option<&str>,
    limit: usize,
) -> Result<ResponsePage, ObjectError> {
    let last_key = after.map(|after| variant_prefix_of_key(after).unwrap_or(after).to_owned());
    let mut keys =
        KeyCursor { storage, prefix, last_key, buffer: VecDeque::new(), has_ended: false };
    let started_at = Instant::now();
    let mut page = ResponsePage::default();
    let mut page_bytes = 0;
    while let Some((family_start, family)) = keys.next_key_group().await? {
        if until.is_some_and(|until| family_start.as_str() > until) {
            break;
        }
        for response in describe(storage, &family).await? {
            if Some(response.place.as_str()) <= after {
                continue;
            }
            page_bytes += serde_json::to_vec(&response).map_or(0, |json| json.len() + 1);
            if let Some(last) = page.responses.last()
                && (page_bytes > PAGE_BYTES || page.responses.len() >= limit)
            {
                page.through = Some(last.place.clone());
                return Ok(page);
            }
            page.responses.push(response);
        }
        if started_at.elapsed() > MAX_PAGE_TIME && Some(family_start.as_str()) > after {
            page.through =
                page.responses.last().map(|last| last.place.clone()).max(Some(family_start));
            break;
        }
    }
    Ok(page)
}

/// Looks up the metadata for the keys in `family`, which all belong to one URL. The result is ordered by cluster-wide sort key.
async fn describe(
    storage: &Storage,
    family: &[String],
) -> Result<Vec<ListedResponse>, ObjectError> {
    let mut responses = Vec::new();
    for key in family {
        let Some(mut meta) = storage.meta_for_listing(key).await? else { continue };
        storage.responses().add_sliced_len(&mut meta).await;
        responses.push(ListedResponse::new(cluster_wide_key(key), meta));
    }
    responses.sort_by(|left, right| (&left.place, left.len).cmp(&(&right.place, right.len)));
    if family.first().is_some_and(|key| variant_prefix_of_key(key).is_some()) {
        for same_key_group in responses.chunk_by_mut(|left, right| left.place == right.place) {
            for (number, response) in same_key_group.iter_mut().enumerate() {
                // Separate the number with a space, which sorts before every character of a key and so preserves the order.
                response.place = format!("{} {number:04}", response.place);
            }
        }
    }
    Ok(responses)
}

/// A cursor over the cache keys that start with `prefix`, in sorted order. Reads them in batches.
struct KeyCursor<'a> {
    storage: &'a Storage,
    prefix: &'a str,
    /// The last key that was read.
    last_key: Option<String>,
    buffer: VecDeque<String>,
    has_ended: bool,
}

impl KeyCursor<'_> {
    /// Reads the next group of keys: a single key, or all variants of one URL. Returns the group's lowest possible sort key, and its keys.
    /// Keys for the slices of large responses are omitted.
    async fn next_key_group(&mut self) -> Result<Option<(String, Vec<String>)>, ObjectError> {
        let Some(first_key) = self.next_if(|_| true).await? else { return Ok(None) };
        let family_start = variant_prefix_of_key(&first_key).unwrap_or(&first_key).to_owned();
        let mut family = Vec::new();
        let mut next_key = Some(first_key);
        while let Some(key) = next_key {
            if is_url(&key) && name_of_key(&key).is_some() && family.len() < MAX_ENTRIES_PER_URL {
                family.push(key);
            }
            next_key = self
                .next_if(|key| variant_prefix_of_key(key) == Some(family_start.as_str()))
                .await?;
        }
        Ok(Some((family_start, family)))
    }

    async fn next_if(
        &mut self,
        predicate: impl Fn(&str) -> bool,
    ) -> Result<Option<String>, ObjectError> {
        if self.buffer.is_empty() && !self.has_ended {
            let keys =
                sorted::keys(self.storage, self.prefix, self.last_key.as_deref(), BATCH_KEYS)
                    .await?;
            self.last_key = keys.last().cloned();
            self.has_ended = keys.len() < BATCH_KEYS;
            self.buffer = keys.into();
        }
        let next_matches = self.buffer.front().is_some_and(|key| predicate(key));
        Ok(if next_matches { self.buffer.pop_front() } else { None })
    }
}
