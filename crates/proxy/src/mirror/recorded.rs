//! [`RecordReader`]: the records of one repository, as one client may see them.
//!
//! A record grants no access. It is shown only to a client for whom one of its files is stored, so it vanishes for a
//! login that is refused, and for everybody after a purge.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use http::{HeaderMap, Method};
use percent_encoding::percent_decode_str;
use straightway_mirrors::record::{
    ArtifactRecord, RecordKind, RecordReason, StoredRecord, TagTarget,
};
use straightway_mirrors::{ArtifactName, Form, HubRepository, Place};

use super::reader::{NodePath, OwnReader};
use crate::cache::response::ProxyResponse;
use crate::records::{RecordSource, RepositoryRecords};
use crate::request::mirrored::MirrorStep;
use crate::route::spelling;

/// Maximum number of files to check when deciding whether a client may see an imported artifact. One readable file is enough.
const MAX_WITNESSES: usize = 256;

pub(super) struct RecordReader<'a> {
    pub(super) reader: OwnReader<'a>,
    pub(super) kind: RecordKind,
    /// The repository, with the version that the request names.
    pub(super) name: ArtifactName,
    pub(super) source: Arc<dyn RecordSource>,
    root: String,
    records: Arc<RepositoryRecords>,
}

impl<'a> RecordReader<'a> {
    /// Loads the artifact records of the repository that `place` belongs to. The set of records may be empty.
    pub(super) async fn of(reader: OwnReader<'a>, place: &Place) -> Option<Self> {
        let preset = reader.client.preset()?;
        let source = reader.mirrors.cache.record_source()?;
        let kind = RecordKind::of(preset.about().name)?;
        let subject = preset.subject(place)?;
        let repository = subject.repository;
        let version = subject.version;
        let name = ArtifactName { kind: preset, repository, version, is_beginning: false };
        // A member that has just returned may not know yet that an import has moved a branch.
        if let Some(members) = &reader.mirrors.origins.members
            && source.has_records()
            && !Box::pin(members.is_current()).await
            && !members.serves_without_majority()
        {
            return None;
        }
        let records = source.records(&name).await.unwrap_or_default();
        Some(Self { reader, kind, name, source, root: reader.client.route.root()?, records })
    }

    pub(super) async fn of_model(reader: OwnReader<'a>, model: &HubRepository) -> Option<Self> {
        let place = Place { host: None, path: model.files_path() + "main/file", query: None };
        let records = Self::of(reader, &place).await.filter(|_| reader.host.is_none())?;
        // `NAME.git` has the subject `NAME`, but the client's rights were not checked for that name.
        let asked: Vec<_> = percent_decode_str(&model.full_name()).collect();
        asked.eq_ignore_ascii_case(records.name.repository.as_bytes()).then_some(records)
    }

    /// All records, also those that the client may not see.
    pub(super) fn all(&self) -> Vec<&StoredRecord> {
        self.records.at(&self.root).collect()
    }

    /// A key for remembered results, which changes with each import, keep, purge and reload.
    pub(super) fn state(&self) -> (&str, [u64; 3]) {
        let OwnReader { mirrors, client, .. } = self.reader;
        let purges = mirrors.bodies.in_flight.purges();
        (&self.root, [self.records.generation, purges, client.route.routes])
    }

    /// The record of a version, if the client may see it.
    pub(super) async fn version(&self, version: &str) -> Option<&StoredRecord> {
        let record = self.all().into_iter().find(|record| record.artifact.version == version)?;
        let mut files: Vec<_> = record.artifact.chosen_files().collect();
        // A gated model gives everybody its README, and hides the digests of the rest.
        files.sort_by_key(|file| std::cmp::Reverse(file.size));
        files.truncate(if record.reason == RecordReason::Imported { MAX_WITNESSES } else { 1 });
        for file in files {
            if self.may_read(&record.artifact.path_of(file)).await {
                return Some(record);
            }
        }
        None
    }

    /// Whether the client may see one of the versions that `is_wanted` chooses.
    pub(super) async fn shows_any(&self, is_wanted: impl Fn(&ArtifactRecord) -> bool) -> bool {
        for StoredRecord { artifact, .. } in self.all() {
            if is_wanted(artifact) && self.version(&artifact.version).await.is_some() {
                return true;
            }
        }
        false
    }

    /// Resolves a path in a record to a cached resource, on any host.
    pub(super) fn locate(&self, path: &str) -> Option<NodePath> {
        self.reader.locate_anywhere(&spelling::path(path))
    }

