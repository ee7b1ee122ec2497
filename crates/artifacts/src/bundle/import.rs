//! Stores the artifacts of a bundle: first all bodies, and then the name entries (URL-to-file mappings) that make them reachable.
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{Item, Text};
use straightway_mirrors::Family;
use straightway_mirrors::bundle::{BundleContents, ImportMode, ReusedBlob, SupersededFiles};
use straightway_mirrors::record::ArtifactRecord;
use straightway_proxy::Proxy;
use straightway_proxy::transfer::{BundleOperator, TransferError, TransferMirror, TransferStream};

use super::access::ImportAccess;
use super::conflicts::Conflicts;
use super::input::BundleInput;
use super::readers::note_import;
use super::removals::PastRemovals;
use super::report::{ImportReport, ImportedArtifact};
use super::reuse::{
    RecordWithMirror, ReuseSource, find_sources, image_name, needed_sources, site_for,
};
use super::source::BlobSource;
use super::staging::Staging;
use super::store::{BundleStore, UnfinishedKeys};
use super::update::{UpdatePlan, repository_of, skip_removed};

/// A bundle of which only the list of artifacts has been read.
pub(crate) struct ListedBundle<'a> {
    pub(crate) artifacts: Vec<RecordWithMirror>,
    pub(crate) superseded: SupersededFiles,
    digest: String,
    mode: ImportMode,
    input: BundleInput<'a>,
    reused_blobs: Vec<ReusedBlob>,
    new_versions: BTreeSet<String>,
}

/// A bundle in the middle of an import: its artifacts are admitted, but its files are not stored yet.
pub(crate) struct OpenBundle<'a> {
    pub(crate) artifacts: Vec<RecordWithMirror>,
    /// The digest of the bundle, from [`BundleContents::digest`].
    pub(crate) digest: String,
    pub(crate) update: UpdatePlan,
    pub(crate) superseded: SupersededFiles,
    /// The findings that come before [`Self::settle`], which completes them.
    pub(crate) report: ImportReport,
    store: BundleStore,
    staging: Staging,
    /// The total length of the distinct blobs.
    total_bytes: u64,
    mode: ImportMode,
    input: BundleInput<'a>,
    /// The files that an incremental bundle omits, each with the location of a stored copy.
    reused_blobs: Vec<(ReusedBlob, ReuseSource)>,
    /// The names of the versions that an incremental bundle adds or extends.
    new_versions: BTreeSet<String>,
}

/// Lists and verifies a bundle without a node.
///
/// # Errors
/// The bundle is damaged, cut or invalid.
#[inline(never)]
pub fn check_bundle(
    mode: ImportMode,
    stream: TransferStream<'_>,
) -> BoxFuture<'_, Result<ImportReport, TransferError>> {
    Box::pin(async move {
        let (mut input, contents) = BundleInput::open(mode, stream, None).await?;
        input.verify(contents.artifacts.iter().collect()).await?;
        Ok(ImportReport::of(&contents, mode))
    })
}

impl<'a> ListedBundle<'a> {
    /// Reads a bundle's metadata, and stops before the first file.
    pub(crate) async fn read(
        proxy: &Proxy,
        operator: &BundleOperator,
        mode: ImportMode,
        stream: TransferStream<'a>,
        source: Option<&'a dyn BlobSource>,
    ) -> Result<Self, TransferError> {
        let (input, contents) = BundleInput::open(mode, stream, source).await?;
        let digest = contents.digest();
        let BundleContents { artifacts, reused: reused_blobs, superseded, .. } = contents;
        let new_versions = ReusedBlob::new_versions(&reused_blobs, &artifacts);
        let artifacts = find_sites(proxy, operator, artifacts)?;
        Ok(Self { artifacts, superseded, digest, mode, input, reused_blobs, new_versions })
    }

    pub(crate) fn is_update(&self) -> bool {
        !self.reused_blobs.is_empty()
    }

