//! [`RecordSource`]: all that the proxy asks about artifacts. The crate above it answers.
use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::StoredRecord;

use crate::changes::ChangeWatch;
use crate::route::{MirrorKeys, Route};

/// The artifacts of a node or its cluster, for all logins together. The proxy decides what a client may see of them.
pub trait RecordSource: std::fmt::Debug + Send + Sync {
    /// The key prefixes that each route must use, in the order of `routes`. `None` for a route that is no mirror.
    fn mirror_keys(&self, routes: &[&Route]) -> Vec<Option<MirrorKeys>>;

    /// Watches for the next change of a record or an own name. `None`: this member lacks changes. Does not wait.
    fn watch_changes(&self) -> Option<ChangeWatch>;

    /// Whether any repository may have records. Does not wait.
    fn has_records(&self) -> bool;

    /// Whether any repository may be an own model. Takes no lock, because each request to a hub asks.
    fn may_have_own_models(&self) -> bool;

    /// Whether a repository is an own model, for which the origin of a route must not be asked.
    fn is_own_model<'a>(&'a self, name: &'a ArtifactName, route: &'a Route) -> BoxFuture<'a, bool>;

    /// The records of a repository at all mirrors of its kind.
    fn records<'a>(
        &'a self,
        name: &'a ArtifactName,
    ) -> BoxFuture<'a, Option<Arc<RepositoryRecords>>>;

    /// The repositories and versions with this alias, the oldest record first, at the mirror that `root` stands for. Does not wait.
    fn versions_with_alias(&self, alias: &ArtifactName, root: &str) -> Vec<(String, String)>;

    /// For each branch and tag of a repository, the newest complete version that it has named, or else the newest. `root` stands for the
    /// mirror, and the keys of the repository begin with one of `prefixes`. `None`: a cache cannot be read now.
    fn tags(
        self: Arc<Self>,
        name: ArtifactName,
        root: String,
        prefixes: Vec<String>,
    ) -> BoxFuture<'static, Option<BTreeMap<String, String>>>;

    /// For each URL, whether a member may have a whole body for it.
    fn are_stored<'a>(&'a self, urls: &'a [String]) -> BoxFuture<'a, Vec<bool>>;

    /// Has all other members and disks remove these responses, also those that are away or are restored later. It waits only a moment,
    /// and goes on by itself. `false`: it has not happened yet.
    fn revoke(&self, revocation: &Revocation) -> BoxFuture<'_, bool>;
}

/// The responses that a login may no longer read.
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
