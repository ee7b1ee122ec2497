//! Derives the stored versions of a container image: one per tag, and one per untagged manifest that is not part of a multi-platform index.
use std::collections::{BTreeMap, BTreeSet, HashMap};

use data_encoding::HEXLOWER;
use straightway_mirrors::record::ArtifactRecord;
use straightway_mirrors::record::image::subject_of_tag;
use straightway_mirrors::{ImageDescriptor, ImageManifest, Sha256};
use straightway_proxy::probe::{KeyForm, Probe, ProbeResult, StoredKey};

use super::{attestations, parts};
use crate::stored::batch::ProbeBatch;
use crate::stored::files::{FileContent, UnmeasuredFile, measure};
use crate::stored::repository::StoredRepository;
use crate::stored::{Artifact, ArtifactDocument, Attachment, tags};

/// The cache keys of an image repository, grouped by what they store.
#[derive(Default)]
struct ImageKeys<'a> {
    /// The keys of layers, by digest.
    blobs: BTreeMap<String, Vec<&'a StoredKey>>,
    /// The keys of manifests, by tag or digest.
    references: BTreeMap<String, Vec<&'a StoredKey>>,
    /// The cache keys of OCI referrer lists, keyed by the digest of the manifest that the referrers are attached to.
    referrers: BTreeMap<String, Vec<&'a StoredKey>>,
    /// The digest of each tag.
    tags: BTreeMap<String, String>,
    /// When the registry last answered for each tag, in milliseconds since the Unix epoch.
    sent_ms: HashMap<String, u64>,
    /// When each manifest was first stored, by its digest.
    stored_ms: HashMap<String, u64>,
    records: HashMap<&'a str, &'a ArtifactRecord>,
    /// The manifests that are cached under a tag or digest URL, keyed by digest.
    manifests: BTreeMap<String, NamedManifest>,
    /// The digests of the manifests that are cached under a tag, but not under their digest URL.
    tag_only_digests: BTreeSet<String>,
}

struct NamedManifest {
    document: ArtifactDocument,
    /// The parsed manifest, or `None` if its body is not stored or cannot be parsed.
    parsed: Option<ImageManifest>,
}

pub(crate) async fn list_versions(
    repository: &StoredRepository,
    batch: &ProbeBatch,
) -> Vec<Artifact> {
    let mut keys = ImageKeys { records: repository.records_by_version(), ..ImageKeys::default() };
    for (key, subject) in repository.subjects() {
        match (subject.version, subject.file) {
            (Some(reference), _) => keys.references.entry(reference).or_default().push(key),
            (_, Some(digest)) => keys.blobs.entry(digest).or_default().push(key),
            _ => {
                if let Some((_, digest)) = key.place().path.rsplit_once("/referrers/") {
                    keys.referrers.entry(digest.to_owned()).or_default().push(key);
                }
            }
        }
    }
    keys.read_manifests(repository, batch).await;
    let ledger_tags = tags::overriding_ledger_tags(repository, &keys.sent_ms).into_iter();
    keys.tags.extend(ledger_tags.filter(|(_, digest)| keys.manifests.contains_key(digest)));
    let parsed_manifests = keys.manifests.values().filter_map(|manifest| manifest.parsed.as_ref());
    let child_digests = parsed_manifests
        .flat_map(|index| index.manifests.iter().flatten())
        .map(|part| &part.digest);
    // If a kept image has lost its index, take its platform manifests from the kept paths, so that they are not listed as separate untagged
    // images.
    let keeps_without_index =
        repository.keeps.iter().filter(|keep| !keys.manifests.contains_key(&keep.version));
    let kept_references = keeps_without_index
        .flat_map(|keep| &keep.paths)
        .filter_map(|kept_path| kept_path.subject.version.as_ref());
    let referenced_digests: BTreeSet<_> =
        child_digests.chain(keys.tags.values()).chain(kept_references).collect();
    // After a rollback, the tag's URL stays for the kept image, but its response still names the removed one.
    let is_left_over = |digest: &String| {
        keys.tag_only_digests.contains(digest)
            && keys.manifests.get(digest).is_some_and(|manifest| manifest.parsed.is_none())
    };
    let untagged_digests = keys
        .manifests
        .keys()
        .filter(|digest| !referenced_digests.contains(digest) && !is_left_over(digest));
    let roots = keys.tags.iter().map(|(tag, digest)| (Some(tag), digest));
    let mut versions = Vec::new();
    for (tag, digest) in roots.chain(untagged_digests.map(|digest| (None, digest))) {
        versions.push(keys.build_artifact(repository, batch, tag, digest).await);
    }
    if versions.is_empty() {
        versions.extend(
            keys.loose_layers(repository, batch).await.map(|artifact| (artifact, Vec::new())),
        );
    }
    let (mut versions, manifests): (Vec<_>, Vec<_>) = versions.into_iter().unzip();
    keys.attach_referrers(repository, &mut versions, &manifests);
    parts::assign(repository, &mut versions);
    parts::attach_former_signatures(repository, &mut versions, &manifests);
    versions
}

