//! [`HubRequest`]: a parsed Hugging Face request, and the paths of the cached responses that can answer it.
use std::collections::BTreeSet;

use http::header::LINK;
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use serde::Deserialize;

use crate::kinds::hub::paths::{COMMIT_HEADER, is_commit, is_repository};
use crate::path::percent_decode;
use crate::preset::{Family, Preset, UpstreamLocation, header, no_store_response};

pub(super) const ERROR_CODE_HEADER: &str = "x-error-code";
/// The `x-error-code` value for a missing file or folder in an accessible repository.
pub(super) const ENTRY_NOT_FOUND: &str = "EntryNotFound";
const KINDS: [&str; 4] = ["models", "datasets", "spaces", "kernels"];

/// A Hugging Face repository: a model, dataset, space or kernel. Its methods return paths relative to the mirror's path.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct HubRepository {
    kind: &'static str,
    pub(super) name: String,
}

/// A Hugging Face request that can be answered from a commit's file listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HubRequest {
    /// The repository that the request is about.
    pub repository: HubRepository,
    /// A commit, a branch or a tag, percent-encoded.
    pub revision: String,
    /// What the request asks for.
    pub question: HubQuery,
}

/// What a [`HubRequest`] asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HubQuery {
    /// The file with this percent-encoded path.
    File(String),
    /// The repository's metadata.
    Info {
        /// Whether the response must include each file's size and digests (`?blobs=true`).
        with_digests: bool,
    },
    /// The list of the repository's branches.
    Refs,
    /// The entries of a folder.
    Tree {
        /// The folder's path, which is empty for the root.
        folder: String,
        /// Whether the contents of subfolders are listed too.
        is_recursive: bool,
    },
    /// The file listing's entries for these paths, as requested through `paths-info`.
    Paths(BTreeSet<String>),
}

impl HubRequest {
    /// The default branch.
    pub const MAIN: &str = "main";
    /// An alias of the default branch. Request parsing replaces it with [`Self::MAIN`].
    pub const HEAD: &str = "HEAD";

    /// Parses the path and query in `location`. Returns `None` if a file listing cannot answer the request. The caller must have checked
    /// that `preset` treats the request as cacheable or as a read-only `POST`.
    pub fn of(preset: &dyn Preset, location: &UpstreamLocation) -> Option<Self> {
        if preset.family() != Family::Hub {
            return None;
        }
        let segments: Vec<_> = location.path.split('/').collect();
        let kind_of = |segment: &str| KINDS.into_iter().find(|kind| *kind == segment);
        let (kind, rest, is_api) = match &segments[..] {
            ["api", kind, rest @ ..] => (kind_of(kind)?, rest, true),
            [first, rest @ ..] => match kind_of(first).filter(|kind| *kind != KINDS[0]) {
                Some(kind) => (kind, rest, false),
                None => (KINDS[0], &segments[..], false),
            },
            [] => return None,
        };
        // Try `OWNER/NAME` (two segments) before `NAME` alone, because only old repositories have no owner.
        [2, 1].into_iter().find_map(|name_len| {
            let (name, rest) = rest.split_at_checked(name_len)?;
            let (revision, question) = match rest {
                [] if name_len == 2 && name.ends_with(&["refs"]) => return None,
                _ if is_api => {
                    parse_api_request(rest, location.query.as_deref().unwrap_or_default())?
                }
                ["resolve", revision, file @ ..] if !file.is_empty() => {
                    (*revision, HubQuery::File(file.join("/")))
                }
                _ => return None,
            };
            let revision = if revision == Self::HEAD { Self::MAIN } else { revision };
            let repository = HubRepository { kind, name: name.join("/") };
            Some(Self { repository, revision: revision.to_owned(), question })
        })
    }

    /// Converts a repository's `/auth-check` path into a request for that repository's metadata. Returns `None` for other paths.
    pub fn from_auth_check(preset: &dyn Preset, path: &str) -> Option<Self> {
        let path = path.strip_suffix("/auth-check")?;
        let request = Self::of(preset, &UpstreamLocation::from_path(path, None))?;
        (request.repository.api_path() == path).then_some(request)
    }

    /// The response to `auth-check` for a client that may read the files.
    pub fn access_granted() -> Response<String> {
        no_store_response("text/plain; charset=utf-8", "OK".to_owned())
    }

    /// Reinterprets a metadata request for `A/B`. That normally means the owner `A` and the repository `B`. Old repositories have no owner,
    /// so `A` may itself be the repository. Returns the request for the repository `A`, and the leftover segment `B`.
    pub fn without_owner(&self) -> Option<(Self, &str)> {
        let HubQuery::Info { .. } = self.question else { return None };
        let (name, leftover_segment) = self.repository.name.split_once('/')?;
        let repository = HubRepository { kind: self.repository.kind, name: name.to_owned() };
        Some((Self { repository, ..self.clone() }, leftover_segment))
    }