    /// Compares the bundle with what the site has. With `skips_missing`, a version that needs a missing file from an earlier bundle is
    /// skipped instead of failing the import. A sender that is not trusted has to send stored files too.
    pub(crate) async fn open(
        self,
        proxy: &Proxy,
        access: &ImportAccess,
        operator: &BundleOperator,
        skips_missing: bool,
        is_trusted: bool,
    ) -> Result<OpenBundle<'a>, TransferError> {
        let Self { mut artifacts, superseded, digest, mode, input, reused_blobs, new_versions } =
            self;
        // A blobs-only import needs no restriction, because it stores no URL mappings and so gives clients no new access.
        let is_for_one_route = operator.route.is_some() && mode == ImportMode::Artifacts;
        let mut store = BundleStore::new(proxy, access, is_for_one_route);
        store.trusts_sender = is_trusted;
        store.record_known_keys(&artifacts, mode).await;
        let sources =
            Box::pin(find_sources((proxy, &store.holders), operator, &artifacts, &reused_blobs))
                .await?;
        let update = if reused_blobs.is_empty() || mode == ImportMode::Blobs {
            UpdatePlan::default()
        } else {
            let ledger = access.ledger.read();
            skip_removed(&ledger, &digest, &mut artifacts, &reused_blobs, &sources, skips_missing)
        };
        let reused_blobs = needed_sources(&artifacts, reused_blobs, sources)?;
        if mode == ImportMode::Artifacts {
            for (site, record) in &mut artifacts {
                note_import(site, record).await;
            }
            store.conflicts = Box::pin(Conflicts::find(access, &store.holders, &artifacts)).await;
        }
        Ok(OpenBundle {
            artifacts,
            digest,
            update,
            superseded,
            report: ImportReport::default(),
            store,
            staging: Staging::new(&access.ledger),
            total_bytes: 0,
            mode,
            input,
            reused_blobs,
            new_versions,
        })
    }
}

impl OpenBundle<'_> {
    /// The keys of the kept files that [`Self::finish`] replaces.
    pub(crate) fn replaced_keys(&self) -> &HashSet<Text> {
        &self.store.conflicts.kept_keys
    }

    /// Checks that the bundle fits and is sound, and stores nothing.
    pub(crate) async fn check(&mut self) -> Result<(), TransferError> {
        self.total_bytes = self.store.plan(&self.artifacts, self.mode).await?;
        let records = self.artifacts.iter().map(|(_, record)| record).collect();
        self.input.verify(records).await
    }

    /// Verifies the bodies that arrive, and stores those that replace no kept or imported file.
    pub(crate) async fn receive(
        &mut self,
        unfinished_keys: &UnfinishedKeys,
    ) -> Result<(), TransferError> {
        let Self { artifacts, store, staging, mode, input, reused_blobs: reused, .. } = self;
        self.total_bytes = store.plan(artifacts, *mode).await?;
        // Copy the reused files first, because storing the new files could evict the cached copies.
        for (blob, source) in &*reused {
            Box::pin(store.reuse(blob, source, staging, unfinished_keys)).await?;
        }
        if let Some((source, blobs)) = input.take_source() {
            let (staged, others): (Vec<_>, _) =
                blobs.into_iter().partition(|blob| store.conflicts.blobs.contains(&blob.hex));
            store.store_from(source, others, artifacts, unfinished_keys).await?;
            for blob in staged {
                let bytes = store.conflicts.guard(
                    &store.access,
                    artifacts,
                    &blob,
                    source.open(&blob).await?,
                );
                store.store_or_stage(&blob, bytes, staging, unfinished_keys).await?;
            }
        }
        while let Some((blob, bytes)) = input.next_blob().await? {
            let bytes = store.conflicts.guard(&store.access, artifacts, &blob, bytes);
            store.store_or_stage(&blob, bytes, staging, unfinished_keys).await?;
        }
        let mut destinations = Vec::new();
        for (hex, blob_destinations) in &store.bodies {
            if !store.conflicts.blobs.contains(hex) {
                destinations.extend_from_slice(blob_destinations);
            }
        }
        store.confirm_stored(&destinations).await
    }

    /// Stores the staged bodies and the names of a received bundle. Returns once they would survive a crash of the process.
    pub(crate) async fn finish(
        &mut self,
        unfinished_keys: &UnfinishedKeys,
    ) -> Result<(), TransferError> {
        let Self { artifacts, store, staging, mode, .. } = self;
        while let Some((blob, bytes)) = staging.pop().await? {
            store.store_blob(&blob, bytes, unfinished_keys).await?;
        }
        if *mode == ImportMode::Artifacts {
            store.mark_mutable_stale().await?;
            let mut destinations = store.store_names(artifacts).await?;
            destinations.extend(store.bodies.values().flatten().cloned());
            store.confirm_stored(&destinations).await?;
        }
        Ok(())
    }

    /// Gives the artifacts the names and tags with which they are committed, and reports them. Call this last, because other commands may
    /// change tags while the files arrive. Without `moves_tags`, only new tags are set.
    pub(crate) fn settle(&mut self, moves_tags: bool) -> ImportReport {
        let mut report = ImportReport {
            files: self.store.bodies.len(),
            bytes: self.total_bytes,
            reused_files: self.reused_blobs.len(),
            reused_bytes: self.reused_blobs.iter().map(|(reused, _)| reused.blob.len).sum(),
            skipped: std::mem::take(&mut self.update.skipped_versions),
            ..std::mem::take(&mut self.report)
        };
        if self.mode == ImportMode::Blobs {
            return report;
        }
        let ledger = self.store.access.ledger.read();
        let removals = PastRemovals::of(&ledger);
        report.skipped_tags = self.update.skip_removed_tags(&ledger, &mut self.artifacts);
        let own_artifacts = self.artifacts.iter().filter(|(_, record)| record.is_own);
        let own_names: BTreeSet<_> =
            own_artifacts.map(|(site, record)| repository_of(site, record)).collect();
        for (site, record) in &mut self.artifacts {
            let repository = repository_of(site, record);
            let is_own_name = own_names.contains(&repository)
                || ledger.is_own_name(&repository)
                || site.route().reserves(&repository.name);
            let is_own = record.is_own
                || ledger
                    .item(&repository.version(record.version.as_str()))
                    .is_some_and(Item::is_own);
            report.hidden.extend((is_own_name && !is_own).then(|| record.name()));
            if !moves_tags {
                let stays = |tag: &String| {
                    ledger.tag(&repository, tag).all(|entry| *entry.version == *record.version)
                };
                record.tags.retain(stays);
                record.signatures.retain(|tag, _| stays(tag));
            }
            report.restored.extend(removals.restored_by(&ledger, &repository, record));
            let is_offered =
                |name: &str| record.files.iter().any(|it| it.name == name && !it.is_withdrawn);
            let item = ledger.item(&repository.version(record.version.as_str()));
            let item = item.filter(|_| record.kind.family().is_package());
            let mut earlier_files =
                item.into_iter().flat_map(Item::records).flat_map(|it| it.files);
            if earlier_files.any(|file| file.is_withdrawn && is_offered(&file.name)) {
                report.reinstated.insert(record.name());
            }
            report.artifacts.push(ImportedArtifact::of(record, &self.new_versions));
            if let Some(canonical_name) = image_name(site, record) {
                record.repository = canonical_name;
            }
        }
        report
    }
}

