//! Derives the stored versions of a container image: one per tag, and one per untagged manifest that is not part of a multi-platform index.
use std::collections::{BTreeMap, BTreeSet, HashMap};

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};
use straightway_mirrors::record::ArtifactRecord;
use straightway_mirrors::record::image::subject_of_tag;
use straightway_mirrors::{ImageManifest, ImagePart};
use straightway_proxy::probe::{KeyForm, Probe, ProbeResult, StoredKey};

use super::artifact::{Artifact, ArtifactDocument, Attachment};
use super::batch::ProbeBatch;
use super::files::{FileContent, UnmeasuredFile, measure};
use super::repository::StoredRepository;
use super::tags;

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
    recorded: HashMap<&'a str, &'a ArtifactRecord>,
    /// The manifests that are cached under a tag or digest URL, keyed by digest.
    manifests: BTreeMap<String, NamedManifest>,
    /// The digests of the manifests that are cached under a tag, but not under their digest URL.
    unreachable: BTreeSet<String>,
}

struct NamedManifest {
    document: ArtifactDocument,
    /// The parsed manifest, or `None` if its body is not stored or cannot be parsed.
    parsed: Option<ImageManifest>,
}

pub(super) async fn list_versions(
    repository: &StoredRepository,
    batch: &ProbeBatch,
) -> Vec<Artifact> {
    let mut keys = ImageKeys { recorded: repository.records_by_version(), ..ImageKeys::default() };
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
    let recorded = tags::overriding_ledger_tags(repository, &keys.sent_ms).into_iter();
    keys.tags.extend(recorded.filter(|(_, digest)| keys.manifests.contains_key(digest)));
    let parsed = keys.manifests.values().filter_map(|manifest| manifest.parsed.as_ref());
    let parts = parsed.flat_map(|index| index.manifests.iter().flatten()).map(|part| &part.digest);
    // If a kept image has lost its index, take its platform manifests from the kept paths, so that they are not listed as separate untagged
    // images.
    let headless =
        repository.keeps.iter().filter(|keep| !keys.manifests.contains_key(&keep.version));
    let of_keeps =
        headless.flat_map(|keep| &keep.places).filter_map(|place| place.subject.version.as_ref());
    let reached: BTreeSet<_> = parts.chain(keys.tags.values()).chain(of_keeps).collect();
    let untagged = keys.manifests.keys().filter(|digest| !reached.contains(digest));
    let roots = keys.tags.iter().map(|(tag, digest)| (Some(tag), digest));
    let mut versions = Vec::new();
    for (tag, digest) in roots.chain(untagged.map(|digest| (None, digest))) {
        versions.push(keys.build_artifact(repository, batch, tag, digest).await);
    }
    if versions.is_empty() {
        versions.extend(
            keys.loose_layers(repository, batch).await.map(|artifact| (artifact, Vec::new())),
        );
    }
    let (mut versions, manifests): (Vec<_>, Vec<_>) = versions.into_iter().unzip();
    keys.attach_referrers(repository, &mut versions, &manifests);
    versions
}