    /// Whether the cache shows that this client may read the file at `path`: the file or its headers are stored publicly or for the
    /// client's credentials.
    pub(super) async fn may_read(&self, path: &str) -> bool {
        let Some(path) = self.locate(path) else { return false };
        path.located.resource.form == Form::File
            && self.public_file(&path, Method::HEAD, HeaderMap::new()).await.is_some()
            || self.reader.known(&path, MirrorStep::Name).await.is_some()
    }

    /// Serves an imported file that is requested by the path that it had on the exporting site. Lock files created there still contain such
    /// paths.
    pub(super) async fn moved_file(
        &self,
        place: &Place,
        selection: HeaderMap,
    ) -> Option<ProxyResponse> {
        let on_host = place.host.as_ref().map(|host| self.name.kind.path_on(host, &place.path));
        let asked = spelling::path(on_host.as_ref().unwrap_or(&place.path));
        let path = self.all().into_iter().find_map(|StoredRecord { artifact, .. }| {
            let mut files = artifact.files.iter();
            let file = files
                .find(|file| file.path.as_deref().map(spelling::path).as_ref() == Some(&asked))?;
            self.locate(&artifact.path_of(file))
        })?;
        self.public_file(&path, self.reader.client.method.clone(), selection).await
    }

    async fn public_file(
        &self,
        path: &NodePath,
        method: Method,
        selection: HeaderMap,
    ) -> Option<ProxyResponse> {
        let mut request =
            self.reader.anonymous().request(path, MirrorStep::Whole, method, selection);
        request.client.takes_mapped = self.reader.client.client.takes_mapped;
        let response = self.reader.stored_for(request).await?;
        matches!(response.head.status().as_u16(), 200 | 206 | 304 | 412 | 416).then_some(response)
    }

    /// The version that a recorded branch or tag resolves to without the service. `last` is the version that the
    /// service last reported.
    pub(super) async fn target(&self, tag: &str, last: Option<&str>) -> Option<String> {
        let newest = self.newest(tag)?;
        if self.targets(tag).all(|target| target.version == newest)
            && last.is_none_or(|last| last == newest)
        {
            return Some(newest.to_owned());
        }
        let tags = self.tags().await;
        Some(tags.as_ref().and_then(|all| all.get(tag)).map_or(newest, String::as_str).to_owned())
    }

    /// The version that an operator command, such as `import` or `warm`, most recently assigned to the branch or tag.
    pub(super) fn newest(&self, tag: &str) -> Option<&str> {
        Some(&self.targets(tag).max_by_key(|target| target.since_ms)?.version)
    }

    /// When a command has last moved a branch or tag.
    pub(super) fn since_ms(&self, tag: &str) -> Option<u64> {
        self.targets(tag).map(|target| target.since_ms).max()
    }

    pub(super) fn has_version(&self, version: &str) -> bool {
        self.records.at(&self.root).any(|record| record.artifact.version == version)
    }

    fn targets(&self, tag: &str) -> impl Iterator<Item = &TagTarget> {
        self.records.at(&self.root).filter_map(move |record| record.tags.get(tag))
    }

    /// As [`RecordSource::tags`].
    pub(super) async fn tags(&self) -> Option<Arc<BTreeMap<String, String>>> {
        let spelled: Vec<_> =
            self.all().into_iter().map(|record| &record.artifact.repository).collect();
        let mut prefixes = BTreeSet::new();
        for name in spelled.into_iter().chain([&self.name.repository]).collect::<BTreeSet<_>>() {
            let model = HubRepository::named(name);
            let root = &self.root;
            if self.name.kind.is_hub() {
                prefixes.extend(
                    [model.api_path(), model.files_path()].map(|path| format!("{root}{path}")),
                );
            } else {
                let list = self.locate(&format!("{name}/tags/list"))?;
                prefixes.insert(list.located.target.key.strip_suffix("tags/list")?.to_owned());
            }
        }
        let name = ArtifactName { version: None, ..self.name.clone() };
        let asking = async {
            self.source
                .clone()
                .tags(name, self.root.clone(), Vec::from_iter(prefixes))
                .await
                .map(Arc::new)
        };
        let mirrors = self.reader.mirrors;
        // Between two outages, a client of another member may have moved a tag.
        let reuse = mirrors.reuse(self.reader.client.route.settings.offline).lagging_if_slow();
        mirrors.recent.tags.get((self.state(), &self.name.repository), reuse, asking).await
    }
}
