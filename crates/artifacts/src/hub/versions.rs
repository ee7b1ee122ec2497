//! Derives the versions of a model repository: one for each commit that appears in a record, a file list or a stored file response.
use std::collections::{BTreeMap, BTreeSet, HashSet};

use http::header::LINK;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use straightway_mirrors::{Digest, HubRepository, HubRequest, ListedFile, is_commit};
use straightway_proxy::key::ResponseKey;
use straightway_proxy::probe::{KeyForm, Probe, ProbeResult, StoredKey};
use straightway_proxy::route::spelling;

use crate::stored::batch::ProbeBatch;
use crate::stored::files::{FileContent, UnmeasuredFile, measure};
use crate::stored::repository::StoredRepository;
use crate::stored::tags::{self, ObservedTagTargets};
use crate::stored::{Artifact, ArtifactFile, MissingReason};

/// The characters to percent-encode in a file name, because [`spelling::path`] would treat them as URL syntax.
const DELIMITERS: &AsciiSet = &CONTROLS.add(b'%').add(b';').add(b'\\');

/// The cache key of a file's body or name entry (URL-to-file mapping) in one revision.
struct FileKey<'a> {
    key: &'a StoredKey,
    /// The commit, branch or tag, as the client has named it.
    revision: String,
    /// The commit that this key belongs to. Set only for a key that maps a URL to a file, never for the key of a body. Also `None` if the
    /// mapping is no longer cached, or if the lookup was skipped as unnecessary.
    commit: Option<String>,
    content: FileContent,
}

/// The file list of one commit, assembled from its stored pages.
#[derive(Default)]
struct CommitList<'a> {
    pages: Vec<&'a StoredKey>,
    files: BTreeMap<String, FileContent>,
    cursors: BTreeSet<String>,
    next_cursors: BTreeSet<String>,
    is_recorded: bool,
    /// Whether it is an own version, which is read only at its own paths.
    is_own: bool,
}

/// The cache keys of a model repository, grouped by what they store.
#[derive(Default)]
struct ModelKeys<'a> {
    /// The keys of files, by the path of the file.
    files: BTreeMap<String, Vec<FileKey<'a>>>,
    /// The keys of documents, each with the revision that it is about.
    documents: Vec<(&'a StoredKey, String)>,
    lists: BTreeMap<String, CommitList<'a>>,
    /// The latest known target of each branch or tag, as `(time in milliseconds, commit)`.
    pointers: BTreeMap<String, (u64, String)>,
    /// All targets of each branch and tag that appear in stored origin responses.
    sightings: ObservedTagTargets,
    /// For each commit, when its first file list or file response was stored.
    stored_ms: BTreeMap<String, u64>,
}

/// Derives the stored versions of a model repository. Returns
/// `(versions, current commit of each branch and tag, all commits seen for each branch and tag)`.
pub(crate) async fn list_versions(
    repository: &StoredRepository,
    batch: &ProbeBatch,
) -> (Vec<Artifact>, BTreeMap<String, String>, ObservedTagTargets) {
    let mut keys = ModelKeys::default();
    for (key, subject) in repository.subjects() {
        let revision = subject.version.unwrap_or_else(|| HubRequest::MAIN.to_owned());
        match subject.file {
            Some(file) => {
                let file_key =
                    FileKey { key, revision, commit: None, content: FileContent::default() };
                keys.files.entry(file).or_default().push(file_key);
            }
            None if key.form() == KeyForm::Whole => keys.documents.push((key, revision)),
            None => {}
        }
    }
    keys.read_lists(repository, batch).await;
    let records = repository.records_by_version();
    for model in records.values() {
        let list = keys.lists.entry(model.version.clone()).or_default();
        list.is_recorded = true;
        list.is_own = model.is_own;
        for file in &model.files {
            let content =
                FileContent { len: Some(file.size), digest: Some(file.digest.clone()), etag: None };
            list.files.insert(file.name.clone(), content);
        }
    }
    keys.read_names(batch).await;
    let file_commits =
        keys.files.values().flatten().filter_map(|name_entry| name_entry.commit.as_ref());
    let commits: BTreeSet<String> = file_commits.chain(keys.lists.keys()).cloned().collect();
    let lacks_kept_commit = repository.keeps.iter().any(|keep| !commits.contains(&keep.version));
    if commits.len() > 1 || lacks_kept_commit || !records.is_empty() || keys.pointers.is_empty() {
        keys.read_descriptions(batch).await;
    }
    for (tag, commit) in tags::overriding_ledger_tags(repository, &keys.sightings.last_seen_ms()) {
        keys.pointers.insert(tag, (0, commit));
    }
    let mut versions = Vec::new();
    for commit in commits {
        let Some((mut artifact, unmeasured_files)) = keys.build_artifact(repository, &commit)
        else {
            continue;
        };
        artifact.files = measure(repository, batch, unmeasured_files).await;
        let files = records.get(&*commit).into_iter().flat_map(|model| &model.files);
        let omitted_names: HashSet<_> =
            files.filter(|file| file.is_omitted).map(|file| &file.name).collect();
        for file in artifact.files.iter_mut().filter(|file| omitted_names.contains(&file.name)) {
            file.missing = file.missing.and(Some(MissingReason::NotChosen));
        }
        if !keys.is_own(&commit) {
            let needed_keys =
                artifact.files.iter().flat_map(|file| keys.keys_needed_for(&commit, file));
            artifact.keys.extend(needed_keys.map(|key| key.key.clone()));
        }
        versions.push(artifact);
    }
    let versions = drop_leftovers(repository, &keys, versions);
    let branch_commits = keys.pointers.into_iter().map(|(pointer, (_, commit))| (pointer, commit));
    (versions, branch_commits.collect(), keys.sightings)
}

