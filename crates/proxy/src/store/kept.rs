//! Inspects and purges kept (eviction-protected) responses. A *stem* is a cache key that also stands for all keys of the form `stem#...`.
use std::collections::BTreeSet;

use futures_util::future::join_all;
use http::header::LINK;
use serde::{Deserialize, Serialize};
use straightway_cache::{CacheError, Object, Purge};
use straightway_mirrors::HubRequest;

use super::error::StoreError;
use super::responses::{ResponseStore, hidden_options};
use super::stored_response::StoredResponse;
use crate::key::{KeyForm, ResponseKey};
use crate::logged::LoggedResult as _;
use crate::request::mirrored::{DIGEST_HEADER, LENGTH_HEADER, parse_header};

/// Marks a key prefix that other cluster members protect from eviction, but this member does not. This member adds
/// `KEPT_ELSEWHERE_MARKER + prefix` to its list of protected prefixes. No real key starts with the marker, so the entry protects nothing
/// locally.
pub const KEPT_ELSEWHERE_MARKER: char = '\u{2}';
/// Maximum number of related cache entries to examine when summarizing what is stored for a URL. These entries, such as variants, have keys
/// of the form `URL#...`.
const MAX_FORMS: usize = 256;
/// If a URL has at least this many related cache keys (`URL#...`), they are purged by prefix, which is then faster than purging each key.
const MAX_PURGED_FORMS: usize = 16;

/// Maximum length of the `Link` header in a [`StemSummary`] summary. One reply to another member carries many summaries, so each must stay
/// small.
const MAX_LINK_BYTES: usize = 2048;

/// How much of a response is stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Completeness {
    /// No successful response is stored, or its body is incomplete.
    #[default]
    Nothing,
    /// Only a mirror's *name* entry is stored. It holds the URL's response headers, and points to a body under another key.
    Name,
    /// A whole body.
    Body,
}

/// A summary of the successful responses cached under one *stem*: the cache key of a URL or digest, together with all keys of the form
/// `stem#...`. It covers all users and variants.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StemSummary {
    /// How much is stored of the most complete response.
    pub part: Completeness,
    /// Whether a request for the URL would find one of the responses. `None` if the summary came from a member on an older release, which
    /// omits this field.
    #[serde(default)]
    opens_path: Option<bool>,
    /// Whether any of the responses has its slices on several members.
    #[serde(default)]
    pub is_striped: bool,
    /// Whether any of the bodies must be stored whole on one member, because it cannot be served in slices from several.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_indivisible: bool,
    /// Whether a cache could not be read, so that the summary may be incomplete.
    #[serde(default)]
    pub is_unknown: bool,
    /// The full length in bytes of the largest body, even if that body is not completely stored.
    pub bytes: u64,
    /// When the newest response was requested, in Unix milliseconds. `digest`, `commit` and `link` describe that
    /// response.
    pub requested_ms: u64,
    /// The expected body digest, from the newest response's headers.
    pub digest: Option<String>,
    /// The model repository commit that the newest response belongs to.
    pub commit: Option<String>,
    /// The newest response's `Link` header, which points to the next page of a paginated list.
    pub link: Option<String>,
    /// The tags of all the responses. Not sent between members, because tags can be long.
    #[serde(skip)]
    pub tags: BTreeSet<String>,
}

impl StemSummary {
    /// The summary for a cache that cannot be read now.
    pub fn unknown() -> Self {
        Self { is_unknown: true, ..Self::default() }
    }

    /// Whether a request for the URL would find one of these responses. False if only a body is stored, without the header entry that
    /// points to it.
    pub fn is_reachable_by_url(&self) -> bool {
        self.opens_path.unwrap_or(self.part > Completeness::Nothing || self.is_striped)
    }

    /// Combines two summaries of the same key prefix.
    #[must_use]
    pub fn merged(self, other: Self) -> Self {
        let part = self.part.max(other.part);
        let bytes = self.bytes.max(other.bytes);
        let is_striped = self.is_striped || other.is_striped;
        let is_unknown = self.is_unknown || other.is_unknown;
        let is_indivisible = self.is_indivisible || other.is_indivisible;
        let opens_path = Some(self.is_reachable_by_url() || other.is_reachable_by_url());
        let tags = &self.tags | &other.tags;
        let newest = if other.requested_ms > self.requested_ms { other } else { self };
        Self { part, opens_path, is_striped, is_indivisible, is_unknown, bytes, tags, ..newest }
    }
}

impl ResponseStore {
    /// Whether `key` is protected from eviction on this node. Does not wait for the disk.
    pub fn is_kept(&self, key: &str) -> bool {
        self.cache.is_kept(key)
    }

    /// Whether `key` is protected from eviction on this node or on any other cluster member.
    pub fn is_kept_anywhere(&self, key: &str) -> bool {
        self.is_kept(key)
            || self.has_keeps() && self.is_kept(&format!("{KEPT_ELSEWHERE_MARKER}{key}"))
    }

