//! [`ArtifactRecord`]: what one version of a model, an image or a package consists of.
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::labels::VersionLabels;
use super::names::{is_safe_path, is_safe_relative_path};
use super::readers::FileReaders;
use crate::digest::Digest;
use crate::entry::{MAX_ENTRY_BYTES, ServiceEntry, fields_of};
use crate::kind::RecordKind;

/// Maximum number of aliases (other names at the hub) recorded for one model.
pub(crate) const MAX_ALIASES: usize = 16;
/// Stands between the link and the digest in the [path](ArtifactRecord::path_of) of a file that has replaced other bytes.
const SUCCESSOR_QUERY: &str = "?straightway-digest=";

/// The metadata of one version of a model, image or package. For models and packages, bundles store its JSON as the OCI config blob.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent fields of a stored format")]
pub struct ArtifactRecord {
    /// The kind of the artifact's mirror.
    pub kind: RecordKind,
    /// The name of the model, image or package.
    pub repository: String,
    /// The artifact's commit, digest or version.
    pub version: String,
    /// The branches and tags that point to this version.
    #[serde(default)]
    pub tags: BTreeSet<String>,
    /// All of the artifact's files, including files whose content is not in the bundle.
    pub files: Vec<RecordedFile>,
    /// For npm: this version's entry in the package's metadata document.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub document: Option<ServiceEntry>,
    /// The upstream JSON metadata of the model or package, without the lists of files and versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<ServiceEntry>,
    /// For PyPI: the `<meta>` tags of the project's HTML page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meta: Option<ServiceEntry>,
    /// For a model: each folder's metadata from the hub's file listing, keyed by path.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub folders: BTreeMap<String, ServiceEntry>,
    /// For a model: its other names at the hub, in lower case.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<String>,
    /// For npm: when this version was published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// For an own package of npm: its past and present tags, and its deprecation.
    #[serde(default, skip_serializing_if = "VersionLabels::is_empty")]
    pub labels: VersionLabels,
    /// The path of the mirror that this version was fetched through. Bundles omit it if it is the preset's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<String>,
    /// True if the version came through a secondary mirror, rather than the node's default mirror of this kind.
    #[serde(default, rename = "extra", skip_serializing_if = "std::ops::Not::not")]
    pub is_extra: bool,
    /// True for an own version, which a team has imported or published. Its name is never requested upstream.
    #[serde(default, rename = "own", skip_serializing_if = "std::ops::Not::not")]
    pub is_own: bool,
    /// True if this site has made the own version. Exports leave it out.
    #[serde(default, rename = "local", skip_serializing_if = "std::ops::Not::not")]
    pub is_local: bool,
    /// True if the command `tag` has given the version a tag, so the service's earlier answers may contradict it. Exports leave it out.
    #[serde(default, rename = "retagged", skip_serializing_if = "std::ops::Not::not")]
    pub is_retagged: bool,
    /// For PyPI: the path of the package index that lists this version. `None` for the default index, `simple/`. For
    /// [plain files](crate::PlainFiles): their folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<String>,
    /// For plain files: what the shared indexes say about themselves, by path. An index may be needed although it lists no kept file.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// For an image: maps each signature or attestation tag to its manifest digest. These manifests and their layers are included in
    /// `files`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<String, String>,
    /// For an image: the OCI referrers (manifests with a `subject` field), keyed by digest.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub referrers: BTreeMap<String, Referrer>,
    /// For a package in a bundle: the digests of the lock files that need the package. An import protects the package from eviction
    /// separately for each lock file.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub locks: BTreeSet<String>,
    /// For a kept package: the routes whose clients could read its page without a login. An empty text stands for all routes of the mirror.
    /// Bundles omit it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub page_scopes: BTreeSet<String>,
    /// The routes that have imported the version, by the host and path in their keys. Bundles omit it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub import_routes: BTreeSet<String>,
}

/// An OCI referrer: a manifest, such as a signature, that is attached to another manifest.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Referrer {
    /// The digest of the manifest that the referrer is about.
    pub subject: String,
    /// The referrer's descriptor, as listed by the OCI referrers API.
    pub descriptor: Value,
}

