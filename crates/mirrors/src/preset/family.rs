//! [`Family`] and [`PackageKind`]: all that shared code may know about the kind of a mirror.
use super::Preset;
use super::locks::package::BuildRules;
use super::locks::reader::LockReader;
use super::name_doubt::{NameDoubt, has_extension};
use super::plain::PlainFiles;
use super::release_rules::ReleaseRules;
use super::selection::{SelectError, Selection, WantedVersion};
use super::uploads::reader::UploadReader;
use crate::description::DescriptionReader;
use crate::installs::InstallRules;
use crate::kind::RecordKind;

use crate::releases::{IndexPath, IndexReader, ReleaseTable, Search};

/// How a service names and stores what it serves. Shared code branches on this, and never on a kind of package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// A version is a commit of a repository, with a list of its files and folders.
    Hub,
    /// A version is an OCI manifest that refers to blobs by digest. Bundles carry it unchanged, and its record is derived from it.
    Image,
    /// A version is a release whose files, such as wheels or a tarball, clients find through an index.
    Package(&'static dyn PackageKind),
}

/// The rules of one kind of package. No method does I/O.
pub trait PackageKind: Preset {
    /// The name under which records of this kind are stored. `None` if its versions cannot be kept.
    fn stored_kind(&self) -> Option<RecordKind> {
        None
    }

    /// Returns the indexes that may state the link or the digest of the file at `path`, in the order in which they are searched.
    fn index_paths(&self, _path: &str) -> Vec<IndexPath> {
        Vec::new()
    }

    /// Begins to read the index at `path`, in any of its forms. Returns `None` if the node cannot read it.
    fn index_reader(&self, _path: &str) -> Option<IndexReader> {
        None
    }

    /// Creates a search for the file at `path` in the table of the index at `index_path`. `node_path` is the file's full path on the node, as
    /// it appears in rewritten links. Returns `None` if the index cannot be searched. The caller must then assume that any index update
    /// may have changed the file.
    fn search_in(&self, _index_path: &str, _path: &str, _node_path: &str) -> Option<Search> {
        None
    }

    /// How the node follows an install, in order to fetch ahead of it.
    fn installs(&self) -> Option<&'static dyn InstallRules> {
        None
    }

    /// The formats of lock files that this kind's tools write.
    fn locks(&self) -> &'static [LockReader] {
        &[]
    }

    /// If a version is just the files that a lock names, how those are fetched and listed. Such a kind has no [page](Self::page_of).
    fn plain_files(&self) -> Option<&'static dyn PlainFiles> {
        None
    }

    /// Whether `file` only describes its version. Clients read such a file for versions that they do not install, so it is no pull.
    fn is_metadata(&self, _file: &str) -> bool {
        false
    }

    /// What reads the description of a version from its `file`. `None` if that file has none.
    fn description_reader(&self, _file: &str) -> Option<DescriptionReader> {
        None
    }

    /// How clients publish a team's own packages. `None` if the node cannot store any.
    fn uploads(&self) -> Option<&'static dyn UploadReader> {
        None
    }

    /// If this kind's clients have put a token into the path of `url`, returns the parts before and after it. `url` may be of any route.
    fn split_at_token<'a>(&self, _url: &'a str) -> Option<(&'a str, &'a str)> {
        None
    }

    /// How installers choose among the files of a version. `None` if there is no choice, for a lock or for `--include`.
    fn builds(&self) -> Option<&'static dyn BuildRules> {
        None
    }

    /// If a mirror may have an index in each of its folders, the usual one, such as `simple/`. `None` if a mirror is one registry.
    fn index_folder(&self) -> Option<&'static str> {
        None
    }

    /// Whether a bucket's `AccessDenied` may stand for a page that does not exist. Clients that ask several indexes for each package
    /// overlook it only under the bucket's own name.
    fn has_indexes_in_buckets(&self) -> bool {
        false
    }

    /// The page that lists all versions of `package`, below an [index's folder](Self::index_folder) and in the form that installers ask for.
    fn page_of(&self, _package: &str) -> Option<IndexPath> {
        None
    }

    /// Chooses from the `table` of [that page](Self::page_of) what clients need in order to install the `wanted` version.
    ///
    /// # Errors
    /// The page has no such version, or not the files that a lock demands.
    fn select(
        &self,
        wanted: &WantedVersion<'_>,
        _table: &ReleaseTable,
    ) -> Result<Selection, SelectError> {
        Err(SelectError::Unusable {
            subject: wanted.name.to_string(),
            reason: "cannot be warmed".to_owned(),
        })
    }

    /// Returns the positions of `versions` from the lowest to the highest, with every release above all pre-releases.
    fn version_order(&self, versions: &[&str]) -> Vec<usize> {
        (0..versions.len()).collect()
    }

    /// If the pages have tags, the one that clients take by default.
    fn default_tag(&self) -> Option<&'static str> {
        None
    }

    /// Says why a rule for `name`, in which `*` stands for any text, is probably a slip.
    fn doubt_about(&self, name: &str) -> Option<NameDoubt> {
        NameDoubt::about(name)
    }

    /// Says why the `version` in a rule for `name` is probably a slip.
    fn doubt_about_version(&self, _name: &str, version: &str) -> Option<NameDoubt> {
        has_extension(version).then_some(NameDoubt::HasFileName)
    }

    /// How a mirror's rules judge single versions. `None` if they can refuse a version only by its path.
    fn release_rules(&self) -> Option<&'static dyn ReleaseRules> {
        None
    }
}