    /// Whether `object` is a cached error response that shows the origin no longer serves the resource (404, 410, 451 or 5xx). If a kept
    /// (eviction-protected) response exists, it is served instead of such an error.
    pub fn is_withdrawal(object: &Object) -> bool {
        let entry = StoredResponse::from_object(object.clone());
        entry.is_some_and(|entry| matches!(entry.head.status().as_u16(), 404 | 410 | 451 | 500..))
    }

    /// Writes a tombstone under a kept (eviction-protected) key, so that the invalidated response does not reappear when an offline disk
    /// returns.
    pub(super) async fn write_tombstone(&self, key: &str) -> Result<(), CacheError> {
        if !self.is_kept(key) || self.cache.untimed().was_always_single_disk() {
            return Ok(());
        }
        let mut writer = self.cache.writer(key, Some(0), hidden_options()).await?;
        writer.keep_when_expired();
        writer.finish(None).await.map(drop)
    }

    /// Whether a disk may be offline, and could later return with kept (eviction-protected) responses.
    pub(crate) fn may_have_offline_disk(&self) -> bool {
        self.has_keeps() && self.cache.untimed().has_lost_disk()
    }

    /// Returns how many bytes an import can store outside the space reserved for kept (eviction-protected) content.
    pub fn unkept_capacity(&self) -> u64 {
        self.max_storable_bytes().saturating_sub(self.kept_bytes())
    }

    pub(crate) fn has_keeps(&self) -> bool {
        self.cache.kept_bytes() > 0
    }

    /// Summarizes the successful responses cached under the key `stem` and under keys that start with `{stem}#`.
    pub async fn summarize_stem(&self, stem: &str) -> Result<StemSummary, StoreError> {
        // Skip the listing for a blob (a file stored by digest), because the only keys under it are its slices.
        let related_keys = match ResponseKey::parse(stem).form {
            KeyForm::Blob => Vec::new(),
            _ => self.cache.try_sorted_keys(&format!("{stem}#"), MAX_FORMS).await?,
        };
        let mut content = StemSummary::default();
        // Skip slices. Each slice is stored with response headers, so it would be mistaken for a whole body.
        let related_keys = related_keys
            .iter()
            .map(String::as_str)
            .filter(|key| !ResponseKey::parse(key).is_slice());
        for key in [stem].into_iter().chain(related_keys) {
            if let Some(summary) = self.summarize_key(key).await? {
                content = content.merged(summary);
            }
        }
        Ok(content)
    }

    /// Summarizes the response under `key` alone, or returns `None` if no successful one is stored. Unlike [`Self::summarize_stem`], this
    /// works while the cache sorts its keys after a start.
    pub async fn summarize_key(&self, key: &str) -> Result<Option<StemSummary>, StoreError> {
        let entry = self.uncounted().reopen(key).await?;
        let entry = entry.filter(|entry| entry.head.status().as_u16() < 400);
        Ok(entry.map(|entry| self.summarize_entry(&entry)))
    }

    /// Purges the key `stem` and all keys that start with `{stem}#`. If there are few such keys, they are purged individually instead of by
    /// prefix, so thousands of calls are cheap.
    pub async fn purge_stem(&self, stem: &str) {
        let prefix = format!("{stem}#");
        let related_keys = self
            .cache
            .try_sorted_keys(&prefix, MAX_PURGED_FORMS)
            .await
            .ok_or_log("keys cannot be listed, so their prefix is purged");
        let related_purges =
            match related_keys.filter(|related_keys| related_keys.len() < MAX_PURGED_FORMS) {
                Some(related_keys) => related_keys.into_iter().map(Purge::Key).collect(),
                None => vec![Purge::Prefix(prefix)],
            };
        let stem_purge = self.may_contain(stem).then(|| Purge::Key(stem.to_owned()));
        let purges: Vec<_> = stem_purge.into_iter().chain(related_purges).collect();
        join_all(purges.iter().map(|purge| self.purge(purge))).await;
    }

    pub(super) fn summarize_entry(&self, entry: &StoredResponse) -> StemSummary {
        let key = ResponseKey::parse(&entry.object.meta().key);
        let headers = entry.head.headers();
        let is_name = key.form == KeyForm::Name;
        let part = match entry.sliced_body() {
            _ if is_name => Completeness::Name,
            Some(body)
                if !(0..body.slice_count())
                    .all(|index| self.may_contain(&body.slice_key(index))) =>
            {
                Completeness::Nothing
            }
            _ => Completeness::Body,
        };
        StemSummary {
            part,
            opens_path: Some(key.is_looked_up_directly()),
            is_striped: entry.is_striped(),
            is_unknown: false,
            is_indivisible: !is_name && !entry.can_be_striped(),
            bytes: parse_header(headers, &LENGTH_HEADER).filter(|_| is_name).unwrap_or(entry.len()),
            requested_ms: entry.head.times().requested.unix_ms(),
            digest: parse_header(headers, &DIGEST_HEADER),
            commit: HubRequest::commit_of(headers).map(str::to_owned),
            link: parse_header(headers, &LINK).filter(|link: &String| link.len() <= MAX_LINK_BYTES),
            tags: entry.object.meta().tags.iter().cloned().collect(),
        }
    }
}