impl ImageKeys<'_> {
    async fn read_manifests(&mut self, repository: &StoredRepository, batch: &ProbeBatch) {
        let keys = self
            .references
            .iter()
            .flat_map(|(reference, keys)| keys.iter().map(move |key| (reference, *key)));
        let keys: Vec<_> = keys.collect();
        let findings =
            batch.probe(keys.iter().map(|(_, key)| Probe::Document(key.key.clone()))).await;
        let mut found: Vec<_> =
            keys.into_iter().zip(findings).filter(|(_, probed)| probed.is_found).collect();
        // Process the oldest response first, so that the newest response for each tag wins.
        found.sort_by_key(|(_, probed)| probed.stored_ms());
        let answered: BTreeSet<_> = found.iter().map(|((reference, _), _)| *reference).collect();
        for ((reference, key), probed) in found {
            let content = FileContent::from_probe(&probed);
            // If the registry sent no digest, the manifest is stored under its URL. Compute the digest from its text.
            let of_text =
                || Some(format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(probed.text()?))));
            let Some(digest) = content.digest.as_ref().map(ToString::to_string).or_else(of_text)
            else {
                continue;
            };
            self.stored_ms.entry(digest.clone()).or_insert(probed.stored_ms());
            if !reference.contains(':') {
                self.sent_ms.insert(reference.clone(), probed.sent_ms());
                self.tags.insert(reference.clone(), digest.clone());
                // Signatures need no digest URL, because clients request them only by tag.
                let is_image = subject_of_tag(reference).is_none();
                if is_image && content.digest.is_some() && !answered.contains(&digest) {
                    self.unreachable.insert(digest.clone());
                }
            }
            let mut document =
                ArtifactDocument { digest: content.digest.clone(), ..repository.document(key) };
            let parsed = parse_manifest(&probed);
            if let Some(blob_key) =
                content.blob_key(repository.preset, key.root()).filter(|_| parsed.is_none())
            {
                document.key = blob_key;
            }
            if self.manifests.get(&digest).is_none_or(|known| known.parsed.is_none()) {
                self.manifests.insert(digest, NamedManifest { document, parsed });
            }
        }
        let unread: Vec<_> =
            self.manifests.values_mut().filter(|manifest| manifest.parsed.is_none()).collect();
        let findings = batch
            .probe(unread.iter().map(|manifest| Probe::Document(manifest.document.key.clone())))
            .await;
        for (manifest, probed) in unread.into_iter().zip(findings) {
            manifest.parsed = parse_manifest(&probed);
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
        let record =
            self.recorded.get(&**digest).into_iter().flat_map(|record| record.chosen_files());
        let recorded: BTreeSet<_> = record.map(|file| file.digest.to_string()).collect();
        let mut pending = vec![(digest, true)];
        let mut seen = BTreeSet::new();
        let mut layers = BTreeMap::new();
        artifact.is_listed = true;
        artifact.lacks_digest_url = self.unreachable.contains(digest);
        while let Some((digest, is_pulled)) = pending.pop() {
            let Some(NamedManifest { document, parsed }) = self
                .manifests
                .get(digest)
                .filter(|manifest| (is_pulled || manifest.parsed.is_some()) && seen.insert(digest))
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
            let pulled = self.pulled_parts(parts, &recorded);
            let images = || pulled.iter().filter(|part| part.attested().is_none());
            artifact.is_listed &= parts.is_empty() || images().next().is_some();
            artifact
                .platforms
                .extend(images().filter_map(|part| Some(part.platform.as_ref()?.to_string())));
            let pulled: BTreeSet<_> = pulled.iter().map(|part| &part.digest).collect();
            pending.extend(
                parts.iter().rev().map(|part| (&part.digest, pulled.contains(&part.digest))),
            );
        }
        self.add_layers(repository, batch, &mut artifact, layers).await;
        (artifact, seen.into_iter().cloned().collect())
    }

    /// Selects the platforms of a multi-platform image that were pulled. A platform counts as pulled if its layers are cached or are in
    /// `recorded`, the digests that the ledger lists for the image. A cached manifest alone is not enough, because clients also fetch
    /// manifests just to inspect them. If no platform qualifies, returns all entries with a cached manifest.
    fn pulled_parts<'p>(
        &self,
        parts: &'p [ImagePart],
        recorded: &BTreeSet<String>,
    ) -> Vec<&'p ImagePart> {
        let named: Vec<_> =
            parts.iter().filter(|part| self.manifests.contains_key(&part.digest)).collect();
        let layers_of = |part: &ImagePart| -> Vec<_> {
            let manifest =
                self.manifests.get(&part.digest).and_then(|manifest| manifest.parsed.as_ref());
            let layers = manifest
                .into_iter()
                .flat_map(|manifest| manifest.blobs().skip(manifest.config.iter().len()));
            layers.map(|layer| &layer.digest).collect()
        };
        let is_wanted =
            |layer: &&String| self.blobs.contains_key(*layer) || recorded.contains(*layer);
        let is_whole = |part: &ImagePart| layers_of(part).iter().all(is_wanted);
        let explained: BTreeSet<_> =
            named.iter().filter(|part| is_whole(part)).flat_map(|part| layers_of(part)).collect();
        let is_begun = |part: &ImagePart| {
            layers_of(part).iter().any(|layer| is_wanted(layer) && !explained.contains(layer))
        };
        // Count a partly stored platform only if the image has no record. A stored base layer may come from another version, whereas a
        // record says exactly which platforms were chosen.
        let pulled = named
            .iter()
            .copied()
            .filter(|part| is_whole(part) || recorded.is_empty() && is_begun(part));
        let pulled: Vec<_> = pulled.collect();
        if pulled.iter().any(|part| part.attested().is_none()) { pulled } else { named }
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
        for (at, version) in versions.iter().enumerate() {
            let stated = || {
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
            match version.pointers.first().map_or_else(stated, |tag| subject_of_tag(tag)) {
                Some(subject) => by_subject.entry(subject).or_default().push(at),
                None => images.push(at),
            }
        }
        let kept: BTreeSet<_> = repository.keeps.iter().map(|keep| &keep.version).collect();
        for image in images {
            let mut pending = Vec::from_iter(&manifests[image]);
            let mut seen = BTreeSet::new();
            while let Some(subject) = pending.pop() {
                for at in
                    by_subject.get(subject).into_iter().flatten().filter(|at| seen.insert(**at))
                {
                    let attached = versions[*at].clone();
                    let is_complete = attached.has_all_parts();
                    let digest = attached.revision.unwrap_or_default();
                    versions[*at].is_attached = !kept.contains(&digest);
                    let image = &mut versions[image];
                    image.attachments.push(Attachment {
                        digest,
                        tag: attached.pointers.into_iter().next(),
                        is_complete,
                        files: attached.files.iter().map(|file| file.name.clone()).collect(),
                    });
                    image.keys.extend(attached.keys);
                    if is_complete {
                        image.files.extend(attached.files);
                        image.documents.extend(attached.documents);
                        pending.extend(&manifests[*at]);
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
        let Some(sample) = repository.keys.first() else { return };
        let folder = repository.preset.repository(sample.target()).unwrap_or_default();
        let keys_of = |digest: &String| self.blobs.get(digest).into_iter().flatten().copied();
        // Also look for layers stored as ordinary responses. A layer is keyed by URL instead of by digest if the registry's response did
        // not prove its identity.
        let wholes: Vec<_> = layers
            .keys()
            .flat_map(|digest| keys_of(digest))
            .filter(|key| key.form() == KeyForm::Whole)
            .collect();
        let findings = batch.probe(wholes.iter().map(|key| Probe::Head(key.key.clone()))).await;
        let mut wholes: BTreeMap<_, _> =
            wholes.into_iter().zip(findings).filter(|(_, probed)| probed.is_found).collect();
        let wanted = layers.into_iter().map(|(digest, len)| {
            artifact.keys.extend(keys_of(digest).map(|key| key.key.clone()));
            let places: Vec<_> =
                keys_of(digest).filter(|key| key.form() == KeyForm::Name).collect();
            UnmeasuredFile {
                name: digest.clone(),
                path: repository.path_on_same_origin(sample, &format!("{folder}blobs/{digest}")),
                content: FileContent { len, digest: digest.parse().ok(), etag: None },
                root: sample.root(),
                is_named: !places.is_empty(),
                places,
                whole: keys_of(digest).find_map(|key| wholes.remove_entry(key)),
            }
        });
        let wanted = wanted.collect();
        artifact.files = measure(repository, batch, wanted).await;
    }
}

fn parse_manifest(probed: &ProbeResult) -> Option<ImageManifest> {
    serde_json::from_str(probed.text()?).ok().filter(ImageManifest::is_known)
}
