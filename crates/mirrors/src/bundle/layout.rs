//! Follows `index.json` to the manifests and configurations of a bundle, and makes [`BundleContents`] of them.
use std::collections::{BTreeMap, BTreeSet};

use oci_spec::image::{ANNOTATION_TITLE, Descriptor, ImageIndex, ImageManifest};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;

use super::archive::{END_OF_ARCHIVE, EntryName, OCI_LAYOUT_JSON, padding};
use super::blob::{BundleBlob, digest_text, has_digest};
use super::checks::{OWNER_DIGITS, check};
use super::descriptor::{annotation, blob_of, name_of, new_image_record};
use super::earlier::{EARLIER_TYPE, EarlierFile, EarlierList, ReusedBlob};
use super::error::{BundleError, truncate_for_message};
use super::images::attach_referrers;
use super::limits::{
    MAX_BUNDLE_FILES, MAX_TOTAL_BYTES, TOO_MANY_BYTES, TOO_MANY_FILES, check_document_len,
};
use super::superseded::SupersededFiles;
use crate::digest::Algorithm;
use crate::preset::Family;
use crate::record::image::OCI_INDEX;
use crate::record::{ArtifactRecord, RecordKind, RecordedFile, Referrer};

pub(super) const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
const MANIFEST_TYPES: [&str; 4] =
    [OCI_MANIFEST, OCI_INDEX, "application/vnd.docker.distribution.manifest.v2+json", DOCKER_LIST];
/// The prefix of Straightway's media types.
const VENDOR_TYPE_PREFIX: &str = "application/vnd.straightway.";
/// The config media type of a model that was imported from a local folder and does not exist upstream. The separate type makes older
/// releases reject the bundle instead of requesting the model from the upstream service.
pub(super) const OWN_MODEL_TYPE: &str = "application/vnd.straightway.own-model.v1+json";
/// The same for an own package.
pub(super) const OWN_PACKAGE_TYPE: &str = "application/vnd.straightway.own-package.v1+json";
/// The annotation on an image's index entry that lists the digests of blobs missing from the bundle, separated by commas.
pub(super) const ABSENT_ANNOTATION: &str = "vnd.straightway.absent";
/// The annotation that lists the blobs that were left out of the bundle because their platform was not selected. They are a subset of the
/// blobs in [`ABSENT_ANNOTATION`].
pub(super) const OMITTED_ANNOTATION: &str = "vnd.straightway.omitted";
/// The annotation on a signature that holds the digest of the manifest that it signs. `docker save` and containerd give signatures this
/// annotation instead of an image name.
const SUBJECT_ANNOTATION: &str = "io.containerd.manifest.subject";

/// What an import stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportMode {
    /// Store file contents and their paths, so that all clients can download them.
    Artifacts,
    /// Store only the file contents, under their digests. This mode also accepts images that have no name in the bundle.
    Blobs,
}

/// A bundle's metadata: everything that precedes the blobs in the archive.
#[derive(Debug)]
pub struct BundleContents {
    /// The bundle's artifacts, whose names have been checked.
    pub artifacts: Vec<ArtifactRecord>,
    /// The content blobs, which follow the manifests and configurations in the archive.
    pub blobs: Vec<BundleBlob>,
    /// The blobs that an incremental bundle omits because earlier bundles contain them.
    pub reused: Vec<ReusedBlob>,
    /// The files that an incremental bundle replaces.
    pub superseded: SupersededFiles,
    /// The manifests and configurations with their hex digests. Each document comes after a document that refers to it.
    pub documents: Vec<(String, Vec<u8>)>,
    pub(super) index: Vec<u8>,
    /// How much of [`MAX_BUNDLE_FILES`] the artifacts take.
    pub(super) file_count: usize,
}

