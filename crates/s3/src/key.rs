//! Keys of the form `[datasets/]ORG/MODEL[@REVISION]/FILE`, and their prefixes.
//!
//! A revision ends at the next slash, except that `refs/KIND/NAME`, such as `refs/pr/1`, has three segments. Any other slash in a revision
//! is written as `%2F` in the key. As a result, one model's folder is never a prefix of another's.
use percent_encoding::utf8_percent_encode;

use crate::query::{PATH_ENCODE_SET, SEGMENT_ENCODE_SET, decode};

/// The key prefixes of Hugging Face repositories that are not models.
const REPOSITORY_KINDS: [&str; 3] = ["datasets/", "spaces/", "kernels/"];

/// The key prefix for one model revision: `[datasets/]ORG/MODEL[@REVISION]/`. Folders sort in S3 key order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ModelFolder {
    key_prefix: String,
    repository: String,
    revision: String,
}

/// A parsed S3 object key: a model's folder, and the path of a file in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectKey {
    folder: ModelFolder,
    file: String,
}

/// Which models an S3 listing prefix can match.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrefixScope {
    /// The prefix lies inside this model's folder, whether the model is stored or not.
    Inside(ModelFolder),
    /// The prefix stops short of a complete model folder, so it must be matched against the stored models. An example is `org/mo`. The
    /// field holds the prefix plus a slash (`org/mo/`), if that is a valid model folder.
    Above(Option<ModelFolder>),
}

impl ModelFolder {
    /// Creates the folder `REPOSITORY[@REVISION]/`. Returns `None` if the names cannot be expressed as an S3 key.
    pub fn new(repository: &str, revision: Option<&str>) -> Option<Self> {
        let key_prefix = match revision {
            Some(name) => {
                format!("{repository}@{}/", utf8_percent_encode(name, SEGMENT_ENCODE_SET))
            }
            None => format!("{repository}/"),
        };
        let (folder, _) = Self::split(&key_prefix)?;
        (folder.repository == repository).then_some(folder)
    }

    /// Returns the folder as the client spelled it, including the trailing slash.
    pub fn as_str(&self) -> &str {
        &self.key_prefix
    }

    /// Returns the repository name, `[datasets/]ORG/MODEL`. It needs no percent-encoding in a URL.
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// The decoded branch, tag or commit. It is `main` if the key names none.
    pub fn revision(&self) -> &str {
        &self.revision
    }

    /// Returns the revision, percent-encoded as a single URL path segment.
    pub fn encoded_revision(&self) -> String {
        utf8_percent_encode(&self.revision, SEGMENT_ENCODE_SET).collect()
    }

    /// Returns the percent-encoded hub path `REPOSITORY/resolve/REVISION/FILE`, relative to the mirror. An empty `file` gives the folder's
    /// path.
    pub fn hub_path(&self, file: &str) -> String {
        let file = utf8_percent_encode(file, PATH_ENCODE_SET);
        format!("{}/resolve/{}/{file}", self.repository, self.encoded_revision())
    }

    /// Splits `text` into its leading model folder and the remainder.
    fn split(text: &str) -> Option<(Self, &str)> {
        let without_kind =
            REPOSITORY_KINDS.iter().find_map(|kind| text.strip_prefix(kind)).unwrap_or(text);
        let (owner, rest) = without_kind.split_once('/')?;
        let (name, rest) = rest.split_at(rest.find(['@', '/'])?);
        // Reject the owner `api` and names that end in `.git`, because those paths would reach the hub's API or Git endpoints instead of a
        // file.
        let is_reserved = owner.eq_ignore_ascii_case("api") || name.strip_suffix(".git").is_some();
        if is_reserved || !is_valid_name(owner) || !is_valid_name(name) {
            return None;
        }
        let repository = text.strip_suffix(rest)?.to_owned();
        let (revision, rest) = match rest.strip_prefix('@') {
            Some(rest) => split_revision(rest)?,
            None => ("main".to_owned(), rest.strip_prefix('/')?),
        };
        Some((Self { key_prefix: text.strip_suffix(rest)?.to_owned(), repository, revision }, rest))
    }
}

impl ObjectKey {
    /// Parses a percent-decoded S3 key. Returns `None` if it is not a valid key for a model file.
    pub fn parse(key: &str) -> Option<Self> {
        let (folder, file) = ModelFolder::split(key)?;
        is_safe_path(file).then(|| Self { folder, file: file.to_owned() })
    }

    /// The model and its revision.
    pub fn folder(&self) -> &ModelFolder {
        &self.folder
    }

    /// The decoded path of the file in its model.
    pub fn file(&self) -> &str {
        &self.file
    }

    /// Returns the file's percent-encoded hub path at `revision`, relative to the mirror.
    pub fn hub_path(&self, revision: &str) -> String {
        let revision = utf8_percent_encode(revision, SEGMENT_ENCODE_SET);
        let file = utf8_percent_encode(&self.file, PATH_ENCODE_SET);
        format!("{}/resolve/{revision}/{file}", self.folder.repository)
    }
}

impl PrefixScope {
    /// Determines which models the percent-decoded listing `prefix` can match.
    pub fn of(prefix: &str) -> Self {
        match ModelFolder::split(prefix) {
            Some((folder, _)) => Self::Inside(folder),
            None => {
                Self::Above(ModelFolder::split(&format!("{prefix}/")).map(|(folder, _)| folder))
            }
        }
    }
}

/// Whether `path` is a safe relative path, without NUL bytes or empty, `.` or `..` segments. Backslashes also count as separators, because
/// some servers and clients treat them that way.
pub(crate) fn is_safe_path(path: &str) -> bool {
    !path.contains('\0') && path.split(['/', '\\']).all(|part| !matches!(part, "" | "." | ".."))
}

fn is_valid_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !text.is_empty() && !text.starts_with(['.', '-']) && text.bytes().all(is_allowed)
}

fn split_revision(text: &str) -> Option<(String, &str)> {
    let inner_slashes = if text.starts_with("refs/") { 2 } else { 0 };
    let (end, _) = text.match_indices('/').nth(inner_slashes)?;
    let revision = decode(&text[..end]).ok().filter(|revision| is_safe_path(revision))?;
    Some((revision, &text[end + 1..]))
}
