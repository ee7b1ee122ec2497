//! [`RecordSource`]: the interface through which the proxy queries artifact records. The artifacts crate implements it.
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use straightway_mirrors::ArtifactName;
use straightway_mirrors::record::StoredRecord;

use crate::changes::ChangeSnapshot;
use crate::route::{MirrorKeys, Route};

/// Provides the artifact records of a node or cluster, for all users. The proxy decides which records a client may see.
pub trait RecordSource: std::fmt::Debug + Send + Sync {
    /// Returns the cache key prefixes that each route must use, in the order of `routes`. The entry is `None` if the route is not a mirror.
    fn mirror_keys(&self, routes: &[&Route]) -> Vec<Option<MirrorKeys>>;

    /// Returns a watch for changes to the records or to the own names. `None` if this member is not up to date.
    /// Does not wait.
    fn watch_changes(&self) -> Option<ChangeSnapshot>;

    /// Whether any repository may have records. Does not wait.
    fn has_records(&self) -> bool;

    /// When a command last added or removed a version, in Unix milliseconds. Does not wait.
    fn last_change_ms(&self) -> Option<u64> {
        None
    }

    /// Whether any own version may exist. Lock-free, because every request of a mirror calls it.
    fn may_have_own_names(&self) -> bool;

    /// The names that have an own version at any mirror, in order. Does not wait.
    fn own_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// Whether `name` has an own version at the mirror `route`.
    fn ownership<'a>(
        &'a self,
        name: &'a ArtifactName,
        route: &'a Route,
    ) -> BoxFuture<'a, Ownership>;

    /// Whether the response with the cache key `key` belongs to a file of the ledger that `route` [owns](crate::Routes::owns_file). Does
    /// not wait.
    fn belongs_to_route(&self, key: &str, route: &Route) -> bool;

    /// Whether the response with the cache key `key` belongs to a file that a finished command has stored and kept. Does not wait.
    fn is_held(&self, key: &str) -> bool;

    /// Whether a running command has leased the file of the response `key` through `route`. Does not wait.
    fn is_leased_through(&self, _key: &str, _route: &Route) -> bool {
        false
    }

    /// Whether the response `key`, or one whose key begins with `key#`, belongs to an own version. Does not wait.
    fn has_own_file_at(&self, key: &str) -> bool;

    /// Returns the recorded versions of the repository `name`, across all mirrors of its service type (such as all PyPI mirrors). The
    /// beginning of a name stands for all repositories that it selects.
    fn records<'a>(
        &'a self,
        name: &'a ArtifactName,
    ) -> BoxFuture<'a, Option<Arc<RepositoryRecords>>>;

    /// Looks up a model by its alternative name `alias`, in the mirror whose cache key prefix is `root`. Returns the matching
    /// `(repository, version)` pairs, oldest record first. Does not wait.
    fn versions_with_alias(&self, alias: &ArtifactName, root: &str) -> Vec<(String, String)>;

    /// Resolves each branch and tag of a repository to a version. Among the versions that a tag has pointed to, picks the newest that is
    /// completely stored. If none is complete, picks the newest.
    ///
    /// `root` is the mirror's cache key prefix, and `prefixes` are the repository's key prefixes. Returns `None` if a cache is unreadable.
    fn tags(
        self: Arc<Self>,
        name: ArtifactName,
        root: String,
        prefixes: Vec<String>,
    ) -> BoxFuture<'static, Option<BTreeMap<String, String>>>;

    /// Returns, for each URL, whether any member stores its complete body. An entry is also `true` if that cannot be determined.
    fn are_stored<'a>(&'a self, urls: &'a [String]) -> BoxFuture<'a, Vec<bool>>;

    /// Records that a user has lost access to some cached responses, so that all other members and disks remove them. This includes members
    /// and disks that are offline or are restored later. Waits only briefly, and returns `false` if the work continues in the background.
    fn revoke(&self, revocation: &Revocation) -> BoxFuture<'_, bool>;

    /// Notes in the records of the mirror `route` which files its service has withdrawn or lists again. Waits only briefly.
    fn note_withdrawals(
        self: Arc<Self>,
        route: Arc<Route>,
        changes: Vec<WithdrawalChange>,
    ) -> BoxFuture<'static, ()>;
}

