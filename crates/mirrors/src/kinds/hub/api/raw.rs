//! The hub's `raw/` endpoint, which serves files as Git stores them: the content of a small file, or the LFS pointer of a large file.
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG};
use http::{HeaderMap, Response};

use super::request::HubRequest;
use super::tag::stated_digest;
use crate::digest::{Algorithm, Digest};
use crate::kinds::hub::paths::{COMMIT_HEADER, is_repository, revision_of_file, split_kind};
use crate::preset::header;

/// Converts `[datasets/][OWNER/]NAME/raw/REVISION/FILE` to the corresponding `resolve/` path.
pub fn raw_to_resolve_path(path: &str) -> Option<String> {
    if !path.contains("/raw/") || revision_of_file(path).is_some() {
        return None;
    }
    let (kind, rest, false) = split_kind(path)? else { return None };
    let mut segments: Vec<_> = rest.split('/').collect();
    let action_index = match segments[..] {
        [_, _, "raw", _, _, ..] => 2,
        [_, "raw", _, _, ..] => 1,
        _ => return None,
    };
    // Reject alternative spellings of a repository name, such as `NAME.git`. Access rights are checked against the returned path, so such a
    // spelling could bypass the rules for a private repository.
    let name_segments = &segments[..action_index];
    if !is_repository(&name_segments.join("/"))
        || name_segments.iter().any(|part| part.strip_suffix(".git").is_some())
    {
        return None;
    }
    segments[action_index] = "resolve";
    let resolve_path = format!("{kind}{}", segments.join("/"));
    revision_of_file(&resolve_path).is_some().then_some(resolve_path)
}

/// Builds the Git LFS pointer response for a `raw/` request from the file's response headers. Returns `None` if the file is not in LFS.
pub fn raw_pointer(headers: &HeaderMap) -> Option<Response<String>> {
    let sha256 = stated_digest(headers).filter(|digest| digest.algorithm() == Algorithm::Sha256)?;
    let size = header(headers, "x-linked-size").or_else(|| header(headers, "content-length"))?;
    let commit = HubRequest::commit_of(headers).unwrap_or_default();
    let (pointer, pointer_oid) = lfs_pointer(&sha256.hex(), size.parse().ok()?, commit);
    let mut response = Response::builder()
        .header(CONTENT_TYPE, "text/plain; charset=utf-8")
        .header(CACHE_CONTROL, "no-store")
        .header(ETAG, format!("\"{pointer_oid}\""));
    if let Some(commit) = headers.get(COMMIT_HEADER) {
        response = response.header(COMMIT_HEADER, commit);
    }
    response.body(pointer).ok()
}

/// Returns the Git LFS pointer text for a file, and the pointer's Git object ID in the repository of `commit`.
pub(super) fn lfs_pointer(sha256: &str, size: u64, commit: &str) -> (String, String) {
    let pointer =
        format!("version https://git-lfs.github.com/spec/v1\noid sha256:{sha256}\nsize {size}\n");
    let like_commit = Digest::from_git_id(commit).unwrap_or(Digest::zero(Algorithm::GitSha1));
    let pointer_oid = like_commit.compute(pointer.as_bytes()).map(|oid| oid.hex());
    (pointer, pointer_oid.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raw_counts_only_behind_the_name_of_a_repository() {
        for (path, file) in [
            ("org/m/raw/main/raw/f", Some("org/m/resolve/main/raw/f")),
            ("gpt2/raw/HEAD/f", Some("gpt2/resolve/HEAD/f")),
            ("datasets/raw/raw/raw/raw/raw", Some("datasets/raw/raw/resolve/raw/raw")),
            ("org/raw/resolve/main/f", None),
            ("org/m/blob/main/raw/a/f", None),
            ("api/models/org/m/raw/main/f", None),
            ("org/m.git/raw/main/f", None),
            ("org/m.g%69t/raw/main/f", None),
            ("org/m/raw/main/", None),
            ("org/m/raw/main", None),
        ] {
            assert_eq!(raw_to_resolve_path(path).as_deref(), file, "{path}");
        }
    }
}