/// The manifests and blobs that an OCI manifest or index refers to.
#[derive(Debug)]
pub struct ImageParts {
    /// The manifest's declared media type or, if it declares none, the type inferred from its fields.
    pub media_type: &'static str,
    /// The manifests of an index.
    pub manifests: Vec<BundleBlob>,
    /// The manifest's configuration and layers, excluding foreign layers (those with external URLs).
    pub blobs: Vec<BundleBlob>,
    /// The file name of each layer if the manifest describes a model or package, or `None` for an image.
    titles: Option<Vec<String>>,
    referrer: Option<Referrer>,
}

/// Collects a bundle's manifests and configurations by following the references from `index.json`.
#[derive(Debug)]
pub(super) struct LayoutReader {
    index: Vec<u8>,
    roots: Vec<Descriptor>,
    /// The blobs that list the files reused from earlier bundles. Each contains an [`EarlierList`].
    earlier_lists: Vec<BundleBlob>,
    /// Maps the hex digest of each document that is still needed to `(length, is_manifest)`.
    pending_documents: BTreeMap<String, (u64, bool)>,
    documents: Vec<(String, Vec<u8>)>,
    /// Maps the hex digest of each document read so far to `(index in documents, parsed manifest)`. The second value is `None` unless the
    /// document is a manifest.
    documents_by_digest: BTreeMap<String, (usize, Option<ImageParts>)>,
    total_bytes: u64,
}

/// The config media type of a service's version. A later kind has its own, so that an older release asks for an upgrade.
pub(super) fn config_type_of(kind: RecordKind) -> String {
    let name = if kind.is_among_first(RecordKind::ORIGINAL_COUNT) { "config" } else { kind.name() };
    format!("{VENDOR_TYPE_PREFIX}{name}.v1+json")
}

/// Checks that the `oci-layout` file declares a supported layout version (1.x).
pub fn check_marker(bytes: &[u8]) -> Result<(), BundleError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Marker {
        image_layout_version: String,
    }
    let Marker { image_layout_version: version } = parse("oci-layout", bytes)?;
    if version.starts_with("1.") {
        Ok(())
    } else {
        Err(BundleError::Unknown(truncate_for_message(&version)))
    }
}

impl BundleContents {
    /// Reads a bundle's metadata from an OCI layout with random access. `index` is the content of `index.json`. `load` returns the bytes of
    /// a manifest or other metadata blob, or `None` if it is missing.
    pub fn read<E: From<BundleError>>(
        index: Vec<u8>,
        mode: ImportMode,
        mut load: impl FnMut(&BundleBlob) -> Result<Option<Vec<u8>>, E>,
    ) -> Result<Self, E> {
        let mut layout = LayoutReader::new(index)?;
        while let Some((hex, (len, _))) = layout.pending_documents.first_key_value() {
            let blob = BundleBlob { hex: hex.clone(), len: *len };
            match load(&blob)? {
                Some(bytes) => layout.add(&blob.hex, bytes)?,
                None => drop(layout.pending_documents.pop_first()),
            }
        }
        Ok(layout.finish(mode)?)
    }

    /// Returns the bundle's ID: a digest of its artifact names, versions and reused blobs. An import records this ID as the reason why the
    /// artifacts are protected from eviction.
    pub fn digest(&self) -> String {
        let names = self.artifacts.iter().map(ArtifactRecord::name);
        let identifiers: BTreeSet<_> =
            names.chain(self.reused.iter().map(|reused| reused.blob.hex.clone())).collect();
        let bytes: Vec<u8> = identifiers.iter().flat_map(|text| text.bytes().chain([0])).collect();
        let mut hex = BundleBlob::of(&bytes).hex;
        hex.truncate(OWNER_DIGITS);
        hex
    }

    /// Returns the files that a later incremental bundle may omit because this bundle provides them.
    pub fn files(&self) -> impl Iterator<Item = EarlierFile> {
        let digest = self.digest();
        let files = self.artifacts.iter().flat_map(EarlierFile::all_of);
        files.map(move |file| EarlierFile { bundle: Some(digest.clone()), ..file })
    }