/// A recorded file of a package that its service has withdrawn, or lists again.
#[derive(Debug, Clone, Hash)]
pub struct WithdrawalChange {
    /// The package.
    pub repository: String,
    /// Its version.
    pub version: String,
    /// The index of its record.
    pub index: Option<String>,
    /// The file's name.
    pub file: String,
    /// False if the file is listed again.
    pub is_withdrawn: bool,
}

/// Whose versions a name stands for, according to the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// It has no own version.
    Service,
    /// It has one, or had one in a ledger that is missing.
    Own,
    /// The ledger is out of date or damaged.
    Unknown,
}

/// Selects the cached responses that a user may no longer read.
#[derive(Debug, Clone, Hash, Serialize, Deserialize)]
pub struct Revocation {
    /// The key of a revoked response begins with one of these prefixes.
    pub prefixes: Vec<String>,
    /// Cache key suffixes. A response is revoked if its key has one of these suffixes and one of the `prefixes`.
    pub ends: Vec<String>,
    /// At a hub, the beginning of all prefixes. The rest of each one stands for all its capitalizations.
    pub(crate) hub_root: Option<String>,
}

/// The records of one repository at one moment.
#[derive(Debug, Default)]
pub struct RepositoryRecords {
    /// A number that changes whenever the records do.
    pub generation: u64,
    /// The recorded versions, at all mirrors.
    pub versions: Vec<StoredRecord>,
    /// The positions in `versions`, sorted by version. `ls` and health look up each of thousands of nightly builds.
    by_version: OnceLock<Vec<usize>>,
    /// The positions of each file's record and of the file in it, sorted by the file's name.
    by_file_name: OnceLock<Vec<(usize, usize)>>,
}

impl RepositoryRecords {
    /// Takes the recorded `versions` at all mirrors.
    pub fn new(generation: u64, versions: Vec<StoredRecord>) -> Self {
        Self { generation, versions, ..Self::default() }
    }

    /// The records of the mirror whose keys begin with `root`.
    pub fn for_root<'a>(&'a self, root: &'a str) -> impl Iterator<Item = &'a StoredRecord> {
        self.versions.iter().filter(move |record| record.root == root)
    }

    /// Those of [`Self::for_root`] that describe `version`, one for each package index.
    pub fn of_version(&self, root: &str, version: &str) -> Vec<&StoredRecord> {
        let version_at = |position: usize| self.versions[position].artifact.version.as_str();
        let positions = find_sorted(&self.by_version, 0..self.versions.len(), version_at, version);
        positions.map(|position| &self.versions[position]).filter(|it| it.root == root).collect()
    }

    /// Those of [`Self::for_root`] that have a file of this name.
    pub(crate) fn with_file(&self, root: &str, name: &str) -> Vec<&StoredRecord> {
        let files_at = |position: usize| &self.versions[position].artifact.files;
        let all = (0..self.versions.len())
            .flat_map(|position| (0..files_at(position).len()).map(move |file| (position, file)));
        let name_at = |(position, file): (usize, usize)| files_at(position)[file].name.as_str();
        let found = find_sorted(&self.by_file_name, all, name_at, name);
        found.map(|(position, _)| &self.versions[position]).filter(|it| it.root == root).collect()
    }
}
/// Returns those of `entries` whose key is `wanted`, in their order. The first call sorts them into `index`.
fn find_sorted<'a, T: Copy>(
    index: &'a OnceLock<Vec<T>>,
    entries: impl Iterator<Item = T>,
    key_of: impl Fn(T) -> &'a str,
    wanted: &str,
) -> impl Iterator<Item = T> {
    let sorted = index.get_or_init(|| {
        let mut sorted: Vec<_> = entries.collect();
        sorted.sort_by_key(|entry| key_of(*entry));
        sorted
    });
    let start = sorted.partition_point(|entry| key_of(*entry) < wanted);
    sorted[start..].iter().copied().take_while(move |entry| key_of(*entry) == wanted)
}
