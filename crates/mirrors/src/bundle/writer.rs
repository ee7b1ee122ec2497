//! [`LayoutWriter`]: makes the index and the manifests of a bundle.
use std::collections::{BTreeMap, BTreeSet, HashMap};

use oci_spec::image::{
    ANNOTATION_REF_NAME, ANNOTATION_TITLE, Descriptor, ImageIndex, ImageManifestBuilder, MediaType,
    SCHEMA_VERSION,
};
use serde::Serialize;

use super::blob::BundleBlob;
use super::checks::{MAX_LOCKS, MAX_TAGS, is_lock_digest};
use super::descriptor::{FULL_NAME_ANNOTATION, OWN_ANNOTATION};
use super::earlier::{EARLIER_TYPE, EarlierFile, EarlierList};
use super::error::BundleError;
use super::images::full_name;
use super::layout::{
    ABSENT_ANNOTATION, BundleContents, ImportMode, OMITTED_ANNOTATION, OWN_MODEL_TYPE,
    OWN_PACKAGE_TYPE, config_type_of,
};
use super::limits::{
    MAX_BUNDLE_FILES, MAX_TOTAL_BYTES, TOO_MANY_BYTES, TOO_MANY_FILES, check_document_len,
};
use super::superseded::SupersededFiles;
use crate::kinds::hub::api::HubRequest;
use crate::preset::Family;
use crate::record::ArtifactRecord;

const ARTIFACT_TYPE: &str = "application/vnd.straightway.artifact.v1";
const FILE_TYPE: &str = "application/octet-stream";
/// Maximum number of files in one [`EarlierList`], which keeps the list below the document size limit.
const MAX_FILES_PER_LIST: usize = 2000;

/// Builds a bundle's OCI index and manifests from artifacts. The output does not depend on the order in which the artifacts are added.
#[derive(Debug, Default)]
pub struct LayoutWriter {
    /// The entries of the bundle's `index.json`, sorted by artifact name, then by mirror and package index.
    roots: BTreeMap<String, Descriptor>,
    documents: BTreeMap<String, Vec<u8>>,
    /// How much of the limits the appended parts take.
    file_count: usize,
    total_bytes: u64,
}

/// Artifacts that would make a valid bundle by themselves.
#[derive(Debug, Default)]
pub struct LayoutPart {
    layout: LayoutWriter,
    file_count: usize,
    index_bytes: u64,
    /// The content blobs of the artifacts.
    pub blobs: Vec<BundleBlob>,
}

/// The digests of the blobs that an image refers to but the bundle does not contain.
#[derive(Debug, Default)]
pub struct AbsentBlobs {
    /// All blobs that the bundle lacks.
    pub absent: Vec<String>,
    /// The subset of `absent` that only unselected platforms of the image need.
    pub omitted: Vec<String>,
}

impl LayoutWriter {
    /// Adds a model or package. Each file that has a blob becomes a layer. Tags over the limit are dropped, but never `main` or `latest`.
    pub fn add_artifact(&mut self, mut artifact: ArtifactRecord) -> Result<(), BundleError> {
        artifact.files.sort_by(|a, b| a.name.cmp(&b.name));
        let mut tags = Vec::from_iter(artifact.tags);
        tags.sort_by_key(|tag| tag != HubRequest::MAIN && tag != "latest");
        artifact.tags = tags.into_iter().take(MAX_TAGS).collect();
        let locks = artifact.locks.into_iter().filter(|lock| is_lock_digest(lock));
        artifact.locks = locks.take(MAX_LOCKS).collect();
        let layers = artifact.files.iter().filter_map(|file| {
            let blob = BundleBlob { hex: file.blob.clone()?, len: file.size };
            Some(descriptor(FILE_TYPE, &blob, [(ANNOTATION_TITLE, file.name.clone())]))
        });
        let config_type = match artifact.kind.family() {
            _ if !artifact.is_own => &config_type_of(artifact.kind),
            Family::Hub => OWN_MODEL_TYPE,
            Family::Package(_) | Family::Image => OWN_PACKAGE_TYPE,
        };
        let config = self.add_document(to_sorted_json(&artifact)?);
        let manifest = ImageManifestBuilder::default()
            .schema_version(SCHEMA_VERSION)
            .media_type(MediaType::ImageManifest)
            .artifact_type(MediaType::from(ARTIFACT_TYPE))
            .config(descriptor(config_type, &config, []))
            .layers(layers.collect::<Vec<_>>())
            .build()
            .map_err(|error| BundleError::malformed("a manifest", error))?;
        let blob = self.add_document(to_sorted_json(&manifest)?);
        let name = artifact.name();
        let media_type = MediaType::ImageManifest.to_string();
        let mut root = descriptor(&media_type, &blob, [(ANNOTATION_REF_NAME, name.clone())]);
        root.set_artifact_type(Some(MediaType::from(ARTIFACT_TYPE)));
        self.roots.insert(format!("{name} {:?} {:?}", artifact.mirror, artifact.index), root);
        Ok(())
    }

