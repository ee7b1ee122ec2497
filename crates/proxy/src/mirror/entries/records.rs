//! [`RecordReader`]: reads one repository's artifact records on behalf of a client.
//!
//! A record grants no access by itself. It is visible only if one of its files is cached for that client. So a record disappears for a
//! client whose credentials are refused, and for all clients after a purge.
//!
//! An own version exists only for the routes that [show](crate::Route::shows_own) it. The check for own names does not replace this,
//! because a name's first version may be committed after it.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE};
use http::{HeaderMap, Method};
use straightway_mirrors::record::{
    ArtifactRecord, RecordKind, RecordReason, RecordedFile, StoredRecord, TagTarget,
};
use straightway_mirrors::{
    ArtifactName, Digest, Family, HubRepository, RequestedArtifact, StorageForm, UpstreamLocation,
};

use super::fields::may_be_of_stricter_mirror;
use super::reader::{MirrorReader, NodePath};
use super::step_source::StepSource;
use super::table_cache::RecordTable;
use crate::cache::response::ProxyResponse;
use crate::records::{RecordSource, RepositoryRecords};
use crate::request::mirrored::{DIGEST_HEADER, LENGTH_HEADER, MirrorStep, parse_header};
use crate::route::{RouteId, spelling};

/// The table of a record with more files is made on another thread, because it would delay this thread's clients.
const MAX_INLINE_FILES: usize = 256;

pub(crate) struct RecordReader<'a> {
    pub(crate) reader: MirrorReader<'a>,
    pub(crate) kind: RecordKind,
    /// The repository, with the version that the request names.
    pub(crate) name: ArtifactName,
    pub(crate) source: Arc<dyn RecordSource>,
    root: String,
    records: Arc<RepositoryRecords>,
}

impl<'a> RecordReader<'a> {
    /// Loads the artifact records of the repository that `location` belongs to. The set of records may be empty.
    pub(crate) async fn load(
        reader: MirrorReader<'a>,
        location: &UpstreamLocation,
    ) -> Option<Self> {
        let preset = reader.client_request.preset()?;
        let RequestedArtifact { repository, version, .. } = preset.subject(location)?;
        let name = ArtifactName { kind: preset, repository, version, is_beginning: false };
        Self::load_named(reader, name).await
    }

    /// Loads the records of the repository `name`, or of all repositories if it is the empty beginning of a name.
    pub(crate) async fn load_named(reader: MirrorReader<'a>, name: ArtifactName) -> Option<Self> {
        let source = reader.entries.cache.record_source()?;
        let kind = name.kind.record_kind()?;
        // Use the records only if this member is up to date. A member that has just rejoined may not know yet that an import has moved a
        // branch.
        if let Some(members) = reader.entries.members()
            && source.has_records()
            && !Box::pin(members.is_current()).await
            && !members.serves_without_majority()
        {
            return None;
        }
        let records = source.records(&name).await.unwrap_or_default();
        Some(Self {
            reader,
            kind,
            name,
            source,
            root: reader.client_request.route.root()?,
            records,
        })
    }

    /// Returns all of the repository's artifact records for this route, without checking the client's access.
    pub(crate) fn all(&self) -> Vec<&StoredRecord> {
        self.shown().collect()
    }

    fn shown(&self) -> impl Iterator<Item = &StoredRecord> {
        self.records.for_root(&self.root).filter(|record| self.shows(record))
    }

    fn shows(&self, record: &StoredRecord) -> bool {
        self.reader.client_request.route.shows(&record.artifact)
    }

    /// Whether the repository has an own version that only a stricter mirror serves.
    pub(crate) fn has_hidden_version(&self) -> bool {
        self.records.for_root(&self.root).any(|record| !self.shows(record))
    }

    /// The records at all mirrors, for another thread.
    pub(crate) fn shared(&self) -> Arc<RepositoryRecords> {
        self.records.clone()
    }

    /// The own versions that this route may serve.
    pub(crate) fn own_versions(&self) -> Vec<&StoredRecord> {
        self.shown().filter(|record| record.artifact.is_own).collect()
    }

    pub(crate) fn has_own_version(&self) -> bool {
        self.shown().any(|record| record.artifact.is_own)
    }

    /// Those of [`Self::own_versions`] that have a file of this name.
    pub(crate) fn own_versions_with(&self, file_name: &str) -> Vec<&StoredRecord> {
        let mut versions = self.records.with_file(&self.root, file_name);
        versions.retain(|record| record.artifact.is_own && self.shows(record));
        versions
    }