/// What an index of many packages says about one file.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IndexRow {
    /// The percent-encoded path of the index, without the ending of its compression.
    pub index: String,
    /// The whole entry, as the service has written it.
    pub text: String,
}

/// A file in an [`ArtifactRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecordedFile {
    /// The file's name in the artifact. For an image, `manifests/DIGEST` or `blobs/DIGEST`.
    pub name: String,
    /// The file's length in bytes.
    pub size: u64,
    /// The digest that the upstream service uses for the file.
    #[serde(with = "as_text")]
    pub digest: Digest,
    /// For PyPI: the file's folder relative to the mirror, percent-encoded and with a trailing slash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    /// For pypi: the versions of Python that the file is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requires_python: Option<String>,
    /// For PyPI: the reason why the file was yanked, which may be empty. `None` if the file is not yanked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub yanked: Option<String>,
    /// For pypi: when the file was published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload_time: Option<String>,
    /// Extra fields from the file's entry in a hub listing or Python project page, which cannot be derived from the rest of this struct.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<ServiceEntry>,
    /// For PyPI: extra attributes of the file's HTML link, which cannot be derived from the rest of this struct.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attributes: Option<ServiceEntry>,
    /// For plain files: its rows, at most one for each index.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rows: Vec<IndexRow>,
    /// The mirror-relative path that lock files use for this file, if it differs from [`ArtifactRecord::path_of`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// True if the operator deliberately excluded the file.
    #[serde(default, rename = "omitted", skip_serializing_if = "std::ops::Not::not")]
    pub is_omitted: bool,
    /// For a package: true if its service has listed the file and no longer does. A later record of the file replaces this.
    #[serde(default, rename = "withdrawn", skip_serializing_if = "std::ops::Not::not")]
    pub is_withdrawn: bool,
    /// Who could read the file at this site when it was imported or kept. Bundles omit it.
    #[serde(default, skip_serializing_if = "FileReaders::is_unknown")]
    pub readers: FileReaders,
    /// For an own package: how often an update has given the file other bytes at this site. Bundles omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replacements: Option<NonZeroU32>,
    /// The hex digest of the blob with the file's content. `None` if the bundle does not contain the content.
    #[serde(skip)]
    pub blob: Option<String>,
    /// The media type, if the file is the manifest of an image.
    #[serde(skip)]
    pub media_type: Option<&'static str>,
}

impl RecordedFile {
    /// Creates a file entry that has no content blob yet.
    pub fn new(name: String, size: u64, digest: Digest) -> Self {
        Self {
            name,
            size,
            digest,
            folder: None,
            requires_python: None,
            yanked: None,
            upload_time: None,
            entry: None,
            attributes: None,
            rows: Vec::new(),
            path: None,
            is_omitted: false,
            is_withdrawn: false,
            readers: FileReaders::default(),
            replacements: None,
            blob: None,
            media_type: None,
        }
    }

    /// Adds `row`, in place of an earlier one of its index. A channel corrects the dependencies of its packages.
    pub(crate) fn set_row(&mut self, row: IndexRow) {
        match self.rows.binary_search_by(|other| other.index.cmp(&row.index)) {
            Ok(position) => self.rows[position] = row,
            Err(position) => self.rows.insert(position, row),
        }
    }

    /// Returns the file's ancestor folders, outermost first. For `a/b/c`, these are `a` and `a/b`.
    pub(crate) fn folders(&self) -> impl Iterator<Item = &str> {
        self.name.match_indices('/').map(|(end, _)| &self.name[..end])
    }
}

impl ArtifactRecord {
    /// Creates a record with no files or metadata.
    pub fn new(kind: RecordKind, repository: String, version: String) -> Self {
        Self {
            kind,
            repository,
            version,
            tags: BTreeSet::new(),
            files: Vec::new(),
            document: None,
            description: None,
            meta: None,
            folders: BTreeMap::new(),
            aliases: BTreeSet::new(),
            time: None,
            labels: VersionLabels::default(),
            mirror: None,
            is_extra: false,
            is_own: false,
            is_local: false,
            is_retagged: false,
            index: None,
            headers: BTreeMap::new(),
            signatures: BTreeMap::new(),
            referrers: BTreeMap::new(),
            locks: BTreeSet::new(),
            page_scopes: BTreeSet::new(),
            import_routes: BTreeSet::new(),
        }
    }

