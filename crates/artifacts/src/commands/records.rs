//! Builds the records (file lists and metadata) of stored versions, and collects them for a commit to the ledger.
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use straightway_ledger::{
    Action, Addition, Command, HistoryNote, ItemId, Ledger, MirrorAddress, MirrorId, NewTag,
    Precondition, Record, RepositoryId, Text, VersionVector,
};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordReason, RecordedFile};
use straightway_mirrors::{ArtifactName, Family, PRESETS};
use straightway_proxy::Route;
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::transfer::BundleOperator;

use crate::bundle::ArtifactReader;
use crate::error::KeepError;
use crate::keep::messages::WantedFile;
use crate::keep::{Keeps, StoredFiles, WantedPaths};
use crate::ledger::{Requester, SiteLedger, address_of, mirror_of};
use crate::proxy_slot::ProxySlot;
use crate::search::Finder;
use crate::stored::reader::StoredReader;
use crate::stored::{Artifact, MissingReason};

/// An artifact's record (file list and metadata), with the route of its mirror.
pub(crate) type RecordWithRoute = (Arc<Route>, ArtifactRecord);

/// The entries that one command adds to the ledger.
#[derive(Debug, Default)]
pub(crate) struct LedgerAdditions {
    pub(crate) entries: Vec<Addition>,
    pub(crate) preconditions: Vec<Precondition>,
    /// What the history cannot derive from the entries of an import.
    pub(crate) note: HistoryNote,
    addresses: BTreeSet<(MirrorId, MirrorAddress)>,
    /// The ledger position when this command added its first record, or `None` before that. New records are merged with existing ones, so
    /// they depend on the ledger's state at this position.
    as_of: Option<VersionVector>,
}

/// Builds records from stored versions, and commits those that create no keep.
#[derive(Debug)]
pub(crate) struct RecordWriter {
    ledger: Arc<SiteLedger>,
    proxy: ProxySlot,
    files: Arc<StoredFiles>,
    finder: Arc<Finder>,
}

impl RecordWriter {
    pub(crate) fn new(keeps: &Keeps, finder: &Arc<Finder>) -> Self {
        Self {
            ledger: keeps.ledger.clone(),
            proxy: keeps.proxy.clone(),
            files: keeps.files.clone(),
            finder: finder.clone(),
        }
    }

    /// Builds the records (file lists and metadata) of the stored versions that match `names`.
    ///
    /// `selected_keys` has the keys of the files that the command selected. A model's file is marked as deliberately omitted if it is
    /// neither selected nor kept (protected from eviction). If `selected_keys` has no file of a model, all stored files of that model count
    /// as selected.
    pub(crate) async fn build_records(
        &self,
        operator: &BundleOperator,
        names: Vec<ArtifactName>,
        selected_keys: &BTreeSet<&Text>,
    ) -> Result<Vec<RecordWithRoute>, KeepError> {
        let Some(proxy) = self.proxy.get().filter(|_| !names.is_empty()) else {
            return Ok(Vec::new());
        };
        let stored = StoredReader::new(proxy, operator);
        let artifacts = self.find_all(names).await?;
        let rows = Box::pin(self.finder.find_rows(&stored, &Vec::from_iter(&artifacts))).await?;
        let reader = ArtifactReader::with_rows(stored, rows);
        let mut records = Vec::new();
        for mut artifact in artifacts {
            let is_selected = |path: &str| {
                KeepablePath::relative_to(&artifact.route, path).is_some_and(|keepable_path| {
                    selected_keys.contains(&Text::from(keepable_path.stem()))
                })
            };
            for file in artifact
                .files
                .iter_mut()
                .filter(|file| file.missing.is_some() && artifact.name.kind.family() == Family::Hub)
            {
                if !file.is_kept && !is_selected(&file.path) {
                    file.missing = Some(MissingReason::NotChosen);
                }
            }
            match reader.build_records(&artifact).await {
                Ok(new_records) => {
                    for mut record in new_records {
                        omit_pulled_files(&mut record, &artifact, is_selected);
                        if let Err(error) =
                            reader.note_readers(&self.files, &artifact, &mut record).await
                        {
                            tracing::warn!(name = %record.name(), %error, "its readers are not noted, so a repair may leave files out; keep it again");
                        }
                        records.push((artifact.route.clone(), record));
                    }
                }
                Err(error) => {
                    tracing::info!(name = %artifact.versioned_name(), %error, "it gets no record, so only its stored lists describe it");
                }
            }
        }
        Ok(records)
    }