impl Family {
    /// The kind of package, unless this is a hub or a registry of images.
    pub fn package(self) -> Option<&'static dyn PackageKind> {
        match self {
            Self::Hub | Self::Image => None,
            Self::Package(kind) => Some(kind),
        }
    }

    /// Whether this is any kind of package.
    pub fn is_package(self) -> bool {
        self.package().is_some()
    }

    /// See [`PackageKind::index_paths`].
    pub fn index_paths(self, path: &str) -> Vec<IndexPath> {
        self.package().map_or_default(|kind| kind.index_paths(path))
    }

    /// See [`PackageKind::index_reader`].
    pub fn index_reader(self, path: &str) -> Option<IndexReader> {
        self.package()?.index_reader(path)
    }

    /// See [`PackageKind::search_in`].
    pub fn search_in(self, index_path: &str, path: &str, node_path: &str) -> Option<Search> {
        self.package()?.search_in(index_path, path, node_path)
    }

    /// See [`PackageKind::release_rules`].
    pub fn release_rules(self) -> Option<&'static dyn ReleaseRules> {
        self.package()?.release_rules()
    }

    /// How the node follows an install, if it can.
    pub fn installs(self) -> Option<&'static dyn InstallRules> {
        self.package()?.installs()
    }

    /// See [`PackageKind::plain_files`].
    pub fn plain_files(self) -> Option<&'static dyn PlainFiles> {
        self.package()?.plain_files()
    }

    /// The tag that only the ledger knows, because plain files have no page that states it.
    pub fn recorded_tag(self) -> Option<&'static str> {
        self.plain_files().and(self.package()?.default_tag())
    }

    /// How clients publish own packages, if they can.
    pub fn uploads(self) -> Option<&'static dyn UploadReader> {
        self.package()?.uploads()
    }

    /// Whether a team can have names of its own at such a mirror.
    pub fn takes_own_names(self) -> bool {
        self.package().is_none_or(|kind| kind.uploads().is_some())
    }

    /// The usual folder of the index, if a mirror may have several.
    pub fn index_folder(self) -> Option<&'static str> {
        self.package()?.index_folder()
    }

    /// Whether large files are stored once by digest, as [blobs](crate::StorageForm::Blob) that repositories share.
    pub fn shares_blobs(self) -> bool {
        match self {
            Self::Hub | Self::Image => true,
            Self::Package(_) => false,
        }
    }

    /// Whether own packages have [labels](crate::record::PackageLabels).
    pub fn has_labels(self) -> bool {
        self.package().is_some_and(|kind| kind.uploads().is_some() && kind.default_tag().is_some())
    }

    /// Whether a tag or branch stays at the version to which it was last set. The tags of a package lead to its highest version.
    pub fn has_movable_tags(self) -> bool {
        match self {
            Self::Hub | Self::Image => true,
            Self::Package(_) => false,
        }
    }

    /// Whether a version is a hash, of which a user may type only the beginning.
    pub fn has_hashed_versions(self) -> bool {
        match self {
            Self::Hub | Self::Image => true,
            Self::Package(_) => false,
        }
    }
}

impl PartialEq for dyn PackageKind {
    fn eq(&self, other: &Self) -> bool {
        self as &dyn Preset == other as &dyn Preset
    }
}

impl Eq for dyn PackageKind {}