    /// The own versions that this route may list. Routes to one service share their records, but may not share the files.
    pub(crate) async fn listed_versions(&self) -> Vec<&StoredRecord> {
        let key_path = self.reader.client_request.route.key_path();
        let mut versions = Vec::new();
        for record in self.own_versions() {
            if !record.artifact.is_imported_elsewhere(&key_path)
                || self.version(&record.artifact.version).await.is_some()
            {
                versions.push(record);
            }
        }
        versions
    }

    /// Returns a key for caching results computed from these records. It changes whenever artifacts are imported, kept or purged, or the
    /// routes are reloaded. Clients do not get the results of a dry run, which may not see the caches of other members.
    pub(crate) fn result_cache_key(&self) -> (&str, RouteId, bool, [u64; 3]) {
        let MirrorReader { entries, client_request, .. } = self.reader;
        let purge_count = entries.in_flight.purge_count();
        let is_dry_run = matches!(self.reader.source, StepSource::DryRun(_));
        (
            &self.root,
            // Routes that differ only in their host may have one key for a page, but list other versions.
            client_request.route.id(),
            is_dry_run,
            [self.records.generation, purge_count, client_request.route.table_id],
        )
    }

    /// The record of a version, if the client may see it.
    pub(crate) async fn version(&self, version: &str) -> Option<&StoredRecord> {
        let record = self.first_of_version(version)?;
        let table = self.table(&record.artifact).await?;
        // Check access with the largest files. A gated model lets all clients read its README, but hides the digests of the other files.
        let tries = if record.reason == RecordReason::Imported { table.largest.len() } else { 1 };
        for index in table.largest.iter().take(tries) {
            let file = record.artifact.files.get(*index)?;
            if self.may_read(&record.artifact.path_of(file)).await {
                return Some(record);
            }
        }
        None
    }

    /// Returns the table of one of these records, without checking the client's access.
    pub(crate) async fn table(&self, record: &ArtifactRecord) -> Option<Arc<RecordTable>> {
        let source = (&self.root, record.name(), &record.index);
        // Rows refer to files by index, so a table fits only the parsed copy that it was made from.
        let version = (self.records.generation, std::ptr::from_ref(record).addr());
        let make = async {
            let table = if record.files.len() <= MAX_INLINE_FILES {
                RecordTable::new(record)
            } else {
                let records = self.records.clone();
                let index = records
                    .versions
                    .iter()
                    .position(|other| std::ptr::eq(&raw const other.artifact, record))?;
                let build = move || RecordTable::new(&records.versions[index].artifact);
                tokio::task::spawn_blocking(build).await.ok()?
            };
            let bytes = table.files.memory_bytes();
            Some((table, bytes))
        };
        self.reader.entries.record_tables.find_or_make(source, version, make).await
    }

    /// Whether the client may see any recorded version for which `is_wanted` returns true.
    pub(crate) async fn may_see_any(&self, is_wanted: impl Fn(&ArtifactRecord) -> bool) -> bool {
        for StoredRecord { artifact, .. } in self.all() {
            if is_wanted(artifact) && self.version(&artifact.version).await.is_some() {
                return true;
            }
        }
        false
    }

    /// Resolves a file path from an artifact record to a cacheable mirror resource, on any upstream host.
    pub(crate) fn locate(&self, path: &str) -> Option<NodePath> {
        self.reader.locate_anywhere(&spelling::path_before_query(path))
    }

    /// Whether this client may read the file at `path`, judging only by the cache. True if the file or its headers are cached, either as
    /// public or under this client's credentials.
    pub(crate) async fn may_read(&self, path: &str) -> bool {
        self.readable_head(path).await.is_some()
    }

    /// Like [`Self::may_read`], for any path of a recorded file.
    pub(crate) async fn may_read_any(&self, record: &ArtifactRecord, file: &RecordedFile) -> bool {
        for path in record.candidate_paths(file) {
            if self.may_read(&path).await {
                return true;
            }
        }
        false
    }

    /// Like [`Self::may_read`], but false if other bytes than those of `file` are stored at `path`.
    pub(crate) async fn serves(&self, path: &str, file: &RecordedFile) -> bool {
        self.readable_head(path)
            .await
            .is_some_and(|stored| !is_other_file(stored.head.headers(), file))
    }