    /// Commits records that were built after the change with the number `since`. They must create no keeps, because no lease protects
    /// their files.
    pub(super) async fn commit_records(
        &self,
        mut additions: LedgerAdditions,
        since: u64,
        requester: &Requester,
    ) -> Result<(), KeepError> {
        if additions.entries.is_empty() {
            return Ok(());
        }
        // No command reports this change, so it moves no tag to a version that an earlier one has kept.
        for Addition { item, tags, .. } in &mut additions.entries {
            let ledger = self.ledger.read();
            let is_kept =
                ledger.item(item).is_some_and(|item| item.is_held() && item.is_recorded());
            if let Some(repository) = item.repository().filter(|_| is_kept) {
                tags.retain(|tag| ledger.tag(repository, &tag.name).next().is_none());
            }
        }
        let mut command = additions.into_command();
        self.ledger.read().drop_stale_tags(&mut command, since);
        self.ledger.commit(requester.stamp(now_ms()), Action::Commit(None, command)).await.map(drop)
    }

    /// Finds the stored versions that match `names` and whose file lists are known. Scans the cache keys once per mirror kind.
    async fn find_all(&self, names: Vec<ArtifactName>) -> Result<Vec<Artifact>, KeepError> {
        let listing = self.finder.with_inventory(move |inventory| {
            let mut matches = Vec::new();
            for kind in PRESETS.into_iter().filter(|kind| kind.record_kind().is_some()) {
                let key = |repository: &str| {
                    kind.short_name(repository).unwrap_or(repository).to_ascii_lowercase()
                };
                let mut names_by_repository = HashMap::<_, Vec<_>>::new();
                let mut scope = None;
                for name in names.iter().filter(|name| name.kind == kind) {
                    names_by_repository.entry(key(&name.repository)).or_default().push(name);
                    scope =
                        Some(if scope.is_some() { ArtifactName::all(kind) } else { name.clone() });
                }
                let Some(scope) = scope else { continue };
                let is_wanted =
                    |repository: &str| names_by_repository.contains_key(&key(repository));
                let mut inventory = inventory;
                inventory.is_wanted = &is_wanted;
                inventory.for_each_artifact(&scope, |artifact| {
                    let mut names = names_by_repository
                        .get(&key(&artifact.name.repository))
                        .into_iter()
                        .flatten();
                    if artifact.is_listed
                        && artifact.stored_bytes() > 0
                        && names.any(|name| name.version == artifact.revision)
                    {
                        matches.push(artifact);
                    }
                })?;
            }
            Ok(matches)
        });
        Ok(listing.await?.0)
    }
}

impl LedgerAdditions {
    /// Adds `record`, merged with the ledger's existing record for the same version and package index. The record's tags move to this
    /// version.
    pub(crate) fn add_record(
        &mut self,
        ledger: &Ledger,
        route: &Arc<Route>,
        mut record: ArtifactRecord,
        reason: RecordReason,
    ) -> &mut Addition {
        let item = self.register_version(route, record.kind, &record.repository, &record.version);
        let version_tags = std::mem::take(&mut record.tags).into_iter().map(|tag| (tag, None));
        let signatures = std::mem::take(&mut record.signatures)
            .into_iter()
            .map(|(tag, digest)| (tag, Some(digest)));
        let tag = |(name, signature): (String, Option<String>)| {
            let paths = record.kind.rules().pointer_paths(&record.repository, &name);
            let keys = paths
                .iter()
                .filter_map(|path| KeepablePath::relative_to(route, path))
                .map(|keepable_path| keepable_path.stem().into())
                .collect();
            NewTag { name: name.into(), signature: signature.map(Text::from), keys }
        };
        let tags = version_tags.chain(signatures).map(tag).collect();
        self.as_of.get_or_insert_with(|| ledger.position().clone());
        if let Some(existing_record) = ledger.item(&item).and_then(|item| {
            item.records().find(|existing_record| existing_record.index == record.index)
        }) {
            record.extend(&existing_record);
        }
        self.entries.push_mut(Addition {
            records: vec![Record::new(&record, reason)],
            tags,
            ..Addition::to(item)
        })
    }

