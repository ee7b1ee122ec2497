//! [`StoredRepository`]: the keys of one model, image or package in all caches, and what they stand for.
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use straightway_mirrors::record::{ArtifactRecord, StoredRecord};
use straightway_mirrors::{ArtifactName, Preset, RequestedArtifact};
use straightway_proxy::probe::{PullStats, StoredKey};
use straightway_proxy::route::{Route, place_of};

use super::artifact::{Artifact, ArtifactDocument};
use super::kept::RepositoryKeep;

/// The cache keys, ledger data and pull statistics of one model, image or package repository at one mirror.
pub(crate) struct StoredRepository {
    pub(crate) route: Arc<Route>,
    pub(crate) preset: &'static dyn Preset,
    /// The repository's name, as parsed from request paths into [`RequestedArtifact::repository`].
    pub(crate) name: String,
    /// The repository's stored keys, sorted.
    pub(crate) keys: Vec<StoredKey>,
    pub(crate) keeps: Vec<RepositoryKeep>,
    pub(crate) records: Vec<StoredRecord>,
    /// The pull statistics of each version.
    pub(crate) pulls: HashMap<String, PullStats>,
    /// The mirror's size limit for one file, in bytes.
    pub(crate) max_len: u64,
}

impl StoredRepository {
    /// Iterates over the keys, each with the repository, version and file that it refers to.
    pub(crate) fn subjects(&self) -> impl Iterator<Item = (&StoredKey, RequestedArtifact)> {
        self.keys.iter().filter_map(|key| Some((key, self.preset.subject(&key.place())?)))
    }

    pub(crate) fn is_own(&self) -> bool {
        self.records.iter().any(|record| record.artifact.is_own)
    }

    /// Maps each version that is recorded in the ledger to one of its records.
    pub(crate) fn records_by_version(&self) -> HashMap<&str, &ArtifactRecord> {
        self.records.iter().map(|record| (&*record.artifact.version, &record.artifact)).collect()
    }

    /// Creates an artifact for `revision`, with no files yet.
    pub(crate) fn empty_artifact(&self, revision: Option<String>) -> Artifact {
        let pulls = revision.as_ref().and_then(|revision| self.pulls.get(revision));
        Artifact {
            name: ArtifactName {
                kind: self.preset,
                repository: self.name.clone(),
                version: None,
                is_beginning: false,
            },
            route: self.route.clone(),
            pulls: pulls.cloned().unwrap_or_default(),
            revision,
            stored_ms: None,
            tagged_ms: None,
            pointers: Vec::new(),
            platforms: Vec::new(),
            is_chart: false,
            describing_blobs: Vec::new(),
            attestations: Vec::new(),
            fallback_for: Vec::new(),
            attachments: Vec::new(),
            is_attachment: false,
            parts: Vec::new(),
            records: Arc::default(),
            aliases: Vec::new(),
            locks: BTreeSet::new(),
            is_listed: false,
            has_lost_lists: false,
            lacks_digest_url: false,
            fault: None,
            withdrawn_files: BTreeSet::new(),
            later_pages: None,
            files: Vec::new(),
            documents: Vec::new(),
            keys: Vec::new(),
            absent_keys: Vec::new(),
            kept_blobs: Vec::new(),
        }
    }

    /// Returns the path and query of `key`, relative to the mirror's path.
    pub(crate) fn path_of(&self, key: &StoredKey) -> String {
        self.path_on_same_origin(key, key.target())
    }

    /// Converts `target`, a path on an upstream server, into a path relative to the mirror. `key` identifies the upstream server.
    pub(crate) fn path_on_same_origin(&self, key: &StoredKey, target: &str) -> String {
        let host = place_of(key.root(), key.base, key.is_elsewhere).host;
        host.map_or_else(|| target.to_owned(), |host| self.preset.path_on(&host, target))
    }

    /// The path under which the node serves the repository's mirror.
    pub(crate) fn route_path(&self) -> &str {
        &self.route.settings.path
    }

    pub(crate) fn document(&self, key: &StoredKey) -> ArtifactDocument {
        ArtifactDocument { path: self.path_of(key), key: key.key.clone(), digest: None }
    }
}