impl ImageKeys<'_> {
    async fn read_manifests(&mut self, repository: &StoredRepository, batch: &ProbeBatch) {
        let keys = self
            .references
            .iter()
            .flat_map(|(reference, keys)| keys.iter().map(move |key| (reference, *key)));
        let keys: Vec<_> = keys.collect();
        let results =
            batch.probe(keys.iter().map(|(_, key)| Probe::Document(key.key.clone()))).await;
        let mut responses: Vec<_> =
            keys.into_iter().zip(results).filter(|(_, result)| result.is_found).collect();
        // Process the oldest response first, so that the newest response for each tag wins.
        responses.sort_by_key(|(_, result)| result.stored_ms());
        let stored_references: BTreeSet<_> =
            responses.iter().map(|((reference, _), _)| *reference).collect();
        for ((reference, key), result) in responses {
            let content = FileContent::from_probe(&result);
            // If the registry sent no digest, the manifest is stored under its URL. Compute the digest from its text.
            let digest_of_text =
                || Some(format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(result.text()?))));
            let Some(digest) =
                content.digest.as_ref().map(ToString::to_string).or_else(digest_of_text)
            else {
                continue;
            };
            self.stored_ms.entry(digest.clone()).or_insert(result.stored_ms());
            if !reference.contains(':') {
                self.sent_ms.insert(reference.clone(), result.sent_ms());
                self.tags.insert(reference.clone(), digest.clone());
                // Signatures need no digest URL, because clients request them only by tag.
                let is_image = subject_of_tag(reference).is_none();
                if is_image && content.digest.is_some() && !stored_references.contains(&digest) {
                    self.tag_only_digests.insert(digest.clone());
                }
            }
            let mut document =
                ArtifactDocument { digest: content.digest.clone(), ..repository.document(key) };
            let parsed = parse_manifest(&result);
            if let Some(blob_key) =
                content.blob_key(repository.preset, key.root()).filter(|_| parsed.is_none())
            {
                document.key = blob_key;
            }
            if self.manifests.get(&digest).is_none_or(|existing| existing.parsed.is_none()) {
                self.manifests.insert(digest, NamedManifest { document, parsed });
            }
        }
        let unparsed_manifests: Vec<_> =
            self.manifests.values_mut().filter(|manifest| manifest.parsed.is_none()).collect();
        let results = batch
            .probe(
                unparsed_manifests
                    .iter()
                    .map(|manifest| Probe::Document(manifest.document.key.clone())),
            )
            .await;
        for (manifest, result) in unparsed_manifests.into_iter().zip(results) {
            manifest.parsed = parse_manifest(&result);
        }
    }

    /// Builds the artifact for the image with the manifest `digest`, named by `tag` if given. Also returns the digests of the image's
    /// stored manifests.
    async fn build_artifact(
        &self,
        repository: &StoredRepository,
        batch: &ProbeBatch,
        tag: Option<&String>,
        digest: &String,
    ) -> (Artifact, Vec<String>) {
        let mut artifact = repository.empty_artifact(Some(digest.clone()));
        artifact.name.version = Some(tag.unwrap_or(digest).clone());
        artifact.pointers.extend(tag.cloned());
        artifact.stored_ms = self.stored_ms.get(digest).copied().filter(|ms| *ms > 0);
        if let Some(pulls) = tag.and_then(|tag| repository.pulls.get(tag)) {
            artifact.pulls.add(pulls);
        }
        let keys_of = |reference: &String| self.references.get(reference).into_iter().flatten();
        artifact.keys.extend(tag.into_iter().flat_map(keys_of).map(|key| key.key.clone()));
        let recorded_files =
            self.records.get(&**digest).into_iter().flat_map(|record| record.chosen_files());
        let recorded_digests: BTreeSet<_> =
            recorded_files.map(|file| file.digest.to_string()).collect();
        let mut pending = vec![(digest, true)];
        let mut seen_digests = BTreeSet::new();
        let mut layers = BTreeMap::new();
        artifact.is_listed = true;
        artifact.lacks_digest_url = self.tag_only_digests.contains(digest);
        while let Some((digest, is_pulled)) = pending.pop() {
            let Some(NamedManifest { document, parsed }) =
                self.manifests.get(digest).filter(|manifest| {
                    (is_pulled || manifest.parsed.is_some()) && seen_digests.insert(digest)
                })
            else {
                continue;
            };
            artifact.keys.extend(keys_of(digest).map(|key| key.key.clone()));
            artifact.keys.extend(
                self.referrers.get(digest).into_iter().flatten().map(|key| key.key.clone()),
            );
            artifact.documents.push(document.clone());
            let Some(manifest) = parsed else {
                artifact.is_listed = false;
                continue;
            };
            if is_pulled && artifact.describing_blobs.is_empty() {
                artifact.is_chart = manifest.is_chart();
                let blobs = manifest.describing_blobs();
                artifact.describing_blobs.extend(blobs.map(|blob| blob.digest.clone()));
            }
            // Include a stored configuration even if its platform was not pulled, because containerd also reads the configurations of other
            // platforms.
            let config =
                manifest.config.iter().filter(|blob| self.blobs.contains_key(&blob.digest));
            let blobs = manifest
                .blobs()
                .filter(|blob| {
                    is_pulled && (blob.data.is_none() || self.blobs.contains_key(&blob.digest))
                })
                .chain(config);
            layers.extend(blobs.map(|blob| (&blob.digest, blob.size)));
            let Some(parts) = &manifest.manifests else { continue };
            let stored_manifest = |digest: &str| self.manifests.get(digest)?.parsed.as_ref();
            artifact.attestations.extend(attestations::list(parts, stored_manifest));
            let pulled_parts = self.pulled_parts(parts, &recorded_digests);
            let images = || pulled_parts.iter().filter(|part| part.attested_digest().is_none());
            artifact.is_listed &= parts.is_empty() || images().next().is_some();
            artifact
                .platforms
                .extend(images().filter_map(|part| Some(part.platform.as_ref()?.to_string())));
            let pulled_parts: BTreeSet<_> = pulled_parts.iter().map(|part| &part.digest).collect();
            pending.extend(
                parts.iter().rev().map(|part| (&part.digest, pulled_parts.contains(&part.digest))),
            );
        }
        self.add_layers(repository, batch, &mut artifact, layers).await;
        (artifact, seen_digests.into_iter().cloned().collect())
    }

    /// Selects the platforms of a multi-platform image that were pulled. A platform counts as pulled if its layers are cached or are in
    /// `recorded_digests`, the digests that the ledger lists for the image. A cached manifest alone is not enough, because clients also
    /// fetch manifests just to inspect them. If no platform qualifies, returns all entries with a cached manifest.
    fn pulled_parts<'p>(
        &self,
        parts: &'p [ImageDescriptor],
        recorded_digests: &BTreeSet<String>,
    ) -> Vec<&'p ImageDescriptor> {
        let cached_parts: Vec<_> =
            parts.iter().filter(|part| self.manifests.contains_key(&part.digest)).collect();
        let layers_of = |part: &ImageDescriptor| -> Vec<_> {
            let manifest =
                self.manifests.get(&part.digest).and_then(|manifest| manifest.parsed.as_ref());
            let layers = manifest
                .into_iter()
                .flat_map(|manifest| manifest.blobs().skip(manifest.config.iter().len()));
            layers.map(|layer| &layer.digest).collect()
        };
        let is_pulled =
            |layer: &&String| self.blobs.contains_key(*layer) || recorded_digests.contains(*layer);
        let is_complete = |part: &ImageDescriptor| layers_of(part).iter().all(is_pulled);
        let attributed_layers: BTreeSet<_> = cached_parts
            .iter()
            .filter(|part| is_complete(part))
            .flat_map(|part| layers_of(part))
            .collect();
        let is_partly_pulled = |part: &ImageDescriptor| {
            layers_of(part)
                .iter()
                .any(|layer| is_pulled(layer) && !attributed_layers.contains(layer))
        };
        // Count a partly stored platform only if the image has no record. A stored base layer may come from another version, whereas a
        // record says exactly which platforms were chosen.
        let pulled_parts = cached_parts.iter().copied().filter(|part| {
            is_complete(part) || recorded_digests.is_empty() && is_partly_pulled(part)
        });
        let pulled_parts: Vec<_> = pulled_parts.collect();
        if pulled_parts.iter().any(|part| part.attested_digest().is_none()) {
            pulled_parts
        } else {
            cached_parts
        }
    }

    /// Attaches signatures and OCI referrers to their images, recursively. `manifests[i]` lists the manifest digests of `versions[i]`.
    fn attach_referrers(
        &self,
        repository: &StoredRepository,
        versions: &mut [Artifact],
        manifests: &[Vec<String>],
    ) {
        let mut by_subject = BTreeMap::<_, Vec<_>>::new();
        let mut images = Vec::new();
        for (index, version) in versions.iter().enumerate() {
            let manifest_subject = || {
                Some(
                    self.manifests
                        .get(version.revision.as_ref()?)?
                        .parsed
                        .as_ref()?
                        .subject
                        .as_ref()?
                        .digest
                        .clone(),
                )
            };
            match version.pointers.first().map_or_else(manifest_subject, |tag| subject_of_tag(tag))
            {
                Some(subject) => by_subject.entry(subject).or_default().push(index),
                None => images.push(index),
            }
        }
        // Only a push keeps an own attachment by itself, and means it to go with its image.
        let mut kept_versions: BTreeSet<_> =
            repository.keeps.iter().map(|keep| &keep.version).collect();
        kept_versions
            .retain(|digest| !self.records.get(digest.as_str()).is_some_and(|it| it.is_own));
        for image in images {
            let mut pending = Vec::from_iter(&manifests[image]);
            let mut seen = BTreeSet::new();
            while let Some(subject) = pending.pop() {
                for index in by_subject
                    .get(subject)
                    .into_iter()
                    .flatten()
                    .filter(|index| seen.insert(**index))
                {
                    let attachment = versions[*index].clone();
                    let is_complete = attachment.has_all_parts();
                    let digest = attachment.revision.unwrap_or_default();
                    versions[*index].is_attachment = !kept_versions.contains(&digest);
                    let image = &mut versions[image];
                    image.attachments.push(Attachment {
                        digest,
                        tag: attachment.pointers.into_iter().next(),
                        is_complete,
                        files: attachment.files.iter().map(|file| file.name.clone()).collect(),
                    });
                    image.keys.extend(attachment.keys);
                    if is_complete {
                        image.files.extend(attachment.files);
                        image.documents.extend(attachment.documents);
                        pending.extend(&manifests[*index]);
                    }
                }
            }
            versions[image].files.sort_by(|file, other| file.name.cmp(&other.name));
            versions[image].files.dedup_by(|file, other| file.name == other.name);
        }
    }

    /// Collects the layers of an image without manifests into a placeholder artifact, so that operators can list and remove them.
    async fn loose_layers(
        &self,
        repository: &StoredRepository,
        batch: &ProbeBatch,
    ) -> Option<Artifact> {
        let mut artifact = repository.empty_artifact(None);
        let layers = self.blobs.keys().map(|digest| (digest, None)).collect();
        self.add_layers(repository, batch, &mut artifact, layers).await;
        artifact.files.retain(|file| file.stored_bytes > 0);
        (!artifact.files.is_empty()).then_some(artifact)
    }

    async fn add_layers(
        &self,
        repository: &StoredRepository,
        batch: &ProbeBatch,
        artifact: &mut Artifact,
        layers: BTreeMap<&String, Option<u64>>,
    ) {
        let Some(sample_key) = repository.keys.first() else { return };
        let folder = repository.preset.repository(sample_key.target()).unwrap_or_default();
        let keys_of = |digest: &String| self.blobs.get(digest).into_iter().flatten().copied();
        // Also look for layers stored as ordinary responses. A layer is keyed by URL instead of by digest if the registry's response did
        // not prove its identity.
        let plain_responses: Vec<_> = layers
            .keys()
            .flat_map(|digest| keys_of(digest))
            .filter(|key| key.form() == KeyForm::Whole)
            .collect();
        let results =
            batch.probe(plain_responses.iter().map(|key| Probe::Head(key.key.clone()))).await;
        let mut plain_responses: BTreeMap<_, _> = plain_responses
            .into_iter()
            .zip(results)
            .filter(|(_, result)| result.is_found)
            .collect();
        let files = layers.into_iter().map(|(digest, len)| {
            artifact.keys.extend(keys_of(digest).map(|key| key.key.clone()));
            let candidate_keys: Vec<_> =
                keys_of(digest).filter(|key| key.form() == KeyForm::Name).collect();
            UnmeasuredFile {
                name: digest.clone(),
                path: repository
                    .path_on_same_origin(sample_key, &format!("{folder}blobs/{digest}")),
                content: FileContent { len, digest: digest.parse().ok(), etag: None },
                root: sample_key.root(),
                has_name_entry: !candidate_keys.is_empty(),
                candidate_keys,
                plain_response: keys_of(digest).find_map(|key| plain_responses.remove_entry(key)),
            }
        });
        let files = files.collect();
        artifact.files = measure(repository, batch, files).await;
    }
}

fn parse_manifest(result: &ProbeResult) -> Option<ImageManifest> {
    serde_json::from_str(result.text()?).ok().filter(ImageManifest::has_manifest_fields)
}