    /// Returns the ledger ID of a version at the mirror `route`, and records the address of that mirror.
    pub(crate) fn register_version(
        &mut self,
        route: &Route,
        kind: RecordKind,
        repository: &str,
        version: &str,
    ) -> ItemId {
        let mirror = MirrorId::new(kind.name(), &route.root().unwrap_or_default());
        self.add_route(route);
        RepositoryId::new(mirror, repository).version(version)
    }

    /// Records the path and origin of `route` for the ledger, if the route is a mirror.
    pub(crate) fn add_route(&mut self, route: &Route) {
        self.addresses.extend(mirror_of(route).map(|mirror| (mirror, address_of(route))));
    }

    pub(crate) fn into_command(self) -> Command {
        Command::Add {
            additions: self.entries,
            as_of: self.as_of.unwrap_or_default(),
            addresses: self.addresses.into_iter().collect(),
            preconditions: self.preconditions,
        }
    }
}

/// Marks a model's files as deliberately omitted, except those that `is_selected` selects or that are kept (protected from eviction). The
/// marked files may be cached because a client pulled them. Without the mark, their eviction would make the model look incomplete. Does
/// nothing if `is_selected` selects no file.
fn omit_pulled_files(
    record: &mut ArtifactRecord,
    artifact: &Artifact,
    is_selected: impl Fn(&str) -> bool,
) {
    if artifact.name.kind.family() != Family::Hub {
        return;
    }
    let selected_files = record.files.iter().filter(|file| is_selected(&record.path_of(file)));
    let mut chosen_names: BTreeSet<_> = selected_files.map(|file| file.name.clone()).collect();
    if chosen_names.is_empty() {
        return;
    }
    let kept_files = artifact.files.iter().filter(|file| file.is_kept || is_selected(&file.path));
    chosen_names.extend(kept_files.map(|file| file.name.clone()));
    for file in &mut record.files {
        file.is_omitted |= !chosen_names.contains(&file.name);
    }
}

/// Lists the URL paths that clients need for `record`: the files that satisfy `is_stored`, the file list, and the tags.
pub(super) fn paths_of(
    route: &Arc<Route>,
    host: &str,
    record: &ArtifactRecord,
    is_stored: fn(&RecordedFile) -> bool,
) -> WantedPaths {
    let rules = record.kind.rules();
    let file_at = |path: String| WantedFile {
        path: format!("{}{path}", route.settings.path),
        ..WantedFile::default()
    };
    let files = record.files.iter().filter(|file| is_stored(file));
    let files = files.map(|file| WantedFile {
        digest: Some(file.digest.to_string()),
        bytes: Some(file.size),
        ..file_at(record.path_of(file))
    });
    // Include the tags' paths, although the command stores nothing under them. Once a path is kept, a 404 from the origin for that path is
    // treated as an outage.
    let tag_files = record
        .tags
        .iter()
        .chain(record.signatures.keys())
        .flat_map(|tag| rules.pointer_paths(&record.repository, tag))
        .map(|path| WantedFile { is_tag: true, ..file_at(path) });
    let files = files.chain(tag_files).chain(rules.list_path(record).map(file_at)).collect();
    WantedPaths {
        name: normalize_name(record.name()),
        host: host.to_owned(),
        route: Some(route.clone()),
        files,
    }
}

/// Normalizes an artifact name to the spelling that `warm` uses.
pub(super) fn normalize_name(name: String) -> String {
    name.parse::<ArtifactName>().map_or(name, |parsed| parsed.to_string())
}