    /// Serializes the start of the tar archive: `oci-layout`, `index.json` and the metadata documents. The content blobs follow these
    /// bytes.
    pub fn head(&self) -> Vec<u8> {
        let mut head = Vec::new();
        let layout_entries =
            [(EntryName::Marker, OCI_LAYOUT_JSON), (EntryName::Index, &self.index[..])];
        let document_entries =
            self.documents.iter().map(|(hex, bytes)| (EntryName::Blob(hex.clone()), &bytes[..]));
        for (name, bytes) in layout_entries.into_iter().chain(document_entries) {
            let len = bytes.len() as u64;
            head.extend([&name.header(len)[..], bytes, padding(len)].concat());
        }
        head
    }

    /// The length of the whole archive.
    pub fn archive_len(&self) -> u64 {
        let documents = self.documents.iter().map(|(hex, bytes)| (hex, bytes.len() as u64));
        let blobs = documents.chain(self.blobs.iter().map(|blob| (&blob.hex, blob.len)));
        let blob_lens = blobs.map(|(hex, len)| EntryName::Blob(hex.clone()).archived_len(len));
        EntryName::Marker.archived_len(OCI_LAYOUT_JSON.len() as u64)
            + EntryName::Index.archived_len(self.index.len() as u64)
            + blob_lens.sum::<u64>()
            + END_OF_ARCHIVE.len() as u64
    }
}

impl ImageParts {
    /// False if the manifest describes a model or a package.
    pub(crate) fn is_image(&self) -> bool {
        self.titles.is_none()
    }

    /// Parses `bytes` as an OCI manifest or index whose hex digest is `hex`.
    pub fn read(hex: &str, bytes: &[u8]) -> Result<Self, BundleError> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Shape {
            media_type: Option<String>,
            manifests: Option<IgnoredAny>,
            artifact_type: Option<String>,
            annotations: Option<BTreeMap<String, String>>,
            subject: Option<Descriptor>,
            config: Option<Descriptor>,
        }
        let document_name = format!("the manifest {}", digest_text(hex));
        let shape: Shape = parse(&document_name, bytes)?;
        let inferred_type = if shape.manifests.is_some() { OCI_INDEX } else { OCI_MANIFEST };
        let declared_type = shape.media_type.as_deref().unwrap_or(inferred_type);
        let media_type = MANIFEST_TYPES.into_iter().find(|known_type| *known_type == declared_type);
        let media_type =
            media_type.ok_or_else(|| BundleError::Unknown(truncate_for_message(declared_type)))?;
        let referrer = shape.subject.map(|subject| {
            let mut descriptor =
                json!({ "mediaType": media_type, "digest": digest_text(hex), "size": bytes.len() });
            if let Some(artifact_type) =
                shape.artifact_type.or(shape.config.map(|config| config.media_type().to_string()))
            {
                descriptor["artifactType"] = artifact_type.into();
            }
            if let Some(annotations) = shape.annotations {
                descriptor["annotations"] = json!(annotations);
            }
            Referrer { subject: subject.digest().clone(), descriptor }
        });
        let mut parts =
            Self { media_type, manifests: Vec::new(), blobs: Vec::new(), titles: None, referrer };
        if [OCI_INDEX, DOCKER_LIST].contains(&media_type) {
            let index: ImageIndex = parse(&document_name, bytes)?;
            parts.manifests = index.manifests().iter().map(blob_of).collect::<Result<_, _>>()?;
            return Ok(parts);
        }
        let manifest: ImageManifest = parse(&document_name, bytes)?;
        let is_bundled = |layer: &&Descriptor| layer.urls().as_ref().is_none_or(Vec::is_empty);
        let layers = || manifest.layers().iter().filter(is_bundled);
        let blobs = [manifest.config()].into_iter().chain(layers()).map(blob_of);
        parts.blobs = blobs.collect::<Result<_, _>>()?;
        let config_type = manifest.config().media_type().to_string();
        if [OWN_MODEL_TYPE, OWN_PACKAGE_TYPE].contains(&config_type.as_str())
            || RecordKind::ALL.iter().any(|kind| config_type == config_type_of(*kind))
        {
            let title = |layer| annotation(layer, ANNOTATION_TITLE).unwrap_or_default().to_owned();
            parts.titles = Some(layers().map(title).collect());
        } else if config_type.starts_with(VENDOR_TYPE_PREFIX) {
            return Err(BundleError::Unknown(truncate_for_message(&config_type)));
        }
        Ok(parts)
    }
}

