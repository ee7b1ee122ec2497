//! [`ArtifactRecord`]: what one version of a model, an image or a package consists of.
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::names::{is_path, is_target};
use crate::digest::Digest;
use crate::entry::{MAX_ENTRY_BYTES, ServiceEntry, fields_of};
use crate::kind::RecordKind;

/// Most aliases of a model.
pub(crate) const MAX_ALIASES: usize = 16;

/// One version of a model, an image or a package. Except for an image, its JSON is the configuration of its manifest in a bundle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
    /// All of the artifact's files, also those whose bytes the bundle lacks.
    pub files: Vec<RecordedFile>,
    /// For npm: its entry in the document of its package.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub document: Option<ServiceEntry>,
    /// The description of a model, or the fields of a package's page in JSON, without the lists of files and versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<ServiceEntry>,
    /// For pypi: the contents of the `<meta>` tags of its page in HTML.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meta: Option<ServiceEntry>,
    /// For a model: the entries of its folders, by their paths.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub folders: BTreeMap<String, ServiceEntry>,
    /// For a model: its other names at the hub, in lower case.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub aliases: BTreeSet<String>,
    /// For npm: when this version was published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    /// The path of the mirror that this version has come through. A bundle leaves out the usual one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mirror: Option<String>,
    /// Whether its node has another mirror of its kind, which clients use unless they name this one.
    #[serde(default, rename = "extra", skip_serializing_if = "std::ops::Not::not")]
    pub is_extra: bool,
    /// For a model: whether it was made from a folder, so that its service has no say about its name.
    #[serde(default, rename = "own", skip_serializing_if = "std::ops::Not::not")]
    pub is_own: bool,
    /// For pypi: the folder of the index that lists this version, unless that is `simple/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<String>,
    /// For an image: the tags of its signatures and attestations, with their digests. Their manifests and layers are among `files`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<String, String>,
    /// For an image: those of its manifests that have a subject, by their digests.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub referrers: BTreeMap<String, Referrer>,
    /// For a package in a bundle: the digests of the lock files that need it. An import turns them into holds.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub locks: BTreeSet<String>,
}

/// A manifest that says something about another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Referrer {
    /// The digest of the manifest that the referrer is about.
    pub subject: String,
    /// Its entry in the list of referrers.
    pub descriptor: Value,
}

/// A file of a [`ArtifactRecord`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RecordedFile {
    /// The file's name in the artifact. For an image, `manifests/DIGEST` or `blobs/DIGEST`.
    pub name: String,
    /// The file's length in bytes.
    pub size: u64,
    /// The digest by which its service knows it.
    #[serde(with = "as_text")]
    pub digest: Digest,
    /// For pypi: the percent-encoded folder below the mirror's path in which the file lies, with a slash at its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    /// For pypi: the versions of Python that the file is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requires_python: Option<String>,
    /// For pypi: why the file was withdrawn, which may be empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub yanked: Option<String>,
    /// For pypi: when the file was published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upload_time: Option<String>,
    /// Those fields of its entry in a hub's list or a Python page that do not follow from the ones above.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<ServiceEntry>,
    /// For pypi: likewise, the attributes of its link in HTML.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attributes: Option<ServiceEntry>,
    /// The path below the mirror's that lock files have for the file, unless that is [`ArtifactRecord::path_of`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Whether the operator has chosen to go without the file.
    #[serde(default, rename = "omitted", skip_serializing_if = "std::ops::Not::not")]
    pub is_omitted: bool,
    /// The digits of the blob with its bytes. `None`: the bundle lacks them.
    #[serde(skip)]
    pub blob: Option<String>,
    /// The media type, if the file is the manifest of an image.
    #[serde(skip)]
    pub media_type: Option<&'static str>,
}

impl RecordedFile {
    /// A file whose bytes the bundle lacks so far.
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
            path: None,
            is_omitted: false,
            blob: None,
            media_type: None,
        }
    }

    /// The paths of the folders in its name, from the top.
    pub(crate) fn folders(&self) -> impl Iterator<Item = &str> {
        self.name.match_indices('/').map(|(end, _)| &self.name[..end])
    }
}

