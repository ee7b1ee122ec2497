//! What the cache has under the stem of a keep.
use std::collections::BTreeSet;

use futures_util::future::join_all;
use http::header::LINK;
use serde::{Deserialize, Serialize};
use straightway_cache::{CacheError, Object, Purge};
use straightway_mirrors::HubRequest;

use super::error::StoreError;
use super::responses::{ResponseStore, hidden};
use super::stored_response::StoredResponse;
use crate::key::{KeyForm, ResponseKey};
use crate::request::mirrored::{DIGEST, LENGTH, parsed};

/// The prefix of a stem in the keep of a member that holds no replica of it. No key begins with this character, so such
/// a stem protects nothing.
pub const KEPT_ELSEWHERE: char = '\u{2}';
/// Maximum number of forms, variants and names of one URL that are looked at.
const MAX_FORMS: usize = 256;
/// With this many keys under a stem, a purge of their prefix is faster than one of each.
const MAX_PURGED_FORMS: usize = 16;

/// Longest `Link` that is reported. Many findings share one answer to a member.
const MAX_LINK_BYTES: usize = 2048;

/// How much of a response is stored.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoredPart {
    /// No successful response, or one that lacks slices.
    #[default]
    Nothing,
    /// A mirror's name, whose body lies under another key.
    Name,
    /// A whole body.
    Body,
}

/// A summary of the successful responses under one key prefix (stem), for any login.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StemContent {
    /// The most complete response under this key prefix.
    pub part: StoredPart,
    /// As [`Self::opens_path`]. `None`: a member of the previous release does not tell.
    #[serde(default)]
    opens_path: Option<bool>,
    /// Whether any of the responses has its slices on several members.
    #[serde(default)]
    pub is_striped: bool,
    /// Whether any of the responses has a body that the members could not serve from several caches.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_indivisible: bool,
    /// Whether a cache could not be read, so that the summary may be incomplete.
    #[serde(default)]
    pub is_unknown: bool,
    /// The length of the longest body, which need not be stored.
    pub bytes: u64,
    /// When the newest response was requested, in Unix milliseconds. `digest`, `commit` and `link` describe that
    /// response.
    pub requested_ms: u64,
    /// The digest that the newest response promises.
    pub digest: Option<String>,
    /// The commit of a hub that the newest response belongs to.
    pub commit: Option<String>,
    /// The newest response's `Link`, which leads to the next page of a list.
    pub link: Option<String>,
    /// The tags of all the responses. They may be long, so other members do not tell theirs.
    #[serde(skip)]
    pub tags: BTreeSet<String>,
}

impl StemContent {
    /// The summary for a cache that cannot be read now.
    pub fn unknown() -> Self {
        Self { is_unknown: true, ..Self::default() }
    }

    /// Whether a request for the stem's path finds one of the responses. A body that is stored behind names is found
    /// only through a name.
    pub fn opens_path(&self) -> bool {
        self.opens_path.unwrap_or(self.part > StoredPart::Nothing || self.is_striped)
    }

    /// Combines two summaries of the same stem.
    #[must_use]
    pub fn merged(self, other: Self) -> Self {
        let part = self.part.max(other.part);
        let bytes = self.bytes.max(other.bytes);
        let is_striped = self.is_striped || other.is_striped;
        let is_unknown = self.is_unknown || other.is_unknown;
        let is_indivisible = self.is_indivisible || other.is_indivisible;
        let opens_path = Some(self.opens_path() || other.opens_path());
        let tags = &self.tags | &other.tags;
        let newest = if other.requested_ms > self.requested_ms { other } else { self };
        Self { part, opens_path, is_striped, is_indivisible, is_unknown, bytes, tags, ..newest }
    }
}

impl ResponseStore {
    /// Whether a keep covers the key. Does not wait for the disk.
    pub fn is_kept(&self, key: &str) -> bool {
        self.cache.is_kept(key)
    }

    /// As [`Self::is_kept`], also if only other members protect it.
    pub fn is_kept_anywhere(&self, key: &str) -> bool {
        self.is_kept(key) || self.has_keeps() && self.is_kept(&format!("{KEPT_ELSEWHERE}{key}"))
    }