impl LayoutReader {
    pub(super) fn new(index: Vec<u8>) -> Result<Self, BundleError> {
        let roots = parse::<ImageIndex>("index.json", &index)?.manifests().clone();
        let (earlier_lists, roots): (Vec<_>, Vec<_>) =
            roots.into_iter().partition(|root| root.media_type().to_string() == EARLIER_TYPE);
        if roots.is_empty() {
            return Err(BundleError::malformed("index.json", "it names nothing"));
        }
        let total_bytes = index.len() as u64;
        let blobs: Vec<_> = roots.iter().map(blob_of).collect::<Result<_, _>>()?;
        let earlier_lists: Vec<_> = earlier_lists.iter().map(blob_of).collect::<Result<_, _>>()?;
        let mut layout = Self {
            index,
            roots,
            earlier_lists: earlier_lists.clone(),
            pending_documents: BTreeMap::new(),
            documents: Vec::new(),
            documents_by_digest: BTreeMap::new(),
            total_bytes,
        };
        earlier_lists.iter().try_for_each(|blob| layout.mark_wanted(blob, false))?;
        blobs.iter().try_for_each(|blob| layout.mark_wanted(blob, true))?;
        Ok(layout)
    }

    /// Returns the expected length of the blob `hex` if it is a manifest or other document that the reader still needs.
    pub(super) fn wanted_len(&self, hex: &str) -> Option<u64> {
        self.pending_documents.get(hex).map(|(len, _)| *len)
    }

    fn mark_wanted(&mut self, blob: &BundleBlob, is_manifest: bool) -> Result<(), BundleError> {
        check_document_len(blob.len)?;
        if !self.documents_by_digest.contains_key(&blob.hex) {
            self.pending_documents.entry(blob.hex.clone()).or_insert((blob.len, is_manifest));
        }
        Ok(())
    }

    /// Verifies and stores the metadata document with the digest `hex`, and marks the documents that it refers to as needed. Ignores a
    /// document that the reader does not [want](Self::wanted_len).
    pub(super) fn add(&mut self, hex: &str, bytes: Vec<u8>) -> Result<(), BundleError> {
        let Some((len, is_manifest)) = self.pending_documents.remove(hex) else { return Ok(()) };
        if bytes.len() as u64 != len {
            return Err(BundleError::WrongSize(hex.to_owned()));
        }
        self.total_bytes += len;
        if self.total_bytes > MAX_TOTAL_BYTES {
            return Err(TOO_MANY_BYTES);
        }
        if !has_digest(&bytes, hex) {
            return Err(BundleError::WrongDigest(format!("the blob {}", digest_text(hex))));
        }
        let parts = is_manifest.then(|| ImageParts::read(hex, &bytes)).transpose()?;
        if let Some(parts) = &parts {
            parts.manifests.iter().try_for_each(|blob| self.mark_wanted(blob, true))?;
            if let Some(config) = parts.blobs.first().filter(|_| parts.titles.is_some()) {
                self.mark_wanted(config, false)?;
            }
        }
        self.documents_by_digest.insert(hex.to_owned(), (self.documents.len(), parts));
        self.documents.push((hex.to_owned(), bytes));
        Ok(())
    }

