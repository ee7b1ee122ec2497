//! [`BundleRepair`]: replaces the lost files of kept versions with those of a bundle.
//!
//! The ledger says which files belong where, and the bundle only supplies bytes by their digest. So it also mends a later version that
//! shares a file with one of its own, and cannot bring other bytes, versions, tags or readers.
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use straightway_ledger::{
    File, FileParts, HoldOwner, Item, ItemId, MirrorId, Precondition, RepositoryId, Text,
};
use straightway_mirrors::Digest;
use straightway_mirrors::bundle::{BundleBlob, ImportMode};
use straightway_mirrors::record::{ArtifactRecord, Audience, RecordReason, RecordedFile};
use straightway_proxy::Proxy;
use straightway_proxy::keep::{Completeness, KeepablePath};
use straightway_proxy::transfer::{
    BundleOperator, EntrySelector, TransferError, TransferMirror, TransferStream,
};

use super::access::ImportAccess;
use super::conflicts::Conflicts;
use super::destination::ImportDestination;
use super::import::find_sites;
use super::input::BundleInput;
use super::readers::{audience_to_restore, has_proof, proof_at};
use super::report::ImportReport;
use super::reuse::RecordWithMirror;
use super::source::BlobSource;
use super::store::{BundleStore, UnfinishedKeys};
use super::update::repository_of;
use crate::ledger::SiteLedger;

/// A bundle whose metadata has been read, and the lost files that it can replace.
pub(crate) struct BundleRepair<'a> {
    pub(crate) report: ImportReport,
    /// The ledger's entries of the files to replace.
    pub(crate) files: Vec<File>,
    /// The versions of those files, which must not have been removed meanwhile.
    pub(crate) preconditions: Vec<Precondition>,
    /// The records of those versions, each with only its lost files.
    records: Vec<RecordWithMirror>,
    lost_names: Vec<LostName>,
    /// The files that the bundle lists, by each of their digests. One that it does not contain has no `blob`.
    offers: HashMap<OfferKey, RecordedFile>,
    /// The keys that have been read back, because versions share files.
    checked_keys: HashSet<Text>,
    /// The owner of the holds that an import of this bundle has made.
    bundle: HoldOwner,
    store: BundleStore,
    input: BundleInput<'a>,
}

/// A file's digest. One that is not verifiable holds only within its repository, because any other could state it for other bytes.
type OfferKey = (Digest, Option<String>);