/// Drops removed commits that still appear in `versions` because `rm` has spared the files that other versions share. A commit counts as
/// removed if it has no file list, branch, tag or eviction protection, and either all its keys are shared, or it has only shared files
/// under the URLs of a branch that has moved on.
fn drop_leftovers(
    repository: &StoredRepository,
    keys: &ModelKeys<'_>,
    versions: Vec<Artifact>,
) -> Vec<Artifact> {
    let is_kept = |artifact: &Artifact| {
        repository.keeps.iter().any(|keep| artifact.has_version(Some(&keep.version)))
    };
    let (mut retained_versions, mut candidates): (Vec<_>, Vec<_>) =
        versions.into_iter().partition(|artifact| {
            artifact.is_listed || !artifact.pointers.is_empty() || is_kept(artifact)
        });
    if candidates.is_empty() {
        return retained_versions;
    }
    let needed_keys: HashSet<_> =
        retained_versions.iter().flat_map(|artifact| &artifact.keys).collect();
    candidates.retain(|artifact| !artifact.keys.iter().all(|key| needed_keys.contains(key)));
    // A version may get its own copy of a spared file later. It still takes the spared keys, so that they are removed with it.
    let is_shared =
        |file: &ArtifactFile| retained_versions.iter().any(|version| has_file(version, file));
    let requested: HashSet<_> =
        keys.files.values().flatten().map(|file_key| &file_key.revision).collect();
    // After a rollback, the branch's URLs stay for the kept commit, but their responses still name the removed one.
    let kept_paths = repository.keeps.iter().flat_map(|keep| &keep.paths);
    let kept_urls: HashSet<_> = kept_paths.map(|path| path.key.url()).collect();
    let has_blob = |file: &ArtifactFile| {
        file.has_body
            && file
                .body_key
                .as_ref()
                .is_some_and(|key| ResponseKey::parse(key).form == KeyForm::Blob)
    };
    let (leftovers, others): (Vec<_>, Vec<_>) = candidates.into_iter().partition(|artifact| {
        let is_pinned = artifact.revision.as_ref().is_some_and(|commit| requested.contains(commit));
        let has_only_kept_urls =
            artifact.keys.iter().all(|key| kept_urls.contains(ResponseKey::parse(key).url));
        let is_left_over =
            |file: &ArtifactFile| is_shared(file) || has_only_kept_urls && !has_blob(file);
        !is_pinned && artifact.documents.is_empty() && artifact.files.iter().all(is_left_over)
    });
    for leftover in &leftovers {
        let spared_keys: HashSet<_> = leftover.keys.iter().collect();
        for file in &leftover.files {
            for version in retained_versions.iter_mut().filter(|version| has_file(version, file)) {
                let file_keys = keys
                    .files
                    .get(&file.name)
                    .into_iter()
                    .flatten()
                    .map(|file_key| &file_key.key.key);
                version.keys.extend(file_keys.filter(|key| spared_keys.contains(key)).cloned());
            }
        }
    }
    retained_versions.extend(others);
    retained_versions
}