    /// Whether an object is an origin's error for which a kept response stands in.
    pub fn is_withdrawal(object: &Object) -> bool {
        let entry = StoredResponse::of(object.clone());
        entry.is_some_and(|entry| matches!(entry.head.status().as_u16(), 404 | 410 | 451 | 500..))
    }

    /// Stores an object that is no response under a kept key, so that an invalidated one does not return with a disk that is away.
    pub(super) async fn leave_tombstone(&self, key: &str) -> Result<(), CacheError> {
        if !self.is_kept(key) || self.cache.untimed().has_been_alone() {
            return Ok(());
        }
        let mut writer = self.cache.writer(key, Some(0), hidden()).await?;
        writer.keep_when_expired();
        writer.finish(None).await.map(drop)
    }

    /// Whether a disk may be away, and return with kept responses.
    pub(crate) fn may_lack_disk(&self) -> bool {
        self.has_keeps() && self.cache.untimed().has_lost_disk()
    }

    /// The most bytes that an import can store beside the kept ones.
    pub fn unkept_capacity(&self) -> u64 {
        self.largest_possible().saturating_sub(self.kept_bytes())
    }

    pub(crate) fn has_keeps(&self) -> bool {
        self.cache.kept_bytes() > 0
    }

    /// Summarizes the successful responses under a key prefix (stem).
    pub async fn content_of(&self, stem: &str) -> Result<StemContent, StoreError> {
        let store = self.uncounted();
        // Only its slices lie below a blob.
        let forms = match ResponseKey::parse(stem).form {
            KeyForm::Blob => Vec::new(),
            _ => store.cache.try_sorted_keys(&format!("{stem}#"), MAX_FORMS).await?,
        };
        let mut content = StemContent::default();
        // A slice has a head too, and would count as a whole body.
        let forms =
            forms.iter().map(String::as_str).filter(|key| !ResponseKey::parse(key).is_slice());
        for key in [stem].into_iter().chain(forms) {
            let entry = store.reopen(key).await?;
            if let Some(entry) = entry.filter(|entry| entry.head.status().as_u16() < 400) {
                content = content.merged(self.content_in(&entry));
            }
        }
        Ok(content)
    }

    /// As [`Self::purge`], for all responses under a stem. It adds no rule to the cache, so thousands of stems cost little.
    pub async fn purge_stem(&self, stem: &str) {
        let prefix = format!("{stem}#");
        let forms = self.cache.try_sorted_keys(&prefix, MAX_PURGED_FORMS).await.ok();
        let keys = match forms.filter(|forms| forms.len() < MAX_PURGED_FORMS) {
            Some(forms) => forms.into_iter().map(Purge::Key).collect(),
            None => vec![Purge::Prefix(prefix)],
        };
        let head = self.may_hold(stem).then(|| Purge::Key(stem.to_owned()));
        let purges: Vec<_> = head.into_iter().chain(keys).collect();
        join_all(purges.iter().map(|what| self.purge(what))).await;
    }

    pub(super) fn content_in(&self, entry: &StoredResponse) -> StemContent {
        let key = ResponseKey::parse(&entry.object.meta().key);
        let fields = entry.head.headers();
        let is_name = key.form == KeyForm::Name;
        let part = match entry.sliced() {
            _ if is_name => StoredPart::Name,
            Some(body) if !(0..body.count()).all(|index| self.may_hold(&body.key(index))) => {
                StoredPart::Nothing
            }
            _ => StoredPart::Body,
        };
        StemContent {
            part,
            opens_path: Some(key.opens_path()),
            is_striped: entry.is_striped(),
            is_unknown: false,
            is_indivisible: !is_name && !entry.is_divisible(),
            bytes: parsed(fields, &LENGTH).filter(|_| is_name).unwrap_or(entry.len()),
            requested_ms: entry.head.times().requested.unix_ms(),
            digest: parsed(fields, &DIGEST),
            commit: HubRequest::commit_of(fields).map(str::to_owned),
            link: parsed(fields, &LINK).filter(|link: &String| link.len() <= MAX_LINK_BYTES),
            tags: entry.object.meta().tags.iter().cloned().collect(),
        }
    }
}