/// A name entry to store, with its file and its further headers.
type LostName = (ImportDestination, RecordedFile, Vec<(&'static str, String)>);

impl<'a> BundleRepair<'a> {
    /// Reads a bundle's metadata, and reads each kept file that the bundle lists back from the disks.
    pub(crate) async fn plan(
        proxy: &Proxy,
        access: &ImportAccess,
        operator: &BundleOperator,
        mode: ImportMode,
        stream: TransferStream<'a>,
        source: Option<&'a dyn BlobSource>,
    ) -> Result<Self, TransferError> {
        let (input, contents) = BundleInput::open(mode, stream, source).await?;
        let bundle = HoldOwner::Bundle(contents.digest().into());
        let omitted_blobs = contents.reused.into_iter().map(|reused| reused.blob.hex).collect();
        let mut mirrors = BTreeMap::new();
        let mut offers = HashMap::new();
        for (site, record) in find_sites(proxy, operator, contents.artifacts)? {
            mirrors.insert(repository_of(&site, &record).mirror, site);
            add_offers(&mut offers, record, &omitted_blobs);
        }
        let mut repair = Self {
            report: ImportReport::default(),
            files: Vec::new(),
            preconditions: Vec::new(),
            records: Vec::new(),
            lost_names: Vec::new(),
            offers,
            checked_keys: HashSet::new(),
            bundle,
            store: BundleStore::new(proxy, access, false),
            input,
        };
        for (mirror, site) in mirrors {
            for id in kept_versions(&access.ledger, mirror) {
                let Some(item) = access.ledger.read().item(&id).cloned() else { continue };
                let records: Vec<_> = item.records().collect();
                for mut record in records {
                    record.files = repair.plan_version(&site, &item, &record).await?;
                    if !record.files.is_empty() {
                        repair.report.repaired.insert(record.name());
                        repair.preconditions.push(Precondition::Item(id.clone()));
                        repair.records.push((site.clone(), record));
                    }
                }
                tokio::task::consume_budget().await;
            }
        }
        Ok(repair)
    }

    /// Verifies the rest of the bundle, and stores nothing.
    pub(crate) async fn check(&mut self) -> Result<(), TransferError> {
        self.input.verify(Vec::new()).await
    }

    /// Stores the lost files. Of a stream, it verifies the other files too.
    pub(crate) async fn run(
        &mut self,
        unfinished_keys: &UnfinishedKeys,
    ) -> Result<(), TransferError> {
        let Self { records, lost_names, store, input, .. } = self;
        store.conflicts = Box::pin(Conflicts::find(&store.access, &store.holders, records)).await;
        if let Some(key) = store.conflicts.kept_keys.iter().next() {
            return Err(TransferError::Overtaken(key.to_string()));
        }
        store.holders.placement = store.access.files.import_placement(Vec::new()).await;
        if let Some((source, blobs)) = input.take_source() {
            store.store_from(source, blobs, records, unfinished_keys).await?;
        }
        while let Some((blob, bytes)) = input.next_blob().await? {
            let bytes = store.conflicts.guard(&store.access, records, &blob, bytes);
            store.store_blob(&blob, bytes, unfinished_keys).await?;
        }
        let mut destinations: Vec<_> = store.bodies.values().flatten().cloned().collect();
        for (destination, file, headers) in lost_names.drain(..) {
            destinations.push(store.store_name(destination, &file, headers).await?);
        }
        store.confirm_stored(&destinations).await
    }

    /// Plans the writes for one record of a kept version, and returns the files that they replace.
    async fn plan_version(
        &mut self,
        site: &Arc<TransferMirror>,
        item: &Item,
        record: &ArtifactRecord,
    ) -> Result<Vec<RecordedFile>, TransferError> {
        let routes = self.store.access.proxy.routes();
        let mut lost_files = Vec::new();
        for (path, file, entry) in self.offered_files(site, item, record) {
            let mut lost = self.lost_parts(&path, &entry).await?;
            let Ok(proof) = proof_at(site, record.kind, &path) else { continue };
            // The proof of a login or of another route can outlast an imported one. A fetched one may have been revoked instead.
            lost.name |= entry.stored.name
                && item.reason() == RecordReason::Imported
                && file.readers.audience(&TransferMirror::scope_of(&proof)) != Audience::Logins
                && matches!(has_proof(&self.store.holders, &proof).await, Ok(false));
            if lost.is_empty() {
                continue;
            }
            let destination = |form| ImportDestination {
                site: site.clone(),
                path: path.clone(),
                form,
                is_own: record.is_own,
            };
            let name_fields = record.kind.rules().name_fields(record, &file);
            let audience = audience_to_restore(
                &routes,
                (site, &proof),
                (item, record),
                (&entry, &file),
                &self.bundle,
            );
            let adds_readers = audience == Audience::Logins && (lost.name || name_fields.is_none());
            let needs_body = lost.body || lost.blob || name_fields.is_none();
            if adds_readers || needs_body && file.blob.is_none() {
                self.report.unrepaired.insert(record.name());
                continue;
            }
            if audience == Audience::Route {
                self.store.keys_with_credentials.insert(proof.key().to_owned());
            }
            if let Some(hex) = file.blob.clone().filter(|_| needs_body) {
                let body = destination(EntrySelector::of(&file));
                self.store.bodies.entry(hex).or_default().push(body);
            }
            if let Some(headers) = name_fields.filter(|_| lost.name) {
                self.lost_names.push((destination(EntrySelector::Name), file.clone(), headers));
            }
            self.report.files += 1;
            self.report.bytes += file.size;
            self.files.push(entry);
            lost_files.push(file);
        }
        Ok(lost_files)
    }

    /// Lists the kept files of `record` that the bundle lists too, each with its path and its entry in `item`.
    fn offered_files(
        &mut self,
        site: &TransferMirror,
        item: &Item,
        record: &ArtifactRecord,
    ) -> Vec<(String, RecordedFile, File)> {
        let entries: HashMap<_, _> = item.files().map(|entry| (&*entry.key, entry)).collect();
        let mut offered = Vec::new();
        for file in record.chosen_files() {
            let Some(offer) = self.offers.get(&offer_key(&record.repository, file.digest.clone()))
            else {
                continue;
            };
            let file = RecordedFile {
                blob: offer.blob.clone(),
                media_type: offer.media_type,
                ..file.clone()
            };
            let count_before = offered.len();
            for path in record.candidate_paths(&file) {
                let stem = KeepablePath::relative_to(site.route(), &path).map(|path| path.stem());
                let entry = stem.and_then(|stem| entries.get(stem.as_str()).copied());
                offered.extend(entry.map(|entry| (path, file.clone(), entry.clone())));
            }
            // A partial backup has never brought the file, so no keep would protect it.
            if offered.len() == count_before && item.reason() == RecordReason::Imported {
                self.report.unrepaired.insert(record.name());
            }
        }
        offered
    }

    /// Returns the parts of a kept file of which no member has a sound copy.
    async fn lost_parts(&mut self, path: &str, entry: &File) -> Result<FileParts, TransferError> {
        let access = &self.store.access;
        let mut stems = Vec::new();
        for key in [Some(&entry.key), entry.blob.as_ref()] {
            let Some(key) = key else { continue };
            if self.checked_keys.insert(key.clone()) {
                let check = Box::pin(access.checker.read_back(key)).await;
                check.covers_all(access.members.local_id()).map_err(|reason| {
                    TransferError::Unverifiable(path.to_owned(), reason.to_string())
                })?;
            }
            stems.push(key.to_string());
        }
        let contents = access.files.contents(&stems).await;
        let has_body =
            |at: usize| contents.get(at).is_some_and(|stem| stem.part == Completeness::Body);
        let name = matches!(contents.first(), Some(stem) if stem.is_reachable_by_url());
        Ok(entry.stored.without(FileParts { name, body: has_body(0), blob: has_body(1) }))
    }
}

fn add_offers(
    offers: &mut HashMap<OfferKey, RecordedFile>,
    record: ArtifactRecord,
    omitted_blobs: &HashSet<String>,
) {
    for mut file in record.files {
        let blob_digest =
            file.blob.clone().and_then(|hex| BundleBlob { hex, len: file.size }.digest());
        file.blob.take_if(|hex| omitted_blobs.contains(hex));
        for digest in blob_digest.into_iter().chain([file.digest.clone()]) {
            let key = offer_key(&record.repository, digest);
            if offers.get(&key).is_none_or(|offer| offer.blob.is_none()) {
                offers.insert(key, file.clone());
            }
        }
    }
}

fn offer_key(repository: &str, digest: Digest) -> OfferKey {
    let repository = (!digest.is_verifiable()).then(|| repository.to_ascii_lowercase());
    (digest, repository)
}

fn kept_versions(ledger: &SiteLedger, mirror: MirrorId) -> Vec<ItemId> {
    let ledger = ledger.read();
    let versions = ledger.versions_from(RepositoryId::new(mirror, ""));
    versions.filter(|(_, item)| item.is_held()).map(|(id, _)| id.clone()).collect()
}