    /// Adds the paths from `body` to a `paths-info` request. The body is JSON or form-encoded. Returns `None` if it is malformed, or if
    /// this is another kind of request.
    pub fn with_body(self, body: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Sent<T> {
            paths: T,
        }
        let HubQuery::Paths(_) = self.question else { return None };
        let paths = if body.trim_ascii_start().starts_with(b"{") {
            let single_path = |_| serde_json::from_slice(body).map(|Sent { paths }| [paths].into());
            serde_json::from_slice(body).map(|Sent { paths }| paths).or_else(single_path).ok()?
        } else {
            let values = parameters(str::from_utf8(body).ok()?, "paths");
            values.map(|path| percent_decode(&path.replace('+', " ")).into_owned()).collect()
        };
        Some(Self { question: HubQuery::Paths(paths), ..self })
    }

    /// Returns the requested revision if it is a full commit hash, and `None` for a branch or tag.
    pub fn commit(&self) -> Option<&str> {
        Some(&*self.revision).filter(|revision| is_commit(revision))
    }

    /// Reads the commit hash from a file's `x-repo-commit` response header.
    pub fn commit_of(headers: &HeaderMap) -> Option<&str> {
        header(headers, COMMIT_HEADER).filter(|commit| is_commit(commit))
    }

    /// Sets the `x-repo-commit` response header to `commit`.
    pub fn set_commit(headers: &mut HeaderMap, commit: &str) {
        if let Ok(commit) = HeaderValue::from_str(commit) {
            headers.insert(COMMIT_HEADER, commit);
        }
    }

    /// Whether the client with this `User-Agent` begins each download with a `HEAD`, as all that use `huggingface_hub` do.
    pub fn downloads_after_head(user_agent: &[u8]) -> bool {
        memchr::memmem::find(user_agent, b"hf_hub/").is_some()
    }

    /// Whether the response is a 404 for a missing file or folder in an accessible repository. Other 404s may hide a private repository.
    pub fn is_absent(status: StatusCode, headers: &HeaderMap) -> bool {
        status == StatusCode::NOT_FOUND
            && header(headers, ERROR_CODE_HEADER) == Some(ENTRY_NOT_FOUND)
    }

    /// Whether the hub's response means that the client may no longer list the repository's files. `has_credentials` is true if the request
    /// had credentials. A `GatedRepo` error for an anonymous request does not count, because the listing of a gated repository is public.
    pub fn is_withdrawn(status: StatusCode, headers: &HeaderMap, has_credentials: bool) -> bool {
        match (status, header(headers, ERROR_CODE_HEADER)) {
            (StatusCode::NOT_FOUND, code) => code == Some("RepoNotFound"),
            (StatusCode::UNAUTHORIZED, code) => has_credentials || code != Some("GatedRepo"),
            (status, _) => has_credentials && status == StatusCode::FORBIDDEN,
        }
    }
}

/// Parses the API path segments after the repository name into the revision and the kind of request.
fn parse_api_request<'a>(segments: &[&'a str], query: &str) -> Option<(&'a str, HubQuery)> {
    let is_set = |name| {
        parameters(query, name).any(|value| value == "1" || value.eq_ignore_ascii_case("true"))
    };
    let info = HubQuery::Info { with_digests: is_set("blobs") };
    Some(match segments {
        [] => (HubRequest::MAIN, info),
        ["revision", revision] => (*revision, info),
        ["refs"] => (HubRequest::MAIN, HubQuery::Refs),
        ["paths-info", revision] => (*revision, HubQuery::Paths(BTreeSet::new())),
        // Leave requests with a pagination `cursor` to the hub, because only the hub can interpret the cursor.
        ["tree", rest @ ..] if parameters(query, "cursor").next().is_none() => {
            let (revision, folder) = rest.split_first().unwrap_or((&HubRequest::MAIN, &[]));
            let folder = percent_decode(&folder.join("/")).trim_matches('/').to_owned();
            (*revision, HubQuery::Tree { folder, is_recursive: is_set("recursive") })
        }
        _ => return None,
    })
}

fn parameters<'a>(query: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    query.split('&').filter_map(move |parameter| parameter.strip_prefix(name)?.strip_prefix('='))
}

impl HubRepository {
    /// Creates a repository. Returns `None` unless `kind` is `models`, `datasets`, `spaces` or `kernels`.
    pub(crate) fn new(kind: &str, name: String) -> Option<Self> {
        KINDS.into_iter().find(|known| *known == kind).map(|kind| Self { kind, name })
    }