    /// Adds a manifest or a configuration under its SHA-256.
    pub fn add_document(&mut self, bytes: Vec<u8>) -> BundleBlob {
        self.add_document_as(BundleBlob::of(&bytes).hex, bytes)
    }

    /// Adds a manifest under `hex`, the digest that its registry uses. [`Self::finish`] verifies the digest.
    pub fn add_document_as(&mut self, hex: String, bytes: Vec<u8>) -> BundleBlob {
        let blob = BundleBlob { hex, len: bytes.len() as u64 };
        self.documents.insert(blob.hex.clone(), bytes);
        blob
    }

    /// Adds an image to the bundle's index under `name`. `root` is its top-level manifest, and `left_out` lists the blobs that the bundle
    /// lacks. The image's manifests must have been added already.
    pub fn add_image(
        &mut self,
        name: String,
        media_type: &str,
        root: &BundleBlob,
        left_out: &AbsentBlobs,
    ) {
        let lists = [
            (ABSENT_ANNOTATION, left_out.absent.join(",")),
            (OMITTED_ANNOTATION, left_out.omitted.join(",")),
        ];
        let blob_annotations = lists.into_iter().filter(|(_, list)| !list.is_empty());
        // Also record the fully qualified name. Kubernetes looks images up only by that name, and containerd does not expand a short one.
        let name_annotations =
            [(ANNOTATION_REF_NAME, name.clone()), (FULL_NAME_ANNOTATION, full_name(&name))];
        let annotations = name_annotations.into_iter().chain(blob_annotations);
        self.roots.insert(name, descriptor(media_type, root, annotations));
    }

    /// Marks all images that were added so far as own ones.
    pub fn mark_as_own(&mut self) {
        for root in self.roots.values_mut() {
            let mut annotations = root.annotations().clone().unwrap_or_default();
            annotations.insert(OWN_ANNOTATION.to_owned(), "true".to_owned());
            root.set_annotations(Some(annotations));
        }
    }

    /// Validates the artifacts by themselves, so that a bad one can be named and left out of a larger bundle.
    pub fn into_part(mut self) -> Result<LayoutPart, BundleError> {
        if self.roots.is_empty() {
            return Ok(LayoutPart::default());
        }
        let contents = self.take_contents()?;
        self.documents.extend(contents.documents);
        Ok(LayoutPart {
            layout: self,
            file_count: contents.file_count,
            index_bytes: contents.index.len() as u64,
            blobs: contents.blobs,
        })
    }

    /// Adds the artifacts of `part`. Changes nothing if the bundle has no room for them.
    pub fn append(&mut self, part: LayoutPart) -> Result<(), BundleError> {
        let is_repeated = part.layout.roots.keys().all(|name| self.roots.contains_key(name));
        let file_count = self.file_count + if is_repeated { 0 } else { part.file_count };
        if file_count > MAX_BUNDLE_FILES {
            return Err(TOO_MANY_FILES);
        }
        let new_documents =
            part.layout.documents.iter().filter(|(hex, _)| !self.documents.contains_key(*hex));
        let new_bytes: u64 = new_documents.map(|(_, bytes)| bytes.len() as u64).sum();
        let total_bytes = self.total_bytes + part.index_bytes + new_bytes;
        if total_bytes > MAX_TOTAL_BYTES {
            return Err(TOO_MANY_BYTES);
        }
        self.file_count = file_count;
        self.total_bytes = total_bytes;
        self.roots.extend(part.layout.roots);
        self.documents.extend(part.layout.documents);
        Ok(())
    }

