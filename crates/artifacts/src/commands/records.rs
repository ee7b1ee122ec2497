//! Builds the records (file lists and metadata) of stored versions, and collects them for a commit to the ledger.
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use straightway_ledger::{
    Action, Addition, Address, Command, ItemId, Ledger, MirrorId, NewTag, Position, Precondition,
    Record, RepositoryId, Text,
};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordReason, RecordedFile};
use straightway_mirrors::{ArtifactName, PRESETS};
use straightway_proxy::Route;
use straightway_proxy::clock::now_ms;
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::transfer::BundleOperator;

use crate::bundle::ArtifactReader;
use crate::error::KeepError;
use crate::inventory::{Artifact, MissingReason};
use crate::keep::messages::WantedFile;
use crate::keep::{WantedPaths, resolve};
use crate::ledger::{Requester, address_of, mirror_of};
use crate::service::Artifacts;

/// An artifact's record (file list and metadata), with the route of its mirror.
pub(crate) type RoutedRecord = (Arc<Route>, ArtifactRecord);

/// The entries that one command adds to the ledger.
#[derive(Debug, Default)]
pub(crate) struct LedgerAdditions {
    pub(crate) all: Vec<Addition>,
    pub(crate) preconditions: Vec<Precondition>,
    addresses: BTreeSet<(MirrorId, Address)>,
    /// The ledger position when this command added its first record, or `None` before that. New records are merged with existing ones, so
    /// they depend on the ledger's state at this position.
    as_of: Option<Position>,
}

impl Artifacts {
    /// Handles `POST /api/choices`. For each model in `names`, marks the files that are neither stored nor kept as deliberately omitted, so
    /// that the model counts as complete.
    ///
    /// # Errors
    /// A cache cannot be read, or the ledger cannot take a change now.
    #[inline(never)]
    pub fn choose<'a>(
        &'a self,
        operator: &'a BundleOperator,
        names: Vec<ArtifactName>,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<(), KeepError>> {
        Box::pin(async move {
            self.ledger.require_current().await?;
            let records = self.describe(operator, names, &BTreeSet::new()).await?;
            let wanted: Vec<_> = records
                .iter()
                .map(|(route, record)| {
                    paths_of(route, &operator.host, record, |file| !file.is_omitted)
                })
                .collect();
            let resolved = resolve(None, &self.keeps.routes(), &wanted).await;
            let mut additions = LedgerAdditions::default();
            for ((route, record), paths) in records.into_iter().zip(resolved) {
                additions
                    .add_record(&self.ledger.read(), &route, record, RecordReason::Chosen)
                    .files = paths.files.into_values().collect();
            }
            self.commit_additions(additions, requester).await
        })
    }

    /// Commits `additions` to the ledger without first protecting their files from eviction. Use this only for additions that create no
    /// keeps.
    pub(crate) async fn commit_additions(
        &self,
        additions: LedgerAdditions,
        requester: &Requester,
    ) -> Result<(), KeepError> {
        if !additions.all.is_empty() {
            self.ledger
                .commit(requester.stamp(now_ms()), Action::Commit(None, additions.into_command()))
                .await?;
        }
        Ok(())
    }

    /// Builds the records (file lists and metadata) of the stored versions that match `names`.
    ///
    /// `wanted` has the keys of the files that the command selected. A model's file is marked as deliberately omitted if it is neither
    /// selected nor kept (protected from eviction). If `wanted` has no file of a model, all stored files of that model count as selected.
    pub(crate) async fn describe(
        &self,
        operator: &BundleOperator,
        names: Vec<ArtifactName>,
        wanted: &BTreeSet<&Text>,
    ) -> Result<Vec<RoutedRecord>, KeepError> {
        let Some(proxy) = self.keeps.proxy().filter(|_| !names.is_empty()) else {
            return Ok(Vec::new());
        };
        let mut reader = ArtifactReader::new(proxy, operator);
        let mut records = Vec::new();
        for mut stored in self.find_all(names).await? {
            let is_wanted = |path: &str| {
                KeepablePath::below(&stored.route, path)
                    .is_some_and(|place| wanted.contains(&Text::from(place.stem())))
            };
            for file in stored
                .files
                .iter_mut()
                .filter(|file| file.missing.is_some() && stored.name.kind.is_hub())
            {
                if !file.is_kept && !is_wanted(&file.path) {
                    file.missing = Some(MissingReason::NotChosen);
                }
            }
            match reader.build_records(&stored).await {
                Ok(described) => {
                    for mut record in described {
                        omit_pulled_files(&mut record, &stored, is_wanted);
                        records.push((stored.route.clone(), record));
                    }
                }
                Err(error) => {
                    tracing::info!(name = %stored.versioned_name(), %error, "it gets no record, so only its stored lists describe it");
                }
            }
        }
        Ok(records)
    }

