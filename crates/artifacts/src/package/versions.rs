//! Derives the versions of a package from its stored files. No client needs all files of a version, so only stored files count.
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordReason};
use straightway_proxy::probe::{KeyForm, Probe, ProbeResult, StoredKey};
use straightway_proxy::route::spelling;

use crate::stored::Artifact;
use crate::stored::artifact::PageHead;
use crate::stored::batch::ProbeBatch;
use crate::stored::files::{FileContent, UnmeasuredFile, measure};
use crate::stored::kept::RepositoryKeep;
use crate::stored::repository::StoredRepository;

/// Maximum number of a package's stored pages that are compared. It has one for each form, host name and login.
const MAX_PAGES: usize = 16;

type FoundKeys<'a> = Vec<(&'a StoredKey, ProbeResult)>;

pub(crate) async fn list_versions(
    repository: &StoredRepository,
    batch: &ProbeBatch,
) -> Vec<Artifact> {
    let keys: Vec<_> = repository.subjects().collect();
    let results = batch.probe(keys.iter().map(|(key, _)| Probe::Head(key.key.clone()))).await;
    let unversioned = keys.iter().zip(&results).filter(|((_, it), _)| it.version.is_none());
    let page_heads = page_heads(repository, unversioned.map(|((key, _), result)| (*key, result)));
    let mut files: BTreeMap<String, BTreeMap<_, FoundKeys<'_>>> = BTreeMap::new();
    let mut documents: BTreeMap<Option<String>, Vec<&StoredKey>> = BTreeMap::new();
    for ((key, subject), result) in
        keys.into_iter().zip(results).filter(|(_, result)| result.is_found)
    {
        match (subject.version, subject.file) {
            (Some(version), Some(file)) => {
                // Identify a file by its path as well as its name, because two indexes may have different files with the same name.
                let file = (file, spelling::path(&key.place().path).into_owned());
                files.entry(version).or_default().entry(file).or_default().push((key, result));
            }
            (version, _) => documents.entry(version).or_default().push(key),
        }
    }
    // Other recorded versions are shown only to clients that can read a stored page.
    let public_records = repository.records.iter().filter(|record| {
        record.reason == RecordReason::Imported || !record.artifact.page_scopes.is_empty()
    });
    let public_versions: HashSet<_> =
        public_records.map(|record| &record.artifact.version).collect();
    let kept_paths: HashSet<_> = repository
        .keeps
        .iter()
        .flat_map(RepositoryKeep::stored_paths)
        .map(|path| repository.path_of(&path.key))
        .collect();
    let mut versions = Vec::new();
    let own_records = repository.records.iter().filter(|record| record.artifact.is_own);
    let own_records: HashMap<_, _> =
        own_records.map(|record| (&record.artifact.version, &record.artifact)).collect();
    let default_tag = repository.preset.family().recorded_tag();
    let targets = repository.records.iter().filter_map(|record| record.tags.get(default_tag?));
    let mut targets: Vec<_> = targets.collect();
    targets.sort_by_key(|target| target.since_ms);
    let default_version = targets.last().map(|target| &target.version);
    let tagged_ms: HashMap<_, _> = targets.iter().map(|it| (&it.version, it.since_ms)).collect();
    // What is stored under the tag's own paths is no further version, and must go when the tagged one is removed.
    let mut tag_keys = Vec::new();
    if let Some(tag) = default_tag {
        let has_body =
            |keys: &FoundKeys<'_>| keys.iter().any(|(_, result)| result.stored_bytes > 0);
        let is_version = default_version.is_none()
            && files.get(tag).is_some_and(|files| files.values().any(has_body));
        let tag_files = if is_version { None } else { files.remove(tag) };
        let found_keys = tag_files.into_iter().flat_map(BTreeMap::into_values).flatten();
        tag_keys.extend(found_keys.map(|(key, _)| key.key.clone()));
    }
    for (version, mut files) in files {
        let mut artifact = repository.empty_artifact(Some(version.clone()));
        // The service's files and pages of that version may be cached from before, and must not pass for a part of the own one.
        let own_record = own_records.get(&version);
        if let Some(record) = own_record {
            retain_recorded(&mut files, record);
            if files.is_empty() {
                continue;
            }
        }
        artifact.tagged_ms = tagged_ms.get(&version).copied();
        if default_version == Some(&version) {
            artifact.pointers.extend(default_tag.map(str::to_owned));
            artifact.keys.append(&mut tag_keys);
        }
        let times = files.values().flatten().map(|(_, result)| result.stored_ms());
        artifact.later_pages = times.clone().max().and_then(|ms| if_later(&page_heads, ms));
        artifact.stored_ms = times.filter(|ms| *ms > 0).min();
        let pages = documents.get(&None).into_iter().flatten();
        artifact.is_listed = pages.clone().next().is_some()
            || public_versions.contains(&version)
            || repository.preset.family().plain_files().is_some();
        let pages = pages.chain(documents.get(&Some(version)).into_iter().flatten());
        for key in pages.filter(|_| own_record.is_none()) {
            artifact.keys.push(key.key.clone());
            artifact
                .documents
                .extend((key.form() != KeyForm::Name).then(|| repository.document(key)));
        }
        artifact.keys.extend(files.values().flatten().map(|(key, _)| key.key.clone()));
        let unmeasured_files = files
            .into_iter()
            .filter_map(|((name, _), keys)| file_from_keys(repository, name, keys))
            .collect();
        artifact.files = measure(repository, batch, unmeasured_files).await;
        let complete_files = artifact.files.iter().filter(|file| file.missing.is_none());
        let complete_files: HashSet<_> = complete_files.map(|file| file.name.clone()).collect();
        artifact.files.retain(|file| {
            file.missing.is_none()
                || !complete_files.contains(&file.name)
                || kept_paths.contains(&file.path)
        });
        versions.push(artifact);
    }
    versions
}

