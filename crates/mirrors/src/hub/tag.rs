//! Decides from a hub's statements which digest the tag of a file is. The file's bytes have no say in that.
use http::HeaderMap;

use super::request::HubRequest;
use crate::digest::{Algorithm, Digest};
use crate::preset::header;

/// Whether the hub's `headers` are those of a file that it stores outside Git.
fn is_linked_file(headers: &HeaderMap) -> bool {
    headers.contains_key("x-linked-size") || headers.contains_key("x-xet-hash")
}

/// The digest that the hub's `headers` state for a file.
pub(crate) fn stated_digest(headers: &HeaderMap) -> Option<Digest> {
    let tag = header(headers, "x-linked-etag").or_else(|| header(headers, "etag"))?;
    let hex = tag.trim_start_matches("W/").trim_matches('"');
    // All IDs of a repository have one length.
    let is_git_id = !is_linked_file(headers)
        && HubRequest::commit_of(headers).is_some_and(|commit| commit.len() == hex.len());
    let sha256 = if is_git_id { None } else { Digest::from_hex(Algorithm::Sha256, hex) };
    sha256.or_else(|| Digest::from_git_id(hex))
}

/// Whether the node's own headers for a file with `digest` include `x-linked-size`. With it, Git's SHA-256 would pass for the plain one.
pub(crate) fn has_linked_size(digest: &Digest) -> bool {
    digest.algorithm() != Algorithm::GitSha256
}