    async fn readable_head(&self, path: &str) -> Option<ProxyResponse> {
        let stored = self.stored_head(&self.locate(path)?).await?;
        let is_hidden =
            may_be_of_stricter_mirror(&self.reader.client_request.route, stored.head.headers())
                && !self.has_own_version();
        (!is_hidden).then_some(stored)
    }

    async fn stored_head(&self, path: &NodePath) -> Option<ProxyResponse> {
        if path.located.resource.form == StorageForm::File
            && let Some(file) = self.public_file(path, Method::HEAD, HeaderMap::new()).await
        {
            return Some(file);
        }
        self.reader.get_stored_or_public(path, MirrorStep::Name).await
    }

    /// Finds the file that a kept version has at `location`, with its path. It is for guards, so it also finds those of hidden versions.
    pub(crate) fn kept_file(&self, location: &UpstreamLocation) -> Option<(String, &RecordedFile)> {
        let kept = self.records.for_root(&self.root).filter(|record| record.is_kept);
        Some((self.path_of(location), self.file_at(kept, location)?.1))
    }

    /// The record of `version` if that is kept. Like [`Self::kept_file`], it also finds a hidden one.
    pub(crate) fn kept_version(&self, version: &str) -> Option<&StoredRecord> {
        self.records.of_version(&self.root, version).into_iter().find(|record| record.is_kept)
    }