impl ArtifactRecord {
    /// An artifact without files.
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
            mirror: None,
            is_extra: false,
            is_own: false,
            index: None,
            signatures: BTreeMap::new(),
            referrers: BTreeMap::new(),
            locks: BTreeSet::new(),
        }
    }

    /// The artifact's name in commands, with its version.
    pub fn name(&self) -> String {
        format!("{}:{}@{}", self.kind.name(), self.repository, self.version)
    }

    /// The percent-encoded path below the mirror's at which an import stores a file.
    pub fn path_of(&self, file: &RecordedFile) -> String {
        self.kind.rules().path_of(self, file)
    }

    /// The paths at which a file may be stored.
    pub fn places_of(&self, file: &RecordedFile) -> Vec<String> {
        file.path.iter().cloned().chain([self.path_of(file)]).collect()
    }

    /// The files that make this version complete.
    pub fn chosen_files(&self) -> impl Iterator<Item = &RecordedFile> {
        self.files.iter().filter(|file| !file.is_omitted)
    }

    /// Adds a file of a package that clients have asked for at `path`.
    pub(super) fn add_at(&mut self, mut file: RecordedFile, path: &str) {
        if is_target(path) && path != self.path_of(&file) {
            file.path = Some(path.to_owned());
        }
        self.files.push(file);
    }

    /// Adds the files and attachments that another record has besides.
    pub fn extend(&mut self, other: &Self) {
        let mut others: BTreeMap<_, _> =
            other.files.iter().map(|file| (&file.name, file)).collect();
        for file in &mut self.files {
            file.is_omitted &= others.remove(&file.name).is_none_or(|same| same.is_omitted);
        }
        self.files.extend(others.into_values().cloned());
        self.is_own |= other.is_own;
        self.referrers.extend(other.referrers.clone());
        for (tag, digest) in &other.signatures {
            self.signatures.entry(tag.clone()).or_insert_with(|| digest.clone());
        }
        self.inherit_entries(other);
    }

    /// Takes those entries from an earlier record of its version that it lacks itself.
    pub(super) fn inherit_entries(&mut self, earlier: &Self) {
        let files: BTreeMap<_, _> = earlier.files.iter().map(|file| (&file.name, file)).collect();
        for file in &mut self.files {
            if let Some(same) = files.get(&file.name).filter(|same| same.digest == file.digest) {
                file.entry = file.entry.take().or_else(|| same.entry.clone());
                file.attributes = file.attributes.take().or_else(|| same.attributes.clone());
            }
        }
        // A registry may have replaced the tarball, with its scripts and dependencies.
        let has_same_bytes = self.files.first().map(|file| &file.digest)
            == earlier.files.first().map(|file| &file.digest);
        let inherited = earlier.document.as_ref().filter(|_| has_same_bytes);
        self.document = match (self.document.take(), inherited) {
            (Some(later), Some(earlier)) if later != *earlier => {
                // A short document lacks most fields. Only this one can vanish from a published version.
                let mut fields = earlier.fields();
                fields.remove("deprecated");
                fields.extend(later.fields());
                Some(ServiceEntry::carried(fields, MAX_ENTRY_BYTES))
            }
            (later, earlier) => later.or_else(|| earlier.cloned()),
        };
        // A description that was made from a card has no `id`, and does not replace that of the hub.
        let has_id = |record: &Self| fields_of(record.description.as_ref()).contains_key("id");
        if self.description.is_none() || has_id(earlier) && !has_id(self) {
            self.description.clone_from(&earlier.description);
        }
        if self.folders.is_empty() {
            self.folders.clone_from(&earlier.folders);
        }
        self.meta = self.meta.take().or_else(|| earlier.meta.clone());
        self.time = self.time.take().or_else(|| earlier.time.clone());
        self.add_aliases(earlier.aliases.iter().cloned());
    }

    /// Adds other names of a model, as far as it has room for them.
    pub fn add_aliases(&mut self, names: impl IntoIterator<Item = String>) {
        for name in names {
            if self.aliases.len() < MAX_ALIASES
                && is_path(&name)
                && !name.eq_ignore_ascii_case(&self.repository)
            {
                self.aliases.insert(name);
            }
        }
    }

    /// The length of all the service's entries in the record.
    pub fn entry_bytes(&self) -> usize {
        let of_files = self.files.iter().flat_map(|file| [&file.entry, &file.attributes]);
        let entries = of_files.chain([&self.document, &self.description, &self.meta]).flatten();
        entries.chain(self.folders.values()).map(ServiceEntry::bytes).sum()
    }
}

mod as_text {
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    use crate::digest::Digest;

    pub(super) fn serialize<S: Serializer>(digest: &Digest, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(digest)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Digest, D::Error> {
        String::deserialize(from)?.parse().map_err(|()| D::Error::custom("a digest is not valid"))
    }
}