/// Whether `version`, whose files are sorted by name, has one with the name and the digest of `file`.
fn has_file(version: &Artifact, file: &ArtifactFile) -> bool {
    let index = version.files.binary_search_by(|other| other.name.cmp(&file.name));
    file.digest.is_some() && index.is_ok_and(|index| version.files[index].digest == file.digest)
}

impl<'a> ModelKeys<'a> {
    async fn read_lists(&mut self, repository: &StoredRepository, batch: &ProbeBatch) {
        let pages: Vec<_> =
            self.documents.iter().filter(|(key, commit)| is_page_of_list(key, commit)).collect();
        let results =
            batch.probe(pages.iter().map(|(key, _)| Probe::Document(key.key.clone()))).await;
        for ((key, commit), result) in pages.into_iter().zip(results) {
            let Some(Ok(files)) = result.text().map(|page| ListedFile::parse_page(page.as_bytes()))
            else {
                continue;
            };
            let list = self.lists.entry(commit.clone()).or_default();
            for ListedFile { path, len, digest } in files {
                let content = list.files.entry(path).or_default();
                *content = FileContent {
                    len: Some(len),
                    digest: digest.or(content.digest.take()),
                    etag: None,
                };
            }
            list.pages.push(key);
            record_first_stored(&mut self.stored_ms, commit, &result);
            list.cursors.insert(cursor_in(key.target()));
            let link = result.head.and_then(|head| head.link?.try_into().ok());
            let headers = link.map(|link| (LINK, link)).into_iter().collect();
            let next_page = HubRepository::from_name(&repository.name).next_page(commit, &headers);
            list.next_cursors.extend(next_page.map(|path| cursor_in(&path)));
        }
    }

    /// Determines the commit, length and digest of each cached file URL. Usually the URL contains the commit, and that commit's file list
    /// gives the digest. The stored response headers are read only if this shortcut fails.
    async fn read_names(&mut self, batch: &ProbeBatch) {
        let mut keys_to_probe = Vec::new();
        let mut seen_branches = HashSet::new();
        for (file, keys) in &mut self.files {
            let mut has_listed_digest = false;
            for file_key in keys.iter_mut().filter(|file_key| file_key.key.form() == KeyForm::Name)
            {
                let listed_content =
                    self.lists.get(&file_key.revision).and_then(|list| list.files.get(file));
                if let Some(content) = listed_content.filter(|content| content.digest.is_some()) {
                    file_key.commit = Some(file_key.revision.clone());
                    file_key.content = content.clone();
                    has_listed_digest = true;
                }
            }
            for file_key in keys.iter_mut().filter(|file_key| {
                file_key.key.form() == KeyForm::Name && file_key.commit.is_none()
            }) {
                // Read at least one stored response per branch, because its headers say which commit the branch points to.
                let is_first_of_branch = !seen_branches.contains(&file_key.revision)
                    && seen_branches.insert(file_key.revision.clone());
                if is_first_of_branch || !has_listed_digest || self.lists.len() > 1 {
                    keys_to_probe.push(file_key);
                }
            }
        }
        let results = batch
            .probe(keys_to_probe.iter().map(|file_key| Probe::Head(file_key.key.key.clone())))
            .await;
        for (file_key, result) in
            keys_to_probe.into_iter().zip(results).filter(|(_, result)| result.is_found)
        {
            let origin_commit = result.head.as_ref().and_then(|head| head.commit.clone());
            // If the origin reports no commit, use the branch name instead, so that each branch is one version.
            let commit = origin_commit.unwrap_or_else(|| file_key.revision.clone());
            record_pointer(
                &mut self.pointers,
                &mut self.sightings,
                &file_key.revision,
                &result,
                &commit,
            );
            record_first_stored(&mut self.stored_ms, &commit, &result);
            file_key.commit = Some(commit);
            file_key.content = FileContent::from_probe(&result);
        }
    }

