//! [`CacheModel`], the versions that each key may have. A miss is allowed, unless a keep guards the key.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use bytes::Bytes;
use straightway_testing::random_bytes;

use super::keeps::KeepModel;
use crate::Purge;

/// The longest body.
pub(super) const MAX_BODY_BYTES: usize = 2 << 20;

/// The length of a fetched body is its `id` plus a multiple of this.
pub(super) const FETCHED_LEN_STEP: usize = 4096;

/// Every body is a slice of these bytes, from an offset of its own.
static BYTES: LazyLock<Bytes> = LazyLock::new(|| random_bytes(1, MAX_BODY_BYTES + 65_536).into());

/// An object that the driver has begun to store. Its attributes begin with its `id`. A fetched object has none, and its
/// length tells the `id`.
#[derive(Debug, Clone)]
pub(super) struct ModelVersion {
    pub(super) id: usize,
    pub(super) key: String,
    pub(super) len: usize,
    pub(super) tags: Vec<String>,
    /// Whether a purge that covers the object was answered after its upload began.
    is_purged: bool,
    /// Whether a purge that covers the object was requested after its upload began.
    may_be_purged: bool,
    /// Whether `get_or_fetch` stores the object, so that stores and removals of its key count as purges.
    is_fetched: bool,
}

impl ModelVersion {
    pub(super) fn body(&self) -> Bytes {
        BYTES.slice(self.id..self.id + self.len)
    }

    pub(super) fn attributes(&self, padding: usize) -> Bytes {
        [&self.id.to_le_bytes()[..], &BYTES[..padding]].concat().into()
    }

    fn is_covered_by(&self, purge: &Purge) -> bool {
        match purge {
            Purge::Key(key) => self.key == *key,
            Purge::Prefix(prefix) => self.key.starts_with(prefix),
            Purge::Tag(tag) => self.tags.contains(tag),
            Purge::All => true,
        }
    }
}

/// The versions that each key may have. An operation that failed or was cut off by a crash may or may not take effect.
/// So only answers take versions away.
#[derive(Debug, Default)]
pub(super) struct CacheModel {
    versions: Vec<ModelVersion>,
    allowed: BTreeMap<String, BTreeSet<usize>>,
    pub(super) keeps: KeepModel,
}

impl CacheModel {
    /// Notes that an upload begins.
    pub(super) fn begin(&mut self, key: &str, len: usize, tags: Vec<String>) -> ModelVersion {
        let id = self.versions.len();
        self.versions.push(ModelVersion {
            id,
            key: key.to_owned(),
            len,
            tags,
            is_purged: false,
            may_be_purged: false,
            is_fetched: false,
        });
        self.versions[id].clone()
    }

    /// Notes that a fetch begins, whose body has about `steps` times [`FETCHED_LEN_STEP`] bytes.
    pub(super) fn begin_fetch(&mut self, key: &str, steps: usize) -> ModelVersion {
        let id = self.versions.len();
        assert!(id < FETCHED_LEN_STEP);
        self.begin(key, steps * FETCHED_LEN_STEP + id, Vec::new());
        self.versions[id].is_fetched = true;
        self.versions[id].clone()
    }

    /// Whether a change of its key was answered after the fetch of `version` began.
    pub(super) fn is_outdated(&self, version: &ModelVersion) -> bool {
        self.versions[version.id].is_purged
    }

    /// Whether `key` may have an object with this body.
    pub(super) fn allows(&self, key: &str, body: &[u8]) -> bool {
        self.allowed.get(key).into_iter().flatten().any(|id| self.versions[*id].body() == body)
    }

    fn outdate_fetches(&mut self, key: &str) {
        for version in &mut self.versions {
            version.is_purged |= version.is_fetched && version.key == key;
        }
    }

    /// Notes that an upload is about to be finished.
    pub(super) fn offer(&mut self, version: &ModelVersion) {
        self.keeps.unguard(|key| key == version.key);
        if !self.versions[version.id].is_purged {
            self.allowed.entry(version.key.clone()).or_default().insert(version.id);
        }
    }

    /// Notes that a store was answered. A purged upload counts as stored before its purge, so later versions may stay.
    pub(super) fn stored(&mut self, version: &ModelVersion) {
        if !self.versions[version.id].may_be_purged {
            self.allowed.insert(version.key.clone(), [version.id].into());
            self.outdate_fetches(&version.key);
        }
    }

    /// Notes that a removal was answered.
    pub(super) fn removed(&mut self, key: &str) {
        self.allowed.remove(key);
        self.outdate_fetches(key);
    }

    /// Notes that a purge is about to be requested.
    pub(super) fn purging(&mut self, purge: &Purge) {
        for version in self.versions.iter_mut().filter(|version| version.is_covered_by(purge)) {
            version.may_be_purged = true;
            self.keeps.unguard(|key| key == version.key);
        }
    }

    /// Notes that a purge was answered.
    pub(super) fn purged(&mut self, purge: &Purge) {
        for version in self.versions.iter_mut().filter(|version| version.is_covered_by(purge)) {
            version.is_purged = true;
            if let Some(allowed) = self.allowed.get_mut(&version.key) {
                allowed.remove(&version.id);
            }
        }
    }

    /// The version that an object with these attributes and this length is. Panics if the key must not have it.
    pub(super) fn judge(&self, key: &str, attributes: &[u8], len: u64) -> ModelVersion {
        let id = match attributes.first_chunk() {
            Some(id) => usize::from_le_bytes(*id),
            None => usize::try_from(len).expect("small") % FETCHED_LEN_STEP,
        };
        let allowed = self.allowed.get(key);
        assert!(
            allowed.is_some_and(|allowed| allowed.contains(&id)),
            "version {id} of {key} has returned; allowed: {allowed:?}"
        );
        self.versions[id].clone()
    }
}