    /// Parses a repository name of the form `[KIND/][OWNER/]NAME`. Without a kind such as `datasets`, the repository is a model.
    pub fn from_name(name: &str) -> Self {
        let mut prefixed_kinds = KINDS[1..].iter();
        let kind_and_name = prefixed_kinds
            .find_map(|kind| Some((*kind, name.strip_prefix(kind)?.strip_prefix('/')?)));
        let (kind, name) = kind_and_name.unwrap_or((KINDS[0], name));
        Self { kind, name: name.to_owned() }
    }

    /// Returns `[datasets/][OWNER/]NAME`, the format that [`Self::from_name`] parses.
    pub fn full_name(&self) -> String {
        if self.kind == KINDS[0] {
            self.name.clone()
        } else {
            format!("{}/{}", self.kind, self.name)
        }
    }

    /// Converts the `id` field of the repository metadata into a lowercase full name. Returns `None` if the name is invalid.
    pub fn name_for(&self, id: &str) -> Option<String> {
        Some(Self { kind: self.kind, name: id.to_ascii_lowercase() }.full_name())
            .filter(|name| is_repository(name))
    }

    /// The repository's API path prefix: `api/KIND/NAME`.
    pub fn api_path(&self) -> String {
        format!("api/{}/{}", self.kind, self.name)
    }

    /// The path prefix for file downloads: `[KIND/]NAME/resolve/`.
    pub fn files_path(&self) -> String {
        let kind = if self.kind == KINDS[0] { String::new() } else { format!("{}/", self.kind) };
        format!("{kind}{}/resolve/", self.name)
    }

    /// The path and query of the first page of a revision's file listing, exactly as the official client requests it.
    pub fn list_path(&self, revision: &str) -> String {
        format!("{}/tree/{revision}?recursive=true&expand=false", self.api_path())
    }

    /// Returns the path of the next listing page, from the `Link` header in `headers`. Only the link's query is used, so credentials are
    /// never sent to another path.
    pub fn next_page(&self, revision: &str, headers: &HeaderMap) -> Option<String> {
        let lines =
            headers.get_all(LINK).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
        let links = lines.collect::<Vec<_>>().join(",");
        let is_next = |part: &str| matches!(part.trim(), "rel=\"next\"" | "rel=next");
        let mut links = links.split('<').filter_map(|link| link.split_once('>'));
        let (target, _) = links.find(|(_, rest)| rest.split([';', ',']).any(is_next))?;
        let query = target.split_once('?').map_or("", |(_, query)| query);
        Some(format!("{}/tree/{revision}?{query}", self.api_path()))
    }

    /// Returns the API paths whose responses may tell which commit the branch or tag `revision` points to. The first path returns the
    /// metadata of that revision.
    pub fn pointer_paths(&self, revision: &str) -> Vec<String> {
        let api_path = self.api_path();
        let mut paths = vec![format!("{api_path}/revision/{revision}"), format!("{api_path}/refs")];
        if revision == HubRequest::MAIN {
            paths.extend([api_path.clone(), format!("{api_path}/revision/{}", HubRequest::HEAD)]);
        }
        paths
    }

    /// Finds the commit for `revision` in a response from one of [`Self::pointer_paths`]. The flag is true if `document` is repository
    /// metadata rather than a list of refs.
    pub fn commit_in(document: &[u8], revision: &str) -> Option<(String, bool)> {
        #[derive(Deserialize)]
        struct RevisionCommit {
            sha: String,
        }
        #[derive(Deserialize, Default)]
        #[serde(default)]
        struct Refs {
            branches: Vec<Pointer>,
            tags: Vec<Pointer>,
            converts: Vec<Pointer>,
        }
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Pointer {
            name: String,
            #[serde(rename = "ref")]
            full_name: Option<String>,
            target_commit: String,
        }
        // Try to parse repository metadata first. It also has a `tags` field, but that field lists keywords, not Git tags.
        if let Ok(RevisionCommit { sha }) = serde_json::from_slice(document) {
            return is_commit(&sha).then_some((sha, true));
        }
        let Refs { branches, tags, converts } = serde_json::from_slice(document).ok()?;
        let revision = percent_decode(revision);
        let matches_revision = |git_ref: &Pointer| {
            git_ref.name == revision || git_ref.full_name.as_deref() == Some(&revision)
        };
        let commit =
            [branches, tags, converts].into_iter().flatten().find(matches_revision)?.target_commit;
        is_commit(&commit).then_some((commit, false))
    }
}