    /// Validates the collected documents and builds the [`BundleContents`]. Call this after the last document has been added.
    pub(super) fn finish(self, mode: ImportMode) -> Result<BundleContents, BundleError> {
        let mut artifacts = Vec::new();
        let mut budget = MAX_BUNDLE_FILES;
        let mut unnamed_signatures = BTreeMap::<_, Vec<_>>::new();
        for root in &self.roots {
            let blob = blob_of(root)?;
            let parts = self.parts(&blob)?.ok_or_else(|| missing_blob_error(&blob))?;
            if let Some(subject) = annotation(root, SUBJECT_ANNOTATION)
                && mode == ImportMode::Artifacts
                && name_of(root).is_none()
            {
                unnamed_signatures.entry(subject).or_default().push(root);
                continue;
            }
            let artifact = match &parts.titles {
                Some(titles) => self.record_from_config(parts, titles, &mut budget)?,
                None => self.image_record(
                    root,
                    (mode == ImportMode::Blobs).then_some("image"),
                    &mut budget,
                )?,
            };
            check(&artifact)?;
            if artifact.kind.family() == Family::Hub {
                charge_folders(&mut budget, &artifact)?;
            }
            artifacts.push(artifact);
        }
        self.add_unnamed_signatures(&mut artifacts, &unnamed_signatures, &mut budget)?;
        let mut len_by_digest = BTreeMap::new();
        let mut blobs = Vec::new();
        len_by_digest.extend(self.documents.iter().map(|(hex, bytes)| (hex, bytes.len() as u64)));
        for file in artifacts.iter().flat_map(|artifact| &artifact.files) {
            let Some(hex) = &file.blob else { continue };
            match len_by_digest.insert(hex, file.size) {
                None => blobs.push(BundleBlob { hex: hex.clone(), len: file.size }),
                Some(len) if len != file.size => return Err(BundleError::WrongSize(hex.clone())),
                Some(_) => {}
            }
        }
        let artifacts = attach_referrers(artifacts, |files| charge_files(&mut budget, files))?;
        let mut earlier_files = self.earlier_files()?;
        let superseded = SupersededFiles::find(&artifacts, earlier_files.values().flatten());
        let mut reused_blobs = Vec::new();
        blobs.retain(|blob| {
            let Some(files) = earlier_files.remove(&blob.hex) else { return true };
            reused_blobs.push(ReusedBlob { blob: blob.clone(), files });
            false
        });
        Ok(BundleContents {
            artifacts,
            blobs,
            reused: reused_blobs,
            superseded,
            documents: self.documents,
            index: self.index,
            file_count: MAX_BUNDLE_FILES - budget,
        })
    }

    /// Appends records for the bundle's unnamed signatures to `artifacts`. A signature gets a record in the repository of each image that
    /// it signs. `by_subject` maps a manifest's digest to its unnamed signatures. If the signed platform is not in the bundle, the
    /// signature is skipped.
    fn add_unnamed_signatures(
        &self,
        artifacts: &mut Vec<ArtifactRecord>,
        by_subject: &BTreeMap<&str, Vec<&Descriptor>>,
        budget: &mut usize,
    ) -> Result<(), BundleError> {
        let Some(first_signature) = by_subject.values().flatten().next() else { return Ok(()) };
        if artifacts.is_empty() {
            return Err(BundleError::Unnamed(first_signature.digest().clone()));
        }
        let mut seen_paths = BTreeSet::new();
        let mut index = 0;
        // Iterate by index, because the loop appends to `artifacts`. The new records must be visited too, since an attestation may itself
        // be signed.
        while let Some(image) = artifacts.get(index) {
            let manifests = image
                .files
                .iter()
                .filter(|file| file.media_type.is_some() && seen_paths.insert(image.path_of(file)));
            let roots = manifests
                .filter_map(|file| by_subject.get(file.digest.to_string().as_str()))
                .flatten();
            let signatures: Vec<_> = roots
                .map(|root| self.image_record(root, Some(&image.repository), budget))
                .collect::<Result<_, _>>()?;
            artifacts.extend(signatures);
            index += 1;
        }
        Ok(())
    }