    /// Finds the file that one of `versions` has at `location`.
    pub(crate) fn file_at<'r>(
        &self,
        versions: impl IntoIterator<Item = &'r StoredRecord>,
        location: &UpstreamLocation,
    ) -> Option<(&'r ArtifactRecord, &'r RecordedFile)> {
        let path = self.path_of(location);
        versions.into_iter().find_map(|StoredRecord { artifact, .. }| {
            let file = artifact.files.iter().find(|file| {
                let link = artifact.link_of(file);
                file.path.iter().chain([&link]).any(|other| *spelling::path(other) == *path)
            })?;
            Some((artifact, file))
        })
    }

    fn path_of(&self, location: &UpstreamLocation) -> String {
        let path_with_host =
            location.host.as_ref().map(|host| self.name.kind.path_on(host, &location.path));
        spelling::path(path_with_host.as_ref().unwrap_or(&location.path)).into_owned()
    }

    /// Serves an imported file under its old path, the one that it had on the site that exported it. Lock files created on that site still
    /// use the old path. `request_headers` holds the client's range and conditional headers.
    pub(crate) async fn serve_moved_file(
        &self,
        location: &UpstreamLocation,
        request_headers: HeaderMap,
    ) -> Option<ProxyResponse> {
        let requested_path = self.path_of(location);
        let path = self.all().into_iter().find_map(|StoredRecord { artifact, .. }| {
            let mut files = artifact.files.iter();
            let file = files.find(|file| {
                file.path.as_deref().map(spelling::path).as_deref() == Some(requested_path.as_str())
            })?;
            self.locate(&artifact.path_of(file))
        })?;
        self.public_file(&path, self.reader.client_request.method.clone(), request_headers).await
    }

    /// Serves the recorded plain file that `location` names, whichever case its repository had when the file was stored.
    pub(crate) async fn serve_in_any_case(
        &self,
        location: &UpstreamLocation,
        request_headers: HeaderMap,
    ) -> Option<ProxyResponse> {
        let preset = self.name.kind;
        if !preset.ignores_case()
            || preset.family().plain_files().is_none()
            || location.host.is_some()
        {
            return None;
        }
        let RequestedArtifact { version, file: name, .. } = preset.subject(location)?;
        let path = self.all().into_iter().find_map(|StoredRecord { artifact, .. }| {
            let file = artifact.files.iter().find(|file| {
                version.as_ref() == Some(&artifact.version) && name.as_ref() == Some(&file.name)
            })?;
            self.locate(&artifact.path_of(file))
        })?;
        self.public_file(&path, self.reader.client_request.method.clone(), request_headers).await
    }

    /// Opens the file that is stored at `path` for all clients. Never contacts the origin.
    pub(crate) async fn public_file(
        &self,
        path: &NodePath,
        method: Method,
        request_headers: HeaderMap,
    ) -> Option<ProxyResponse> {
        let request = self.reader.anonymous().request_for_client(
            path,
            MirrorStep::Whole,
            method,
            request_headers,
        );
        let response = self.reader.get_stored_for(request).await?;
        matches!(response.head.status().as_u16(), 200 | 206 | 304 | 412 | 416).then_some(response)
    }

    /// Resolves a branch or tag to a version without contacting the service. `last_reported` is the version that the service last reported.
    /// Returns `None` if no artifact record has the tag.
    pub(crate) async fn resolve_tag(
        &self,
        tag: &str,
        last_reported: Option<&str>,
    ) -> Option<String> {
        let assigned_version = self.last_assigned_version(tag)?;
        if self.targets(tag).all(|target| target.version == assigned_version)
            && last_reported.is_none_or(|last_reported| last_reported == assigned_version)
        {
            return Some(assigned_version.to_owned());
        }
        let tags = self.tags().await;
        Some(
            tags.as_ref()
                .and_then(|all| all.get(tag))
                .map_or(assigned_version, String::as_str)
                .to_owned(),
        )
    }

    /// The version that an operator command, such as `import` or `warm`, most recently assigned to the branch or tag.
    pub(crate) fn last_assigned_version(&self, tag: &str) -> Option<&str> {
        Some(&self.targets(tag).max_by_key(|target| target.since_ms)?.version)
    }

    /// Returns when a command such as `import` or `warm` last assigned a version to the branch or tag, in Unix milliseconds.
    pub(crate) fn last_assigned_ms(&self, tag: &str) -> Option<u64> {
        self.targets(tag).map(|target| target.since_ms).max()
    }

    pub(crate) fn has_version(&self, version: &str) -> bool {
        self.first_of_version(version).is_some()
    }

    fn first_of_version(&self, version: &str) -> Option<&StoredRecord> {
        self.records.of_version(&self.root, version).into_iter().find(|record| self.shows(record))
    }

    fn targets(&self, tag: &str) -> impl Iterator<Item = &TagTarget> {
        self.shown().filter_map(move |record| record.tags.get(tag))
    }

    /// Maps each branch and tag of the repository to its newest completely stored version, or to its newest version if none is complete.
    /// Returns `None` if a cache is unreadable. The result is cached briefly.
    pub(crate) async fn tags(&self) -> Option<Arc<BTreeMap<String, String>>> {
        let recorded_names: Vec<_> =
            self.all().into_iter().map(|record| &record.artifact.repository).collect();
        let mut prefixes = BTreeSet::new();
        for name in
            recorded_names.into_iter().chain([&self.name.repository]).collect::<BTreeSet<_>>()
        {
            let model = HubRepository::from_name(name);
            let root = &self.root;
            if self.name.kind.family() == Family::Hub {
                prefixes.extend(
                    [model.api_path(), model.files_path()].map(|path| format!("{root}{path}")),
                );
            } else {
                let list_path = self.locate(&format!("{name}/tags/list"))?;
                prefixes.insert(list_path.located.target.key.strip_suffix("tags/list")?.to_owned());
            }
        }
        let name = ArtifactName { version: None, ..self.name.clone() };
        let load_tags = async {
            self.source
                .clone()
                .tags(name, self.root.clone(), Vec::from_iter(prefixes))
                .await
                .map(Arc::new)
        };
        let entries = self.reader.entries;
        // Unless the mirror is offline, a cluster member reuses only results that were slow to compute. A client of another member may have
        // moved a tag between two outages.
        let reuse_policy =
            entries.reuse_policy(self.reader.client_request.is_offline()).allow_lag_if_slow();
        entries
            .recorded_tags
            .get_or_compute(
                (self.result_cache_key(), &self.name.repository),
                reuse_policy,
                load_tags,
            )
            .await
    }
}

/// Whether the digest or the length in the headers of a response or a name entry contradicts `file`.
pub(crate) fn is_other_file(headers: &HeaderMap, file: &RecordedFile) -> bool {
    let digest = parse_header::<Digest>(headers, &DIGEST_HEADER);
    digest.is_some_and(|digest| {
        digest.algorithm() == file.digest.algorithm() && digest != file.digest
    }) || file_len(headers).is_some_and(|len| len != file.size)
}

/// The length of the whole file, if the headers of a response or a name entry tell it.
pub(crate) fn file_len(headers: &HeaderMap) -> Option<u64> {
    let is_multipart =
        headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"multipart/"));
    if is_multipart || headers.contains_key(CONTENT_ENCODING) {
        return None;
    }
    if let Some(range) = headers.get(CONTENT_RANGE) {
        return range.to_str().ok()?.rsplit('/').next()?.parse().ok();
    }
    // A name entry's own length is 0.
    parse_header(headers, &LENGTH_HEADER)
        .or_else(|| parse_header::<u64>(headers, &CONTENT_LENGTH).filter(|len| *len > 0))
}
