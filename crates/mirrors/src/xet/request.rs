//! [`XetRequest`]: the requests of a download by Xet, and the search for a hash in a list of files.
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use crate::hub::HubRepository;
use crate::hub_path::{bound, in_api, is_name, revision_of_file};
use crate::preset::is_hex;

/// The path below the mirror's at which the node stands in for Xet's servers.
pub const XET_FOLDER: &str = "-/xet";
/// Begins the query that asks for the token of one file. Its value is the commit.
pub(super) const TOKEN_QUERY: &str = "xet-read-token=";
/// What the hub's client escapes in the path of a file.
const IN_PATH: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'/').remove(b'.').remove(b'-').remove(b'_').remove(b'~');

/// A `GET` that the node answers itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum XetRequest<'a> {
    /// Asks for the token of the file with this target below the mirror's.
    FileToken(String),
    /// Asks for the token of all files of a revision, by a client that has a hash from their list.
    RevisionToken(XetRevision),
    /// Asks for the terms of the file with this hash. `None`: in a later version of the protocol, which a client gives up after a 404.
    Reconstruction(Option<&'a str>),
    /// Asks for the term with this number, and the token in its URL.
    Term(u64, &'a str),
}

impl<'a> XetRequest<'a> {
    /// Reads a path below the mirror's, and its query.
    pub fn of(path: &'a str, query: Option<&'a str>) -> Option<Self> {
        if let Some(rest) = path.strip_prefix(XET_FOLDER) {
            return match rest.rsplit_once('/')? {
                // Clients before hf_xet 1.3 name no version.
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
            let commit = Some(commit).filter(|commit| is_hex(commit, 40));
            return revision_of_file(path).map(|_| Self::FileToken(bound(path, commit)));
        }
        XetRevision::of(path).map(Self::RevisionToken)
    }

    /// The target below the mirror's for [`Self::Term`].
    pub fn term_target(term: u64, token: &str) -> String {
        format!("{XET_FOLDER}/terms/{term}?token={token}")
    }
}

/// A revision whose files share one token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct XetRevision {
    /// The repository that has the revision.
    pub repository: HubRepository,
    /// A commit, a branch or a tag, percent-encoded.
    pub name: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedFile {
    path: String,
    #[serde(alias = "unusedHash")]
    xet_hash: Option<String>,
    lfs: Option<LargeFile>,
}

#[derive(Deserialize)]
struct LargeFile {
    oid: String,
}

impl XetRevision {
    /// Reads the path at which the hub hands out tokens for reading.
    pub fn of(path: &str) -> Option<Self> {
        let (may_lack_owner, rest) = in_api(path)?;
        let [repository @ .., "xet-read-token", name] = &rest[..] else { return None };
        let is_repository = match repository {
            [_, name] => is_name(name),
            _ => may_lack_owner && repository.len() == 1,
        };
        let repository = HubRepository::new(path.split('/').nth(1)?, repository.join("/"))?;
        (is_repository && !name.is_empty()).then(|| Self { repository, name: (*name).to_owned() })
    }

    /// The path and the SHA-256 of the large file with this hash on a page of its list, or of the first one.
    pub fn find(&self, page: &[u8], hash: Option<&str>) -> Option<(String, String)> {
        serde_json::from_slice::<Vec<ListedFile>>(page).ok()?.into_iter().find_map(|file| {
            let oid = file.lfs?.oid;
            let is_wanted = hash.is_none_or(|hash| {
                file.xet_hash.iter().chain([&oid]).any(|known| known.eq_ignore_ascii_case(hash))
            });
            let path = utf8_percent_encode(&file.path, IN_PATH);
            is_wanted
                .then(|| (format!("{}{}/{path}", self.repository.files_path(), self.name), oid))
        })
    }
}