    /// Returns the files reused from earlier bundles, grouped by blob digest.
    fn earlier_files(&self) -> Result<BTreeMap<String, Vec<EarlierFile>>, BundleError> {
        let mut files = BTreeMap::<_, Vec<_>>::new();
        let mut seen_lists = BTreeSet::new();
        for blob in self.earlier_lists.iter().filter(|blob| seen_lists.insert(blob.hex.clone())) {
            let (index, _) =
                self.documents_by_digest.get(&blob.hex).ok_or_else(|| missing_blob_error(blob))?;
            let list: EarlierList = parse("a list of earlier files", &self.documents[*index].1)?;
            for file in list.files {
                if !file.is_valid() {
                    return Err(BundleError::invalid_name(
                        "a file of an earlier bundle",
                        &file.path,
                    ));
                }
                files.entry(file.blob.clone()).or_default().push(file);
            }
        }
        Ok(files)
    }

    fn parts(&self, blob: &BundleBlob) -> Result<Option<&ImageParts>, BundleError> {
        match self.documents_by_digest.get(&blob.hex) {
            Some((index, _)) if self.documents[*index].1.len() as u64 != blob.len => {
                Err(BundleError::WrongSize(blob.hex.clone()))
            }
            entry => Ok(entry.and_then(|(_, parts)| parts.as_ref())),
        }
    }

    /// Builds the record of a model or package from its configuration blob, and matches the record's files to the manifest's layers.
    /// `titles` are the layers' file names. `budget` is the number of files that the bundle may still contain.
    fn record_from_config(
        &self,
        parts: &ImageParts,
        titles: &[String],
        budget: &mut usize,
    ) -> Result<ArtifactRecord, BundleError> {
        let [config, layers @ ..] = &parts.blobs[..] else { return Err(BundleError::Truncated) };
        let (index, _) =
            self.documents_by_digest.get(&config.hex).ok_or_else(|| missing_blob_error(config))?;
        let bytes = &self.documents[*index].1;
        let document_name = format!("the blob {}", config.digest_text());
        // Charge at least one file per 256 bytes of configuration, because the configuration is parsed again for every manifest that refers
        // to it.
        let charged = layers.len().max(bytes.len() / 256);
        charge_files(budget, charged)?;
        let mut artifact: ArtifactRecord = parse(&document_name, bytes)?;
        charge_files(budget, artifact.files.len().saturating_sub(charged) + artifact.tags.len())?;
        if artifact.kind.family() == Family::Image {
            return Err(BundleError::malformed(
                &document_name,
                "an image has no such configuration",
            ));
        }
        let mut layers: BTreeMap<_, _> = titles.iter().zip(layers).collect();
        for file in &mut artifact.files {
            let Some(layer) = layers.remove(&file.name) else { continue };
            if layer.len != file.size {
                return Err(BundleError::WrongSize(layer.hex.clone()));
            }
            if file.digest.algorithm() == Algorithm::Sha256 && file.digest.hex() != layer.hex {
                return Err(BundleError::WrongDigest(format!(
                    "{:?}",
                    truncate_for_message(&file.name)
                )));
            }
            file.blob = Some(layer.hex.clone());
        }
        match layers.pop_first() {
            Some((title, _)) => Err(BundleError::invalid_name("a file of its artifact", title)),
            None => Ok(artifact),
        }
    }

