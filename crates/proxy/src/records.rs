//! [`RecordSource`]: all that the proxy asks about artifacts. The crate above it answers.
use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::StoredRecord;

use crate::changes::ChangeWatch;
use crate::route::{MirrorKeys, Route};

/// Provides the artifact records of a node or cluster, for all users. The proxy decides which records a client may see.
pub trait RecordSource: std::fmt::Debug + Send + Sync {
    /// The key prefixes that each route must use, in the order of `routes`. `None` for a route that is no mirror.
    fn mirror_keys(&self, routes: &[&Route]) -> Vec<Option<MirrorKeys>>;

    /// Returns a watch for changes to the records or to the names of locally published models. `None` if this member is not up to date.
    /// Does not wait.
    fn watch_changes(&self) -> Option<ChangeWatch>;

    /// Whether any repository may have records. Does not wait.
    fn has_records(&self) -> bool;

    /// Whether any locally published ("own") model may exist. Lock-free, because every model hub request calls it.
    fn may_have_own_models(&self) -> bool;

    /// Whether `name` is a locally published ("own") model, which must never be requested from the route's origin.
    fn is_own_model<'a>(&'a self, name: &'a ArtifactName, route: &'a Route) -> BoxFuture<'a, bool>;

    /// The records of a repository at all mirrors of its kind.
    fn records<'a>(
        &'a self,
        name: &'a ArtifactName,
    ) -> BoxFuture<'a, Option<Arc<RepositoryRecords>>>;

    /// Returns the `(repository, version)` pairs that have `alias`, oldest record first, at the mirror with the key prefix `root`. Does not
    /// wait.
    fn versions_with_alias(&self, alias: &ArtifactName, root: &str) -> Vec<(String, String)>;

    /// Maps each branch and tag of a repository to the newest complete version it has pointed to, or to the newest version if none is
    /// complete. `root` is the mirror's key prefix, and `prefixes` are the repository's. Returns `None` if a cache is unreadable now.
    fn tags(
        self: Arc<Self>,
        name: ArtifactName,
        root: String,
        prefixes: Vec<String>,
    ) -> BoxFuture<'static, Option<BTreeMap<String, String>>>;

    /// For each URL, whether a member may have a whole body for it.
    fn are_stored<'a>(&'a self, urls: &'a [String]) -> BoxFuture<'a, Vec<bool>>;

    /// Records a revocation so that all other members and disks remove the responses, even if they are offline or restored later. Waits
    /// only briefly. Returns `false` if the work is still continuing in the background.
    fn revoke(&self, revocation: &Revocation) -> BoxFuture<'_, bool>;
}

/// Selects the cached responses that a user may no longer read.
#[derive(Debug, Hash, Serialize, Deserialize)]
pub struct Revocation {
    /// The key of a revoked response begins with one of these prefixes.
    pub prefixes: Vec<String>,
    /// The key of a revoked response also ends with one of these suffixes.
    pub ends: Vec<String>,
}

/// The records of one repository at one moment.
#[derive(Debug, Default)]
pub struct RepositoryRecords {
    /// A number that changes whenever the records do.
    pub generation: u64,
    /// The recorded versions, at all mirrors.
    pub versions: Vec<StoredRecord>,
}

impl RepositoryRecords {
    /// The records of the mirror whose keys begin with `root`.
    pub fn at<'a>(&'a self, root: &'a str) -> impl Iterator<Item = &'a StoredRecord> {
        self.versions.iter().filter(move |record| record.root == root)
    }
}