    /// Finds the stored versions that match `names` and whose file lists are known. Scans the cache keys once per mirror kind.
    async fn find_all(&self, names: Vec<ArtifactName>) -> Result<Vec<Artifact>, KeepError> {
        let listing = self.with_inventory(move |inventory| {
            let mut found = Vec::new();
            for kind in
                PRESETS.into_iter().filter(|kind| RecordKind::of(kind.about().name).is_some())
            {
                let key = |repository: &str| {
                    kind.short_name(repository).unwrap_or(repository).to_ascii_lowercase()
                };
                let mut wanted = HashMap::<_, Vec<_>>::new();
                let mut scope = None;
                for name in names.iter().filter(|name| name.kind == kind) {
                    wanted.entry(key(&name.repository)).or_default().push(name);
                    scope =
                        Some(if scope.is_some() { ArtifactName::all(kind) } else { name.clone() });
                }
                let Some(scope) = scope else { continue };
                let is_wanted = |repository: &str| wanted.contains_key(&key(repository));
                let mut inventory = inventory;
                inventory.is_wanted = &is_wanted;
                inventory.each(&scope, |artifact| {
                    let mut names =
                        wanted.get(&key(&artifact.name.repository)).into_iter().flatten();
                    if artifact.is_listed
                        && artifact.stored_bytes() > 0
                        && names.any(|name| name.version == artifact.revision)
                    {
                        found.push(artifact);
                    }
                })?;
            }
            Ok(found)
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
        let own_tags = std::mem::take(&mut record.tags).into_iter().map(|tag| (tag, None));
        let signatures = std::mem::take(&mut record.signatures)
            .into_iter()
            .map(|(tag, digest)| (tag, Some(digest)));
        let tag = |(name, signature): (String, Option<String>)| {
            let paths = record.kind.rules().pointer_paths(&record.repository, &name);
            let keys = paths
                .iter()
                .filter_map(|path| KeepablePath::below(route, path))
                .map(|place| place.stem().into())
                .collect();
            NewTag { name: name.into(), signature: signature.map(Text::from), keys }
        };
        let tags = own_tags.chain(signatures).map(tag).collect();
        self.as_of.get_or_insert_with(|| ledger.position().clone());
        if let Some(earlier) = ledger
            .item(&item)
            .and_then(|item| item.records().find(|earlier| earlier.index == record.index))
        {
            record.extend(&earlier);
        }
        self.all.push_mut(Addition {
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
            additions: self.all,
            as_of: self.as_of.unwrap_or_default(),
            addresses: self.addresses.into_iter().collect(),
            preconditions: self.preconditions,
        }
    }
}

/// Marks a model's files as deliberately omitted, except those that `is_wanted` selects or that are kept (protected from eviction). The
/// marked files may be cached because a client pulled them. Without the mark, their eviction would make the model look incomplete. Does
/// nothing if `is_wanted` selects no file.
fn omit_pulled_files(
    record: &mut ArtifactRecord,
    stored: &Artifact,
    is_wanted: impl Fn(&str) -> bool,
) {
    if !stored.name.kind.is_hub() {
        return;
    }
    let wanted = record.files.iter().filter(|file| is_wanted(&record.path_of(file)));
    let mut chosen: BTreeSet<_> = wanted.map(|file| file.name.clone()).collect();
    if chosen.is_empty() {
        return;
    }
    let kept = stored.files.iter().filter(|file| file.is_kept || is_wanted(&file.path));
    chosen.extend(kept.map(|file| file.name.clone()));
    for file in &mut record.files {
        file.is_omitted |= !chosen.contains(&file.name);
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
    let at = |path: String| WantedFile {
        path: format!("{}{path}", route.settings.path),
        ..WantedFile::default()
    };
    let files = record.files.iter().filter(|file| is_stored(file));
    let files = files.map(|file| WantedFile {
        digest: Some(file.digest.to_string()),
        bytes: Some(file.size),
        ..at(record.path_of(file))
    });
    // Include the tags' paths, although the command stores nothing under them. Once a path is kept, a 404 from the origin for that path is
    // treated as an outage.
    let pointers = record
        .tags
        .iter()
        .chain(record.signatures.keys())
        .flat_map(|tag| rules.pointer_paths(&record.repository, tag))
        .map(|path| WantedFile { is_tag: true, ..at(path) });
    let files = files.chain(pointers).chain(rules.list_path(record).map(at)).collect();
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