    async fn read_descriptions(&mut self, batch: &ProbeBatch) {
        let is_description = |(key, revision): &&(&StoredKey, String)| {
            !is_commit(revision) && !key.target().contains("/tree")
        };
        let documents: Vec<_> = self.documents.iter().filter(is_description).collect();
        let results =
            batch.probe(documents.iter().map(|(key, _)| Probe::Document(key.key.clone()))).await;
        for ((_, revision), result) in documents.into_iter().zip(results) {
            let resolved_commit =
                result.text().and_then(|text| HubRepository::commit_in(text.as_bytes(), revision));
            if let Some((commit, _)) = resolved_commit {
                record_pointer(&mut self.pointers, &mut self.sightings, revision, &result, &commit);
            }
        }
    }

    fn is_own(&self, commit: &str) -> bool {
        self.lists.get(commit).is_some_and(|list| list.is_own)
    }

    /// Returns the cache keys of other revisions that `commit` needs in order to serve `file`. An unchanged file is stored only once, so
    /// its body may be under another revision's URL.
    ///
    /// The result has the key of that body, and the keys of the entries that map URLs to it. If `commit` has no such mapping for the file,
    /// the result also includes every mapping with the file's digest.
    fn keys_needed_for(
        &self,
        commit: &str,
        file: &ArtifactFile,
    ) -> impl Iterator<Item = &'a StoredKey> {
        let keys = self.files.get(&file.name).map_or(&[][..], Vec::as_slice);
        let stem = file.body_key.as_ref().map(|key| ResponseKey::parse(key).stem);
        let has_name_entry = keys.iter().any(|file_key| file_key.commit.as_deref() == Some(commit));
        let is_needed = move |file_key: &&FileKey<'_>| {
            let is_borrowed = file_key.revision != commit && Some(file_key.key.stem()) == stem;
            let has_same_digest = file.digest.is_some() && file_key.content.digest == file.digest;
            match file_key.key.form() {
                KeyForm::Body => is_borrowed,
                // The other revision's URL mapping is needed along with its body, because a mirror looks for a body only in revisions that
                // have a mapping.
                _ if is_borrowed => has_same_digest || file_key.commit.is_none(),
                _ => has_same_digest && !has_name_entry,
            }
        };
        keys.iter().filter(is_needed).map(|file_key| file_key.key)
    }

    /// Builds the artifact for `commit`. Also returns its files, whose bodies the caller still has to look up.
    fn build_artifact(
        &self,
        repository: &StoredRepository,
        commit: &str,
    ) -> Option<(Artifact, Vec<UnmeasuredFile<'a>>)> {
        let list = self.lists.get(commit);
        let is_in_commit = |name_entry: &&FileKey<'_>| name_entry.commit.as_deref() == Some(commit);
        let mut contents: BTreeMap<&String, &FileContent> =
            list.iter().flat_map(|list| &list.files).collect();
        for (file, file_keys) in &self.files {
            contents.extend(
                file_keys.iter().find(is_in_commit).map(|name_entry| (file, &name_entry.content)),
            );
        }
        let first_file_key =
            || self.files.values().flatten().find(is_in_commit).map(|name_entry| name_entry.key);
        let sample_key = first_file_key().or(list.and_then(|list| list.pages.first().copied()))?;
        let mut artifact = repository.empty_artifact(Some(commit.to_owned()));
        artifact.name.repository = spelled_name(repository, sample_key);
        artifact.stored_ms = self.stored_ms.get(commit).copied().filter(|ms| *ms > 0);
        let pointers = self.pointers.iter().filter(|(_, (_, target))| *target == commit);
        artifact.pointers = pointers.map(|(pointer, _)| pointer.clone()).collect();
        let refers_to_commit =
            |revision: &String| *revision == commit || artifact.pointers.contains(revision);
        let folder = format!("{}/resolve/{commit}/", artifact.name.repository);
        let is_own = self.is_own(commit);
        let unmeasured_files = |(file, content): (&String, &FileContent)| {
            let keys = self.files.get(file).map_or(&[][..], Vec::as_slice);
            let maps_to_file = |name_entry: &FileKey<'_>| {
                is_in_commit(&name_entry)
                    || !is_own
                        && content.digest.is_some()
                        && name_entry.content.digest == content.digest
            };
            let encoded_name = utf8_percent_encode(file, DELIMITERS).to_string();
            let target = format!("{folder}{}", spelling::path(&encoded_name));
            let mut candidate_keys: Vec<_> = keys.iter().collect();
            // A mirror takes the body of another commit only by a digest that it can verify.
            if !content.digest.as_ref().is_some_and(Digest::is_verifiable) {
                let revisions: Vec<_> =
                    keys.iter().filter(is_in_commit).map(|name| &name.revision).collect();
                candidate_keys.retain(|file_key| {
                    refers_to_commit(&file_key.revision) || revisions.contains(&&file_key.revision)
                });
            }
            let is_body = |file_key: &&FileKey<'_>| file_key.key.form() == KeyForm::Body;
            if candidate_keys.iter().any(is_body) {
                candidate_keys.retain(is_body);
            }
            // Try this version's own URLs first. The first complete body is used, and a version that has its own copy should not depend on
            // another version's.
            candidate_keys.sort_by_key(|file_key| !refers_to_commit(&file_key.revision));
            UnmeasuredFile {
                name: file.clone(),
                path: repository.path_on_same_origin(sample_key, &target),
                content: content.clone(),
                root: sample_key.root(),
                has_name_entry: keys.iter().any(maps_to_file),
                candidate_keys: candidate_keys.into_iter().map(|file_key| file_key.key).collect(),
                plain_response: None,
            }
        };
        let unmeasured_files = contents.into_iter().map(unmeasured_files).collect();
        artifact.is_listed = list.is_some_and(|list| {
            list.is_recorded
                || list.cursors.contains("") && list.next_cursors.is_subset(&list.cursors)
        });
        for (key, _) in self.documents.iter().filter(|(_, revision)| refers_to_commit(revision)) {
            artifact.documents.push(repository.document(key));
            artifact.keys.push(key.key.clone());
        }
        let belongs_to_version = |file_key: &&FileKey<'_>| {
            file_key.commit.as_ref().map_or_else(
                || refers_to_commit(&file_key.revision),
                |key_commit| *key_commit == commit,
            )
        };
        artifact.keys.extend(
            self.files
                .values()
                .flatten()
                .filter(belongs_to_version)
                .map(|file_key| file_key.key.key.clone()),
        );
        Some((artifact, unmeasured_files))
    }
}

