//! Reproduces the requests with which `hf download` fetches a Hugging Face repository.
use http::Method;
use serde::Deserialize;
use straightway_mirrors::record::encoded_path;
use straightway_mirrors::{Algorithm, ArtifactName, Digest, HubRepository, HubRequest, is_commit};

use super::kept_files;
use super::needs::is_configuration;
use crate::client::error::WarmError;
use crate::client::listing::{TargetLister, WantedResponse};
use crate::client::requests::{ClientRequest, next_link};
use crate::client::selection::FileSelection;

/// Maximum number of files and folders per repository.
const MAX_ENTRIES: usize = 2_000_000;
/// A list may have this number of pages, and one more for every [`MIN_ENTRIES_PER_PAGE`] entries. That ends a series of empty pages.
const SPARE_PAGES: usize = 1000;
const MIN_ENTRIES_PER_PAGE: usize = 10;

#[derive(Deserialize)]
struct Info {
    sha: String,
}

#[derive(Deserialize)]
struct Entry {
    #[serde(rename = "type")]
    kind: String,
    path: String,
    size: Option<u64>,
    lfs: Option<LargeFile>,
    #[serde(rename = "xetHash", alias = "unusedHash")]
    xet_hash: Option<String>,
}

#[derive(Deserialize)]
struct LargeFile {
    oid: Option<String>,
}

/// Adds the selected files of a Hugging Face model, dataset or space to `lister`. Returns the resolved commit hash.
pub(crate) async fn list(
    lister: &mut TargetLister<'_>,
    name: &ArtifactName,
    selection: &FileSelection,
) -> Result<String, WarmError> {
    let repository = HubRepository::from_name(&name.repository);
    let mirror_path = lister.mirror_path;
    let revision = name.version.as_deref().unwrap_or(HubRequest::MAIN);
    let revision = encoded_path(revision).replace('/', "%2F");
    let commit =
        resolve_commit(lister, &format!("{mirror_path}{}", repository.api_path()), &revision)
            .await?;
    let entries =
        fetch_entries(lister, format!("{mirror_path}{}", repository.list_path(&commit))).await?;
    let files_path = repository.files_path();
    let mut chosen =
        selection
            .choose(&name.to_string(), entries.iter().collect(), |entry: &&Entry| &entry.path)?;
    let offered = entries.iter().map(|entry| entry.path.as_str()).collect();
    let carried = kept_files::carry_over(lister, &commit, &offered, selection);
    chosen.extend(entries.iter().filter(|entry| carried.contains(&entry.path)));
    for entry in chosen {
        let request_for = |revision: &str| {
            lister.build_get(format!(
                "{mirror_path}{files_path}{revision}/{}",
                encoded_path(&entry.path)
            ))
        };
        // A large file is stored once, so a `HEAD` request suffices to cache its second path (by branch or tag).
        let is_large = entry.lfs.is_some() || entry.xet_hash.is_some();
        let method = if is_large { Method::HEAD } else { Method::GET };
        let (algorithm, hex) = match &entry.lfs {
            Some(lfs) => (Algorithm::Sha256, &lfs.oid),
            None => (Algorithm::Xet, &entry.xet_hash),
        };
        let digest = hex.as_ref().and_then(|hex| Digest::from_hex(algorithm, hex));
        let file = WantedResponse {
            alias: (commit != revision).then(|| ClientRequest { method, ..request_for(&revision) }),
            digest: digest.map(|digest| digest.to_string()),
            config_file_name: is_configuration(name, &entry.path).then(|| entry.path.clone()),
            ..WantedResponse::file(request_for(&commit), entry.size)
        };
        lister.wanted_responses.push(file);
    }
    Ok(commit)
}

/// Resolves `revision` to a commit hash. Also fetches the repository metadata under the other URLs that clients use, so that these are
/// cached too.
async fn resolve_commit(
    lister: &mut TargetLister<'_>,
    api_path: &str,
    revision: &str,
) -> Result<String, WarmError> {
    let info =
        lister.fetch_document(lister.build_get(format!("{api_path}/revision/{revision}"))).await?;
    let commit = info.json::<Info>()?.sha;
    if !is_commit(&commit) {
        return Err(WarmError::unusable(&info.path, "names no commit"));
    }
    let commit_path = (commit != revision).then(|| format!("{api_path}/revision/{commit}"));
    let default_path = (revision == HubRequest::MAIN).then(|| api_path.to_owned());
    for path in commit_path.into_iter().chain(default_path) {
        match lister.fetch_document(lister.build_get(path)).await {
            Err(error) if !error.is_absent() => return Err(error),
            _ => {}
        }
    }
    Ok(commit)
}

/// Fetches a repository's paginated file listing, starting at `page_path`, and returns all its files.
async fn fetch_entries(
    lister: &mut TargetLister<'_>,
    mut page_path: String,
) -> Result<Vec<Entry>, WarmError> {
    let mut files = Vec::new();
    let mut entry_count = 0;
    for page_count in 1.. {
        let listing = lister.fetch_document(lister.build_get(page_path.clone())).await?;
        let entries = listing.json::<Vec<Entry>>()?;
        entry_count += entries.len();
        files.extend(entries.into_iter().filter(|entry| entry.kind == "file"));
        let Some(link) = next_link(&listing.headers) else { return Ok(files) };
        if entry_count > MAX_ENTRIES
            || page_count >= SPARE_PAGES + entry_count / MIN_ENTRIES_PER_PAGE
        {
            break;
        }
        // The next page is requested with the user's credentials, so the link must stay within this mirror's API.
        let next_path = lister.requests.resolve_link(&page_path, link);
        page_path = next_path
            .filter(|next_path| next_path.starts_with(&format!("{}api/", lister.mirror_path)))
            .ok_or_else(|| {
                WarmError::unusable(&page_path, "has its next page outside the mirror")
            })?;
    }
    Err(WarmError::unusable(&page_path, "lists too many files; warm those that you need by path"))
}