    /// Returns the name that commands use for this version: `KIND:REPOSITORY@VERSION`.
    pub fn name(&self) -> String {
        format!("{}:{}@{}", self.kind.name(), self.repository, self.version)
    }

    /// Whether [labels](Self::labels) decide on the version's tags.
    pub fn has_labels(&self) -> bool {
        self.is_own && self.kind.family().has_labels()
    }

    /// The percent-encoded path relative to the mirror at which clients get an imported file.
    pub fn link_of(&self, file: &RecordedFile) -> String {
        self.kind.rules().path_of(self, file)
    }

    /// The path at which an import stores a file. That is its [link](Self::link_of), but the successor of other bytes has its digest in a
    /// query, so that it can be stored beside them.
    pub fn path_of(&self, file: &RecordedFile) -> String {
        let link = self.link_of(file);
        match file.replacements {
            Some(_) => Self::successor_prefix(&link) + &file.digest.hex(),
            None => link,
        }
    }

    /// The beginning of the paths at which successors of the file at `link` are stored.
    #[doc(hidden)]
    pub fn successor_prefix(link: &str) -> String {
        format!("{link}{SUCCESSOR_QUERY}")
    }

    /// The link of the file that is stored at `path`.
    pub fn link_at(path: &str) -> &str {
        path.split_once(SUCCESSOR_QUERY).map_or(path, |(link, _)| link)
    }

    /// Returns the mirror-relative paths at which `file` may be cached: its recorded download path, if any, then the path that imports use.
    pub fn candidate_paths(&self, file: &RecordedFile) -> Vec<String> {
        file.path.iter().cloned().chain([self.path_of(file)]).collect()
    }

    /// Returns the files that the operator has not excluded. The version is complete if all of them are present.
    pub fn chosen_files(&self) -> impl Iterator<Item = &RecordedFile> {
        self.files.iter().filter(|file| !file.is_omitted)
    }

    /// Returns the hex digests of the blobs in a bundle, without manifests and empty files, which even an update always includes.
    pub fn omissible_blobs(&self) -> impl Iterator<Item = &String> {
        let files = self.files.iter().filter(|file| file.size > 0 && file.media_type.is_none());
        files.filter_map(|file| file.blob.as_ref())
    }

    /// Whether all clients of a route with this scope may see the version on its package's page. See [`Self::page_scopes`].
    pub fn is_listed_in(&self, scope: &str) -> bool {
        self.page_scopes.contains("") || self.page_scopes.contains(scope)
    }

    /// Whether only other routes than the one with `key_path` have imported the version.
    pub fn is_imported_elsewhere(&self, key_path: &str) -> bool {
        !self.import_routes.is_empty() && !self.import_routes.contains(key_path)
    }

    /// Removes what is true of one site only: who may read the version, and where its files are stored.
    pub fn clear_site_notes(&mut self) {
        self.page_scopes.clear();
        self.import_routes.clear();
        for file in &mut self.files {
            file.readers = FileReaders::default();
            file.replacements = None;
        }
    }

    /// Adds a package file that clients download from `path`. The path is recorded only if it is valid and differs from the file's default
    /// path.
    pub(crate) fn add_at(&mut self, mut file: RecordedFile, path: &str) {
        if is_safe_relative_path(path) && path != self.link_of(&file) {
            file.path = Some(path.to_owned());
        }
        self.files.push(file);
    }

    /// Merges in the files, signatures and referrers from `other` that this record lacks.
    pub fn extend(&mut self, other: &Self) {
        let mut other_files: BTreeMap<_, _> =
            other.files.iter().map(|file| (&file.name, file)).collect();
        // The page that `other` has seen may not list a further file.
        if self.files.iter().all(|file| other_files.contains_key(&file.name)) {
            self.page_scopes.extend(other.page_scopes.iter().cloned());
        }
        for file in &mut self.files {
            let Some(other_file) = other_files.remove(&file.name) else { continue };
            // A command that has read the version before an update must not describe the replaced bytes again.
            if file.replacements < other_file.replacements {
                file.clone_from(other_file);
                self.document.clone_from(&other.document);
                self.description.clone_from(&other.description);
            }
            file.is_omitted &= other_file.is_omitted;
            if file.digest == other_file.digest {
                file.readers.inherit(&other_file.readers);
            }
        }
        self.files.extend(other_files.into_values().cloned());
        self.is_own |= other.is_own;
        self.import_routes.extend(other.import_routes.iter().cloned());
        self.is_local |= other.is_local;
        self.is_retagged |= other.is_retagged;
        self.referrers.extend(other.referrers.clone());
        for (tag, digest) in &other.signatures {
            self.signatures.entry(tag.clone()).or_insert_with(|| digest.clone());
        }
        self.inherit_entries(other);
    }

