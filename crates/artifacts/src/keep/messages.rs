//! The requests and answers of `/api/keeps`, which are also those of [`Keeps`](super::Keeps) inside the node.
use serde::{Deserialize, Serialize};

pub use crate::cluster::{KeepLoss, ReplicaShortage};
use crate::error::KeepError;

/// Maximum length of a keep's name in bytes.
const MAX_NAME_BYTES: usize = 2000;
/// Maximum length of a path in bytes.
const MAX_PATH_BYTES: usize = 8192;
/// Maximum length of a `Host` value (RFC 1035 §2.3.4), including the port.
const MAX_HOST_BYTES: usize = 260;

/// The body of `POST /api/keeps`. The keeps are created atomically, and the response is a [`KeepList`].
///
/// Fetch the files under a [lease](LeaseRequest), and then send this request. Alternatively, send it once before fetching and again
/// afterwards. The second time, the node fills in omitted digests and lengths, and from then on refetches any file that gets lost.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeepRequest {
    /// The `Host` header used to fetch the files from the node. Needed for host-specific routes, and for documents that contain links.
    #[serde(default)]
    pub host: String,
    /// The versions and paths to keep.
    pub keeps: Vec<WantedKeep>,
    /// The lease under which the files were fetched. The request is then refused unless all files with `bytes` are stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
}

/// The body of `POST /api/leases`, which protects files for five minutes without keeping them. The answer is a [`LeaseAnswer`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaseRequest {
    /// The `Host` of the requests, as in [`KeepRequest::host`].
    #[serde(default)]
    pub host: String,
    /// The lease to renew. If it has ended, a request with files begins another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// The files to add.
    #[serde(default)]
    pub files: Vec<WantedFile>,
}

/// A lease that is in force.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct LeaseAnswer {
    /// The lease ID, which is used to renew or end the lease.
    pub lease: u64,
}

/// A request to keep one artifact version or one path.
///
/// If the version is already kept, the files are added to it. A kept version has one expiry time per owner, and this request replaces the
/// time of its owner: `lock` if set, or else `typed_name`. With neither, it replaces the times of all owners.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WantedKeep {
    /// `huggingface:org/m@COMMIT`, `docker:team/app@sha256:HEX`, or the path.
    pub name: String,
    /// The name as the user typed it, such as `docker:team/app:3`. This name can also be used to release the keep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub typed_name: Option<String>,
    /// How long the keep lasts from now, in milliseconds. Give either this or `forever`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_ms: Option<u64>,
    /// Whether the keep has no end.
    #[serde(default)]
    pub forever: bool,
    /// All paths that clients need: files by commit or digest and by branch or tag, descriptions, lists, manifests and index pages.
    pub files: Vec<WantedFile>,
    /// The digest of the lock file that asks for the keep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lock: Option<String>,
}

/// A file to keep or lease, identified by its URL path on the node.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WantedFile {
    /// The path with its query, percent-encoded as in a request.
    pub path: String,
    /// `sha256:HEX`, for a file that a hub or registry stores under its digest. Other algorithms are ignored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The length of the file in bytes, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Whether this is the path of a tag that the command sets. The response cached there is ignored, because it may belong to another
    /// version.
    #[serde(skip)]
    pub(crate) is_tag: bool,
}

/// The response of `/api/keeps`. `GET` lists all keeps, `POST` the created keeps, and `DELETE ?name=` the released keeps, if any.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct KeepList {
    /// The keeps, sorted by name.
    pub keeps: Vec<KeepSummary>,
}

/// A summary of one keep: a version or path that is protected from eviction.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeepSummary {
    /// The name of the version or path, as in [`WantedKeep::name`].
    pub name: String,
    /// The names that were typed to make the keep.
    pub typed_names: Vec<String>,
    /// The end of the keep, in milliseconds since the Unix epoch. `None`: forever.
    pub kept_until_ms: Option<u64>,
    /// The number of URL paths that the keep protects.
    pub paths: usize,
    /// The total length of the keep's files in bytes.
    pub bytes: u64,
    /// Set if some of the keep's files have too few replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortage: Option<ReplicaShortage>,
}

/// One hold on a version: an owner, such as a tag or a lock file, that keeps the version until some time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct HoldSummary {
    /// The kind of the hold's owner: `exact`, `name`, `lock`, `bundle` or `unknown`.
    pub kind: &'static str,
    /// The hold's owner: an artifact name, or the digest of a lock file or bundle. `None` for the kinds `exact` and `unknown`.
    pub owner: Option<String>,
    /// The end of the hold, in milliseconds since the Unix epoch. `None`: forever.
    pub until_ms: Option<u64>,
}

impl KeepSummary {
    /// The warning about too few replicas, for the operator who has just made the keep.
    pub fn warning(&self) -> Option<String> {
        self.shortage.map(|shortage| {
            format!("{} has only {shortage}, because {}", self.name, shortage.advice())
        })
    }
}

/// The body of `POST /api/choices`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChoiceRequest {
    /// The `Host` of the requests, as in [`KeepRequest::host`].
    #[serde(default)]
    pub host: String,
    /// The model versions, named by commit, that should count as complete with the files that are stored now.
    pub names: Vec<String>,
}

impl KeepRequest {
    pub(crate) fn check(&self) -> Result<(), KeepError> {
        let is_name = |name: &String| {
            (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control)
        };
        check_paths(&self.host, self.keeps.iter().flat_map(|keep| &keep.files))?;
        for keep in &self.keeps {
            if ![&keep.name].into_iter().chain(&keep.typed_name).chain(&keep.lock).all(is_name) {
                return Err(KeepError::Invalid(format!(
                    "the name of a keep must have 1 to {MAX_NAME_BYTES} bytes, and no control characters"
                )));
            }
            if !matches!((keep.keep_ms, keep.forever), (None, true) | (Some(1..), false)) {
                return Err(KeepError::Invalid(
                    "give a keep either keep_ms above 0 or forever: true; DELETE releases it"
                        .to_owned(),
                ));
            }
        }
        Ok(())
    }
}

impl LeaseRequest {
    pub(crate) fn check(&self) -> Result<(), KeepError> {
        check_paths(&self.host, self.files.iter())
    }
}

fn check_paths<'a>(
    host: &str,
    mut files: impl Iterator<Item = &'a WantedFile>,
) -> Result<(), KeepError> {
    if host.len() > MAX_HOST_BYTES || host.contains('/') {
        return Err(KeepError::Invalid("host is no host; give a name and a port".to_owned()));
    }
    if files.any(|file| file.path.len() > MAX_PATH_BYTES || !file.path.starts_with('/')) {
        return Err(KeepError::Invalid(format!(
            "each path of a keep must begin with a slash, and have at most {MAX_PATH_BYTES} bytes"
        )));
    }
    Ok(())
}
