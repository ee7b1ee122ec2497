//! [`XetRequest`]: the requests of a download by Xet, and the search for a hash in a list of files.
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use crate::digest::is_hex;
use crate::kinds::hub::api::HubRepository;
use crate::kinds::hub::paths::{is_commit, parse_api_path, pin_to_commit, revision_of_file};
use crate::path::is_valid_name;

/// The mirror-relative path of the node's Xet endpoints.
pub const XET_FOLDER: &str = "-/xet";
/// The query prefix that requests a Xet token for one file. The commit hash follows it.
pub(super) const TOKEN_QUERY: &str = "xet-read-token=";
/// The characters that the official hub client percent-encodes in a file path.
const PATH_ENCODE_SET: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_').remove(b'~');

/// A Xet protocol `GET` request, which the node answers itself instead of forwarding it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum XetRequest<'a> {
    /// Requests a Xet token for the file with this mirror-relative path and query.
    FileToken(String),
    /// Requests a Xet token for all files of a revision. Sent by clients that got a Xet hash from the file listing.
    RevisionToken(XetRevision),
    /// Requests the list of terms (download ranges) for the file with this hash. `None` marks a request in the unsupported protocol version
    /// 2, which gets a 404 so that the client retries with version 1.
    Reconstruction(Option<&'a str>),
    /// Requests one term (download range) of a file. Holds the term's number and the token from the URL.
    Term(u64, &'a str),
}

impl<'a> XetRequest<'a> {
    /// Parses a mirror-relative path and query. Returns `None` if this is not a Xet request.
    pub fn of(path: &'a str, query: Option<&'a str>) -> Option<Self> {
        if let Some(rest) = path.strip_prefix(XET_FOLDER) {
            return match rest.rsplit_once('/')? {
                // Clients older than `hf_xet` 1.3 omit the `/v1` prefix.
                ("/v1/reconstructions" | "/reconstructions" | "/reconstruction", hash)
                    if is_hex(hash, 64) =>
                {
                    Some(Self::Reconstruction(Some(hash)))
                }
                ("/v2/reconstructions", hash) if is_hex(hash, 64) => {
                    Some(Self::Reconstruction(None))
                }
                ("/terms", term) => {
                    let token = query.and_then(|query| query.strip_prefix("token="));
                    Some(Self::Term(term.parse().ok()?, token.unwrap_or_default()))
                }
                _ => None,
            };
        }
        if let Some(commit) = query.and_then(|query| query.strip_prefix(TOKEN_QUERY)) {
            let commit = Some(commit).filter(|commit| is_commit(commit));
            return revision_of_file(path).map(|_| Self::FileToken(pin_to_commit(path, commit)));
        }
        XetRevision::of(path).map(Self::RevisionToken)
    }

    /// Builds the mirror-relative path and query for a [`Self::Term`] request.
    pub fn term_target(term: u64, token: &str) -> String {
        format!("{XET_FOLDER}/terms/{term}?token={token}")
    }
}

/// A repository revision for which a client requests a Xet token. The token covers all files of the revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct XetRevision {
    /// The repository that has the revision.
    pub repository: HubRepository,
    /// A commit, a branch or a tag, percent-encoded.
    pub name: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct XetListEntry {
    path: String,
    #[serde(alias = "unusedHash")]
    xet_hash: Option<String>,
    lfs: Option<LfsReference>,
}

#[derive(Deserialize)]
struct LfsReference {
    oid: String,
}

impl XetRevision {
    /// Parses the hub's token endpoint path, `api/KIND/REPOSITORY/xet-read-token/REVISION`.
    pub fn of(path: &str) -> Option<Self> {
        let (may_lack_owner, rest) = parse_api_path(path)?;
        let [repository @ .., "xet-read-token", name] = &rest[..] else { return None };
        let is_repository = match repository {
            [_, name] => is_valid_name(name),
            _ => may_lack_owner && repository.len() == 1,
        };
        let repository = HubRepository::new(path.split('/').nth(1)?, repository.join("/"))?;
        (is_repository && !name.is_empty()).then(|| Self { repository, name: (*name).to_owned() })
    }

    /// Finds the large file with `hash` on a listing `page`, or the first large file if `hash` is `None`. Returns the file's download
    /// path, and its SHA-256 or else its Xet hash.
    pub fn find(&self, page: &[u8], hash: Option<&str>) -> Option<(String, String)> {
        serde_json::from_slice::<Vec<XetListEntry>>(page).ok()?.into_iter().find_map(|file| {
            let oid = file
                .lfs
                .map(|lfs| lfs.oid)
                .or_else(|| file.xet_hash.clone().filter(|hash| is_hex(hash, 64)))?;
            let is_match = hash.is_none_or(|hash| {
                file.xet_hash
                    .iter()
                    .chain([&oid])
                    .any(|candidate| candidate.eq_ignore_ascii_case(hash))
            });
            let path = utf8_percent_encode(&file.path, PATH_ENCODE_SET);
            is_match.then(|| (format!("{}{}/{path}", self.repository.files_path(), self.name), oid))
        })
    }
}