    /// Fills in missing upstream metadata from `earlier`, a previous record of the same version.
    pub(crate) fn inherit_entries(&mut self, earlier: &Self) {
        let earlier_files: BTreeMap<_, _> =
            earlier.files.iter().map(|file| (&file.name, file)).collect();
        for file in &mut self.files {
            if let Some(earlier_file) = earlier_files
                .get(&file.name)
                .filter(|earlier_file| earlier_file.digest == file.digest)
            {
                file.entry = file.entry.take().or_else(|| earlier_file.entry.clone());
                file.attributes =
                    file.attributes.take().or_else(|| earlier_file.attributes.clone());
                for row in std::mem::replace(&mut file.rows, earlier_file.rows.clone()) {
                    file.set_row(row);
                }
            }
        }
        // Inherit npm's version metadata only if the tarball's digest is unchanged. If the registry has replaced the tarball, the old
        // scripts and dependencies may be wrong.
        let has_same_bytes = self.files.first().map(|file| &file.digest)
            == earlier.files.first().map(|file| &file.digest);
        let earlier_document = earlier.document.as_ref().filter(|_| has_same_bytes);
        self.document = match (self.document.take(), earlier_document) {
            (Some(later_document), Some(earlier)) if later_document != *earlier => {
                // Start from the earlier fields, because the later document may be npm's abbreviated form, which lacks most of them. Do not
                // inherit `deprecated`, the only field that can be removed from a published version.
                let mut fields = earlier.fields();
                fields.remove("deprecated");
                fields.extend(later_document.fields());
                Some(ServiceEntry::for_record(fields, MAX_ENTRY_BYTES))
            }
            (later_document, earlier) => later_document.or_else(|| earlier.cloned()),
        };
        // Prefer the hub's description, which has an `id` field, to one generated from the model card, which has none.
        let has_id = |record: &Self| fields_of(record.description.as_ref()).contains_key("id");
        if self.description.is_none() || has_id(earlier) && !has_id(self) {
            self.description.clone_from(&earlier.description);
        }
        if self.folders.is_empty() {
            self.folders.clone_from(&earlier.folders);
        }
        for (path, header) in &earlier.headers {
            self.headers.entry(path.clone()).or_insert_with(|| header.clone());
        }
        self.meta = self.meta.take().or_else(|| earlier.meta.clone());
        self.time = self.time.take().or_else(|| earlier.time.clone());
        self.labels.merge(&earlier.labels);
        self.add_aliases(earlier.aliases.iter().cloned());
    }

    /// Adds alternative names for a model, up to the maximum number of aliases.
    pub fn add_aliases(&mut self, names: impl IntoIterator<Item = String>) {
        for name in names {
            if self.aliases.len() < MAX_ALIASES
                && is_safe_path(&name)
                && !name.eq_ignore_ascii_case(&self.repository)
            {
                self.aliases.insert(name);
            }
        }
    }

    /// The total size in bytes of the upstream metadata in this record.
    pub fn entry_bytes(&self) -> usize {
        let file_entries = self.files.iter().flat_map(|file| [&file.entry, &file.attributes]);
        let entries = file_entries.chain([&self.document, &self.description, &self.meta]).flatten();
        let rows = self.files.iter().flat_map(|file| &file.rows).map(|row| row.text.len());
        let texts = rows.chain(self.headers.values().map(String::len));
        entries.chain(self.folders.values()).map(ServiceEntry::bytes).chain(texts).sum()
    }
}

mod as_text {
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    use crate::digest::Digest;

    pub(crate) fn serialize<S: Serializer>(digest: &Digest, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(digest)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Digest, D::Error> {
        String::deserialize(from)?.parse().map_err(|()| D::Error::custom("a digest is not valid"))
    }
}