/// Finds the mirror of each artifact.
pub(super) fn find_sites(
    proxy: &Proxy,
    operator: &BundleOperator,
    records: Vec<ArtifactRecord>,
) -> Result<Vec<RecordWithMirror>, TransferError> {
    let mut sites = BTreeMap::new();
    let sited_records = records.into_iter().map(|mut record| {
        // These are facts about this site, which a bundle cannot know.
        record.is_retagged = false;
        record.clear_site_notes();
        let site = if let Some((site, name)) = at_own_address(proxy, operator, &record) {
            record.repository = name;
            site
        } else {
            let path = record.mirror.clone().or_else(|| reserving_path(proxy, &record));
            site_for(proxy, operator, record.kind, path.as_deref())?
        };
        let route = site.route().clone();
        let path = record.mirror.clone().unwrap_or_default();
        // A further Python index keeps its folder at any mirror. The folders of plain files are those that any archive has.
        let family = record.kind.family();
        let stays_apart = record.index.is_some() && family.plain_files().is_none();
        let joins_other_index = family.is_package() && !stays_apart && route.settings.path != path;
        if record.is_extra && joins_other_index && operator.route.is_none() {
            return Err(TransferError::NoIndex(record.name(), path));
        }
        Ok((sites.entry(route.name().clone()).or_insert(Arc::new(site)).clone(), record))
    });
    sited_records.collect()
}

/// For a new own package, returns the path of the mirror that reserves its name. Several such mirrors may have different readers, so the
/// operator must choose among them.
fn reserving_path(proxy: &Proxy, package: &ArtifactRecord) -> Option<String> {
    if !package.is_local || !package.kind.family().is_package() {
        return None;
    }
    let routes = proxy.routes.load();
    let mut reserving = routes.iter().filter(|route| {
        route.preset() == Some(package.kind.preset()) && route.reserves(&package.repository)
    });
    let path = reserving.next()?.settings.path.clone();
    reserving.next().is_none().then_some(path)
}

/// If an image is named with an address of the node, returns the mirror that its clients reach and the name for which they ask.
fn at_own_address(
    proxy: &Proxy,
    operator: &BundleOperator,
    image: &ArtifactRecord,
) -> Option<(TransferMirror, String)> {
    let (address, name) = image.repository.split_once('/')?;
    let mut addresses = operator.addresses.iter().chain([&operator.host]);
    if image.kind.family() != Family::Image || !addresses.any(|it| it.eq_ignore_ascii_case(address))
    {
        return None;
    }
    let client = BundleOperator { host: address.to_owned(), ..operator.clone() };
    let site = site_for(proxy, &client, image.kind, None).ok()?;
    // The mirror may serve another registry at that address.
    image_name(&site, image).is_none().then(|| (site, name.to_owned()))
}
