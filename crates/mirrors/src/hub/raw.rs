//! The hub's `raw/` endpoint, which serves files as Git stores them: the content of a small file, or the LFS pointer of a large file.
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG};
use http::{HeaderMap, Response};
use sha1::{Digest as _, Sha1};

use crate::hub_path::{COMMIT_HEADER, is_repository, revision_of_file, split_kind};
use crate::preset::{header, is_hex};

/// Converts `[datasets/][OWNER/]NAME/raw/REVISION/FILE` to the corresponding `resolve/` path.
pub fn file_of_raw(path: &str) -> Option<String> {
    if !path.contains("/raw/") || revision_of_file(path).is_some() {
        return None;
    }
    let (kind, rest, false) = split_kind(path)? else { return None };
    let mut segments: Vec<_> = rest.split('/').collect();
    let action = match segments[..] {
        [_, _, "raw", _, _, ..] => 2,
        [_, "raw", _, _, ..] => 1,
        _ => return None,
    };
    // Reject alternative spellings of a repository name, such as `NAME.git`. Access rights are checked against the returned path, so such a
    // spelling could bypass the rules for a private repository.
    let name = &segments[..action];
    if !is_repository(&name.join("/"))
        || name.iter().any(|part| part.strip_suffix(".git").is_some())
    {
        return None;
    }
    segments[action] = "resolve";
    let file = format!("{kind}{}", segments.join("/"));
    revision_of_file(&file).is_some().then_some(file)
}

/// Builds the Git LFS pointer response for a `raw/` request from the file's response headers. Returns `None` if the file is not in LFS.
pub fn raw_pointer(head: &HeaderMap) -> Option<Response<String>> {
    let tag = header(head, "x-linked-etag").or_else(|| header(head, "etag"))?;
    let sha256 = Some(tag.trim_matches('"')).filter(|digits| is_hex(digits, 64))?;
    let size = header(head, "x-linked-size").or_else(|| header(head, "content-length"))?;
    let (pointer, id) = lfs_pointer(sha256, size.parse().ok()?);
    let mut response = Response::builder()
        .header(CONTENT_TYPE, "text/plain; charset=utf-8")
        .header(CACHE_CONTROL, "no-store")
        .header(ETAG, format!("\"{id}\""));
    if let Some(commit) = head.get(COMMIT_HEADER) {
        response = response.header(COMMIT_HEADER, commit);
    }
    response.body(pointer).ok()
}

/// Returns the Git LFS pointer text for a file, and the pointer's Git object ID.
pub(super) fn lfs_pointer(sha256: &str, size: u64) -> (String, String) {
    let text =
        format!("version https://git-lfs.github.com/spec/v1\noid sha256:{sha256}\nsize {size}\n");
    let id = Sha1::digest(format!("blob {}\0{text}", text.len()));
    (text, data_encoding::HEXLOWER.encode(&id))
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
            assert_eq!(file_of_raw(path).as_deref(), file, "{path}");
        }
    }
}
