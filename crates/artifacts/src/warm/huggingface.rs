//! Reproduces the requests with which `hf download` fetches a Hugging Face repository.
use http::Method;
use serde::Deserialize;
use straightway_mirrors::record::encoded_path;
use straightway_mirrors::{Algorithm, ArtifactName, Digest, HubRepository, HubRequest};

use super::error::WarmError;
use super::listing::{TargetLister, WantedResponse};
use super::requests::{ClientRequest, next_link};
use super::selection::FileSelection;
use crate::needs::is_configuration;

/// Maximum number of pages per list of files. The hub puts 1,000 entries on each.
const MAX_PAGES: usize = 1000;
/// Maximum number of files per repository.
const MAX_FILES: usize = 1_000_000;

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
}

#[derive(Deserialize)]
struct LargeFile {
    oid: Option<String>,
}

/// Adds the selected files of a Hugging Face model, dataset or space to `lister`. Returns the resolved commit hash.
pub(super) async fn list(
    lister: &mut TargetLister<'_>,
    name: &ArtifactName,
    selection: &FileSelection,
) -> Result<String, WarmError> {
    let repository = HubRepository::named(&name.repository);
    let mirror = lister.mirror;
    let revision = name.version.as_deref().unwrap_or(HubRequest::MAIN);
    let revision = encoded_path(revision).replace('/', "%2F");
    let commit =
        resolve_commit(lister, &format!("{mirror}{}", repository.api_path()), &revision).await?;
    let entries =
        fetch_entries(lister, format!("{mirror}{}", repository.list_path(&commit))).await?;
    let files = repository.files_path();
    for entry in selection.choose(&name.to_string(), entries, |entry| &entry.path)? {
        let at = |revision: &str| {
            lister.build_get(format!("{mirror}{files}{revision}/{}", encoded_path(&entry.path)))
        };
        // An LFS file is stored once under its SHA-256, so a `HEAD` request suffices to cache its second path (by branch or tag).
        let method = if entry.lfs.is_some() { Method::HEAD } else { Method::GET };
        let digest = entry.lfs.as_ref().and_then(|large| large.oid.as_ref());
        let digest = digest.and_then(|oid| Digest::from_hex(Algorithm::Sha256, oid));
        let file = WantedResponse {
            alias: (commit != revision).then(|| ClientRequest { method, ..at(&revision) }),
            digest: digest.map(|digest| digest.to_string()),
            configuration: is_configuration(name, &entry.path).then(|| entry.path.clone()),
            ..WantedResponse::file(at(&commit), entry.size)
        };
        lister.wanted.push(file);
    }
    Ok(commit)
}

/// Resolves `revision` to a commit hash. Also fetches the repository metadata under the other URLs that clients use, so that these are
/// cached too.
async fn resolve_commit(
    lister: &mut TargetLister<'_>,
    api: &str,
    revision: &str,
) -> Result<String, WarmError> {
    let info =
        lister.fetch_document(lister.build_get(format!("{api}/revision/{revision}"))).await?;
    let commit = info.json::<Info>()?.sha;
    if commit.len() != 40 || !commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(WarmError::unusable(&info.path, "names no commit"));
    }
    let by_commit = (commit != revision).then(|| format!("{api}/revision/{commit}"));
    let by_default = (revision == HubRequest::MAIN).then(|| api.to_owned());
    for path in by_commit.into_iter().chain(by_default) {
        match lister.fetch_document(lister.build_get(path)).await {
            Err(error) if !error.is_absent() => return Err(error),
            _ => {}
        }
    }
    Ok(commit)
}

/// Fetches a repository's paginated file listing, starting at the path `page`, and returns all its files.
async fn fetch_entries(
    lister: &mut TargetLister<'_>,
    mut page: String,
) -> Result<Vec<Entry>, WarmError> {
    let mut files = Vec::new();
    for _ in 0..MAX_PAGES {
        let listed = lister.fetch_document(lister.build_get(page.clone())).await?;
        files.extend(listed.json::<Vec<Entry>>()?.into_iter().filter(|entry| entry.kind == "file"));
        let Some(link) = next_link(&listed.headers) else { return Ok(files) };
        if files.len() > MAX_FILES {
            break;
        }
        // The next page is requested with the user's credentials, so the link must stay within this mirror's API.
        let next = lister.requests.resolve_link(&page, link);
        page = next
            .filter(|next| next.starts_with(&format!("{}api/", lister.mirror)))
            .ok_or_else(|| WarmError::unusable(&page, "has its next page outside the mirror"))?;
    }
    Err(WarmError::unusable(&page, "lists too many files; warm those that you need by path"))
}
