//! Decides from a hub's statements which digest the tag of a file is. The file's bytes have no say in that.
use http::HeaderMap;

use super::request::HubRequest;
use crate::digest::{Algorithm, Digest, is_hex};
use crate::preset::header;

/// Whether the hub's `headers` are those of a file that it stores outside Git.
pub fn is_linked_file(headers: &HeaderMap) -> bool {
    headers.contains_key("x-linked-size") || headers.contains_key("x-xet-hash")
}

/// The digest that the hub's `headers` state for a file. The tag of a file without a SHA-256 may look like any digest, so for a large
/// file, ask [`list_overrides`] too.
pub(crate) fn stated_digest(headers: &HeaderMap) -> Option<Digest> {
    let tag = header(headers, "x-linked-etag").or_else(|| header(headers, "etag"));
    let hex = tag.unwrap_or_default().trim_start_matches("W/").trim_matches('"');
    if let Some(hash) = header(headers, "x-xet-hash")
        && (!is_hex(hex, 64) || hex.eq_ignore_ascii_case(hash))
    {
        return Digest::from_hex(Algorithm::Xet, hash);
    }
    // All IDs of a repository have one length.
    let is_git_id = !is_linked_file(headers)
        && HubRequest::commit_of(headers).is_some_and(|commit| commit.len() == hex.len());
    let sha256 = if is_git_id { None } else { Digest::from_hex(Algorithm::Sha256, hex) };
    sha256.or_else(|| Digest::from_git_id(hex))
}

/// Whether a file has the digest `listed` from its commit's list, although its headers have `stated` another one or none. Of two
/// different digests that can both be verified, that of the headers holds.
pub fn list_overrides(listed: &Digest, stated: Option<&Digest>) -> bool {
    match stated {
        Some(stated) if stated == listed => false,
        _ if !listed.is_verifiable() => true,
        Some(stated) => !stated.is_verifiable() || stated.hex() == listed.hex(),
        None => false,
    }
}

/// Whether the node's own headers for a file with `digest` include `x-linked-size`. With it, Git's SHA-256 would pass for the plain one.
pub(crate) fn has_linked_size(digest: &Digest) -> bool {
    digest.algorithm() != Algorithm::GitSha256
}