    /// Builds the record of the image that the `index.json` entry `root` describes. `repository`, if given, replaces the name in the entry.
    /// A multi-platform image needs only one platform's manifest to be present. `budget` is the number of files that the bundle may still
    /// contain.
    fn image_record(
        &self,
        root: &Descriptor,
        repository: Option<&str>,
        budget: &mut usize,
    ) -> Result<ArtifactRecord, BundleError> {
        let blob = blob_of(root)?;
        let version = blob.digest_text();
        let mut image = match repository {
            Some(name) => ArtifactRecord::new(RecordKind::Docker, name.to_owned(), version),
            None => new_image_record(root, version)?,
        };
        let [absent_digests, omitted_digests]: [BTreeSet<_>; 2] =
            [ABSENT_ANNOTATION, OMITTED_ANNOTATION]
                .map(|name| annotation(root, name).unwrap_or_default().split(',').collect());
        let mut pending_manifests = vec![blob];
        let mut seen_names = BTreeSet::new();
        let mut has_platform = false;
        let mut add_file = |folder: &str, blob: &BundleBlob, media_type| {
            let digest = blob.digest()?;
            let is_absent = absent_digests.contains(&*digest.to_string());
            let name = format!("{folder}/{digest}");
            let is_omitted = is_absent && omitted_digests.contains(&*digest.to_string());
            seen_names.insert(name.clone()).then(|| {
                let file = RecordedFile::new(name, blob.len, digest);
                let blob = blob.hex.clone();
                image.files.push(RecordedFile {
                    blob: (!is_absent).then_some(blob),
                    is_omitted,
                    media_type,
                    ..file
                });
            })
        };
        while let Some(manifest) = pending_manifests.pop() {
            let Some(parts) = self.parts(&manifest)? else { continue };
            if add_file("manifests", &manifest, Some(parts.media_type)).is_some() {
                charge_files(budget, 1 + parts.manifests.len() + parts.blobs.len())?;
                pending_manifests.extend(parts.manifests.iter().rev().cloned());
                if let Some(referrer) = &parts.referrer {
                    // Charge the budget for the referrer's size, because its annotations are copied into every record that includes it.
                    charge_files(
                        budget,
                        usize::try_from(manifest.len / 256).unwrap_or(usize::MAX),
                    )?;
                    image.referrers.insert(manifest.digest_text(), referrer.clone());
                }
                // Any manifest without child manifests counts as a platform. This includes an empty index, such as a referrer with only
                // annotations, because it has no platform that could be missing.
                has_platform |= parts.manifests.is_empty();
                for blob in &parts.blobs {
                    add_file("blobs", blob, None);
                }
            }
        }
        if !has_platform {
            return Err(BundleError::Missing(format!("every platform of {}", image.version)));
        }
        Ok(image)
    }
}

fn charge_files(budget: &mut usize, file_count: usize) -> Result<(), BundleError> {
    *budget = budget.checked_sub(file_count).ok_or(TOO_MANY_FILES)?;
    Ok(())
}

/// Subtracts a model's folders from `budget`, the number of files and folders that the bundle may still contain. Folders count because each
/// becomes an entry in the model's file listing, and one path can contain hundreds of them.
fn charge_folders(budget: &mut usize, model: &ArtifactRecord) -> Result<(), BundleError> {
    let mut seen = BTreeSet::new();
    let folders = model.files.iter().flat_map(RecordedFile::folders);
    let mut unique_folders = folders.filter(|folder| seen.insert(*folder));
    unique_folders.try_for_each(|folder| charge_files(budget, 1 + folder.len() / 256))
}

fn missing_blob_error(blob: &BundleBlob) -> BundleError {
    BundleError::Missing(EntryName::Blob(blob.hex.clone()).to_string())
}

fn parse<T: DeserializeOwned>(document_name: &str, bytes: &[u8]) -> Result<T, BundleError> {
    serde_json::from_slice(bytes).map_err(|error| BundleError::malformed(document_name, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documents_of_a_large_site_fit_but_are_limited() {
        for (total_bytes, fits) in [(50_000 * (10 << 10), true), (MAX_TOTAL_BYTES, false)] {
            let blob = BundleBlob::of(b"{}");
            let root = serde_json::json!({ "mediaType": OCI_MANIFEST, "digest": BundleBlob::of(b"a").digest_text(), "size": 1 });
            let index = serde_json::json!({ "schemaVersion": 2, "manifests": [root] });
            let mut layout = LayoutReader::new(index.to_string().into_bytes()).unwrap();
            layout.total_bytes = total_bytes;
            layout.mark_wanted(&blob, false).unwrap();
            assert_eq!(layout.add(&blob.hex, b"{}".to_vec()).is_ok(), fits);
        }
    }
}