    /// Builds the bundle's metadata. The result is validated with the import parser, so that an export never writes a bundle that an import
    /// would reject.
    pub fn finish(mut self) -> Result<BundleContents, BundleError> {
        self.take_contents()
    }

    /// Builds the metadata of an incremental bundle, which omits the content of `earlier_files` because previous bundles delivered it. If
    /// no content is omitted or superseded, the result is an ordinary bundle.
    pub fn finish_since(
        mut self,
        mut earlier_files: BTreeSet<EarlierFile>,
    ) -> Result<BundleContents, BundleError> {
        let full_bundle = self.take_contents()?;
        // Never omit an empty file, because that would add a dependency on an earlier bundle without saving any content.
        let mut omissible_blobs: BTreeSet<_> =
            full_bundle.blobs.iter().filter(|blob| blob.len > 0).map(|blob| &blob.hex).collect();
        let superseded = SupersededFiles::find(&full_bundle.artifacts, &earlier_files);
        // The earlier bundles have no order, so the other site may have replaced even the bytes that one of them has brought.
        for package in &full_bundle.artifacts {
            let successors = package.files.iter().filter(|it| superseded.is_successor(package, it));
            for hex in successors.filter_map(|file| file.blob.as_ref()) {
                omissible_blobs.remove(hex);
            }
        }
        earlier_files.retain(|file| {
            file.is_valid() && (omissible_blobs.contains(&file.blob) || superseded.contains(file))
        });
        if earlier_files.is_empty() {
            return Ok(full_bundle);
        }
        self.documents.extend(full_bundle.documents);
        for files in Vec::from_iter(earlier_files).chunks(MAX_FILES_PER_LIST) {
            let list = EarlierList { media_type: EARLIER_TYPE.to_owned(), files: files.to_vec() };
            let blob = self.add_document(to_sorted_json(&list)?);
            // The leading space sorts these lists to the start of the index, because no artifact name begins with a space.
            self.roots.insert(format!(" {}", blob.hex), descriptor(EARLIER_TYPE, &blob, []));
        }
        self.take_contents()
    }

    /// Builds `index.json`, and moves the documents that it refers to into a validated [`BundleContents`].
    fn take_contents(&mut self) -> Result<BundleContents, BundleError> {
        let mut index = ImageIndex::default();
        index.set_media_type(Some(MediaType::ImageIndex));
        index.set_manifests(self.roots.values().cloned().collect());
        let index = to_sorted_json(&index)?;
        check_document_len(index.len() as u64)?;
        BundleContents::read(index, ImportMode::Artifacts, |blob| {
            Ok(self.documents.remove(&blob.hex))
        })
    }
}

fn descriptor(
    media_type: &str,
    blob: &BundleBlob,
    annotations: impl IntoIterator<Item = (&'static str, String)>,
) -> Descriptor {
    let mut descriptor =
        Descriptor::new(media_type.into(), blob.len.cast_signed(), blob.digest_text());
    let annotations: HashMap<_, _> =
        annotations.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    descriptor.set_annotations((!annotations.is_empty()).then_some(annotations));
    descriptor
}

/// Serializes a document as JSON with sorted keys. Annotations are stored in a hash map, so the output would otherwise vary between runs.
fn to_sorted_json(document: &impl Serialize) -> Result<Vec<u8>, BundleError> {
    let value = serde_json::to_value(document);
    let mut value = value.map_err(|error| BundleError::malformed("a manifest", error))?;
    value.sort_all_objects();
    Ok(value.to_string().into_bytes())
}