fn record_first_stored(stored_ms: &mut BTreeMap<String, u64>, commit: &str, result: &ProbeResult) {
    let first_ms = stored_ms.entry(commit.to_owned()).or_insert(u64::MAX);
    *first_ms = result.stored_ms().min(*first_ms);
}

/// Records that the branch or tag `revision` points to `commit`. In `pointers`, the most recently stored response wins.
fn record_pointer(
    pointers: &mut BTreeMap<String, (u64, String)>,
    sightings: &mut ObservedTagTargets,
    revision: &str,
    result: &ProbeResult,
    commit: &str,
) {
    if !is_commit(revision) {
        sightings.add(revision, commit, result.sent_ms());
        let latest_target = pointers.entry(revision.to_owned()).or_default();
        if latest_target.0 <= result.stored_ms() {
            *latest_target = (result.stored_ms(), commit.to_owned());
        }
    }
}

/// Returns the repository name with the capitalization that `key` uses.
fn spelled_name(repository: &StoredRepository, key: &StoredKey) -> String {
    let path = key.target();
    let path = path.strip_prefix("api/models/").or(path.strip_prefix("api/")).unwrap_or(path);
    let name = path.get(..repository.name.len());
    name.filter(|name| name.eq_ignore_ascii_case(&repository.name))
        .unwrap_or(&repository.name)
        .to_owned()
}

fn is_page_of_list(key: &StoredKey, commit: &str) -> bool {
    let (path, query) = key.target().split_once('?').unwrap_or_default();
    is_commit(commit)
        && path.strip_suffix(commit).is_some_and(|path| path.ends_with("/tree/"))
        && query.split('&').any(|parameter| parameter.eq_ignore_ascii_case("recursive=true"))
}

/// The `cursor` parameter of a list's URL. Empty for the first page.
fn cursor_in(target: &str) -> String {
    let cursor = target.split(['?', '&']).find_map(|parameter| parameter.strip_prefix("cursor="));
    percent_decode_str(cursor.unwrap_or_default()).decode_utf8_lossy().into_owned()
}