/// Leaves only the keys under which `record` has its files. An interrupted update leaves other bytes under a path that differs only in its
/// query.
fn retain_recorded(files: &mut BTreeMap<(String, String), FoundKeys<'_>>, record: &ArtifactRecord) {
    let paths: HashSet<_> = record
        .files
        .iter()
        .map(|file| spelling::path(&record.path_of(file)).into_owned())
        .collect();
    for keys in files.values_mut() {
        keys.retain(|(key, _)| paths.contains(&*spelling::path(key.target())));
    }
    files.retain(|_, keys| !keys.is_empty());
}

/// Returns the answers for the repository's page among `responses`, the latest first.
fn page_heads<'a>(
    repository: &StoredRepository,
    responses: impl Iterator<Item = (&'a StoredKey, &'a ProbeResult)>,
) -> Arc<[PageHead]> {
    let Some((kind, rules)) = repository
        .preset
        .family()
        .package()
        .zip(repository.preset.record_kind().map(RecordKind::rules))
    else {
        return Arc::default();
    };
    let usual_page = kind.page_of(&repository.name).map_or_default(|page| page.path);
    let usual_page = format!("{}{usual_page}", kind.index_folder().unwrap_or_default());
    let plain = |path: &str| path.to_ascii_lowercase().replace("%2f", "/").replace("%40", "@");
    let mut pages = Vec::new();
    for (key, result) in responses.filter(|(key, _)| key.form() == KeyForm::Whole) {
        let path = repository.path_of(key);
        // Any client can store a 404 for an index that never had the project.
        let is_main = plain(&path) == plain(&usual_page);
        // With one index, any other page has one version only.
        let is_page = is_main
            || kind.index_folder().is_some() && rules.page(&repository.name, &path).is_some();
        if is_page && (result.is_found || is_main && result.gone_ms.is_some()) {
            pages.push(PageHead {
                key: key.key.clone(),
                path,
                stored_ms: result.stored_ms().max(result.gone_ms.unwrap_or_default()),
                etag: result.head.as_ref().and_then(|head| head.etag.clone()),
                is_gone: result.gone_ms > Some(result.stored_ms()),
            });
        }
    }
    pages.sort_by_key(|page| Reverse(page.stored_ms));
    pages.truncate(MAX_PAGES);
    pages.into()
}

/// Returns `pages` if one has come after the file that was stored at `stored_ms`. An earlier page may predate the file.
fn if_later(pages: &Arc<[PageHead]>, stored_ms: u64) -> Option<Arc<[PageHead]>> {
    pages.first().is_some_and(|page| page.stored_ms > stored_ms).then(|| pages.clone())
}

fn file_from_keys<'a>(
    repository: &StoredRepository,
    name: String,
    keys: FoundKeys<'a>,
) -> Option<UnmeasuredFile<'a>> {
    let (plain_responses, other_keys): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|(key, _)| key.form() == KeyForm::Whole);
    let name_entries = || other_keys.iter().filter(|(key, _)| key.form() == KeyForm::Name);
    let plain_response = plain_responses.into_iter().max_by_key(|(_, result)| result.stored_bytes);
    let (key, result) = plain_response
        .as_ref()
        .or(name_entries().max_by_key(|(_, result)| result.stored_ms()))
        .or(other_keys.first())?;
    let key: &'a StoredKey = key;
    let content = FileContent::from_probe(result);
    let has_name_entry = name_entries().next().is_some();
    let has_body = other_keys.iter().any(|(key, _)| key.form() == KeyForm::Body);
    let candidate_keys = other_keys
        .iter()
        .map(|(key, _)| *key)
        .filter(|key| key.form() == KeyForm::Body || !has_body)
        .collect();
    Some(UnmeasuredFile {
        name,
        path: repository.path_of(key),
        content,
        root: key.root(),
        has_name_entry,
        candidate_keys,
        plain_response,
    })
}
