//! [`XetFile`]: the response headers that tell a client to download a file over Xet.
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, ETAG, LINK};
use http::{HeaderMap, Response};

use super::layout::XetTermLayout;
use super::request::TOKEN_QUERY;
use crate::digest::is_hex;
use crate::document::Rewrite;
use crate::kinds::hub::api::HubRequest;
use crate::kinds::hub::paths::{pin_to_commit, revision_of_file};
use crate::preset::{Client, header};

/// The length in bytes above which a file needs Xet. The Python client refuses to fetch a longer file without Xet.
pub const XET_THRESHOLD_BYTES: u64 = 50_000_000_000;
/// Renames the `xetHash` fields in a file listing, so that clients download over plain HTTP instead of the Xet protocol. The node normally
/// disables Xet in its response to a file's `HEAD` request, but a client that sees `xetHash` skips that request.
pub const HIDE_XET: Rewrite = Rewrite::Rename("xetHash", "unusedHash");
const XET_HASH_HEADER: &str = "x-xet-hash";

/// One version of a file that the node serves over the Xet protocol.
#[derive(Debug, Clone)]
pub struct XetFile {
    /// The file's mirror-relative path and query, pinned to its commit.
    pub target: String,
    /// The file's `ETag`.
    pub tag: String,
    /// How the file is split into Xet terms, the ranges that a client downloads separately.
    pub layout: XetTermLayout,
    /// The hub's Xet hash for the file, or else the hex digest from the `ETag`.
    hash: String,
}

impl XetFile {
    /// Reads a file's size, hash and commit from its response headers. Returns `None` if the strong `ETag` or the hash is missing, or the
    /// size is unknown or unsupported.
    pub fn of(path: &str, headers: &HeaderMap) -> Option<Self> {
        let layout = XetTermLayout::of(length(headers)?)?;
        let etag = header(headers, ETAG.as_str()).filter(|etag| etag.starts_with('"'))?;
        let hashes = [header(headers, XET_HASH_HEADER), Some(etag.trim_matches('"'))];
        let hash = hashes.into_iter().flatten().find(|hash| is_hex(hash, 64))?.to_owned();
        let target = pin_to_commit(path, HubRequest::commit_of(headers));
        Some(Self { target, tag: etag.to_owned(), layout, hash })
    }

    /// Whether this is the file's Xet hash or its SHA-256.
    pub fn has_hash(&self, hash: &str) -> bool {
        [&*self.hash, self.tag.trim_matches('"')]
            .iter()
            .any(|candidate| candidate.eq_ignore_ascii_case(hash))
    }
}

/// Removes the hub's Xet headers, which would make the client bypass the node. For a file larger than `xet_threshold` bytes, advertises the
/// node's Xet endpoint instead.
pub fn announce_xet(client: &Client<'_>, head: &mut Response<()>, xet_threshold: u64) {
    if revision_of_file(client.path).is_none() {
        return;
    }
    let is_large = head.status().is_success() && length(head.headers()) > Some(xet_threshold);
    let headers = head.headers_mut();
    let xet_headers =
        is_large.then(|| XetFile::of(client.path, headers)).flatten().and_then(|file| {
            let path = client.target.split('?').next()?;
            let commit = HubRequest::commit_of(headers).unwrap_or_default();
            let link = format!("<{}{path}?{TOKEN_QUERY}{commit}>; rel=\"xet-auth\"", client.node);
            Some((file.hash.try_into().ok()?, link.into_bytes().try_into().ok()?))
        });
    headers.remove(XET_HASH_HEADER);
    headers.remove(LINK);
    if let Some((hash, link)) = xet_headers {
        headers.insert(XET_HASH_HEADER, hash);
        headers.insert(LINK, link);
    }
}

fn length(headers: &HeaderMap) -> Option<u64> {
    let range_total = || header(headers, CONTENT_RANGE.as_str())?.rsplit('/').next();
    let declared_len = header(headers, "x-linked-size").or_else(range_total);
    declared_len.or_else(|| header(headers, CONTENT_LENGTH.as_str()))?.parse().ok()
}
