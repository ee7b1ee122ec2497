//! The request and response types of `/api/keeps`, the API that protects files from eviction. The parts of [`Keeps`](super::Keeps) use the
//! same types inside the node.
use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use httpdate::fmt_http_date;
use serde::{Deserialize, Serialize};
use straightway_ledger::TagChanges;
use straightway_mirrors::bundle::MAX_VERSION_FILES;

pub use crate::cluster::{KeepLoss, ReplicaShortage};
use crate::error::KeepError;

/// Maximum length of the JSON of a [`KeepRequest`] or [`LeaseRequest`]. Each file has a path by its commit and one by its branch.
pub const MAX_REQUEST_BYTES: usize = (MAX_VERSION_FILES * 2 * 512).next_power_of_two();
/// Maximum length of a keep's name in bytes.
const MAX_NAME_BYTES: usize = 2000;
/// Maximum length of a path in bytes.
const MAX_PATH_BYTES: usize = 8192;
/// Maximum length of a `Host` value (RFC 1035 §2.3.4), including the port.
const MAX_HOST_BYTES: usize = 260;
/// The latest time that can be formatted as an HTTP date (the end of the year 9999), in milliseconds since the Unix epoch.
const MAX_DATE_MS: u64 = 253_402_300_799_000;

/// The body of `POST /api/keeps`, which creates keeps: named sets of files protected from eviction. All keeps are created atomically, and
/// the response is a [`KeepList`].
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
    /// The ID of the [lease](LeaseRequest) that protected the files during their download. If set, the request fails unless every file with
    /// a stated length ([`WantedFile::bytes`]) is stored. Metadata documents are exempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
}

/// The body of `POST /api/leases`. A lease temporarily protects files from eviction, for five minutes unless renewed. The response is a
/// [`LeaseResponse`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaseRequest {
    /// The `Host` header with which the client fetches the files from the node. Needed for host-specific routes.
    #[serde(default)]
    pub host: String,
    /// The ID of the lease to renew, or `None` to start a new lease. If the lease has already ended, a new one is started, provided that
    /// `files` is not empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// The files to add to the lease.
    #[serde(default)]
    pub files: Vec<WantedFile>,
}

/// The response to `POST /api/leases`, which identifies the started or renewed lease.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct LeaseResponse {
    /// The lease ID, which is used to renew or end the lease.
    pub lease: u64,
}

/// A request to keep one artifact version or one path. If the version is already kept, the files are added to it.
///
/// Several lock files and tags can keep the same version, each with its own expiry time. This request sets the expiry for the lock file
/// `lock` if given, or else for the tag in `typed_name`. If neither is given, it replaces all of the version's expiry times.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WantedKeep {
    /// The exact version or URL path to keep, such as `huggingface:org/m@COMMIT` or `docker:team/app@sha256:HEX`.
    pub name: String,
    /// The name as the user typed it, such as `docker:team/app:3`. This name can also be used to release the keep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub typed_name: Option<String>,
    /// How long the keep lasts from now, in milliseconds. Give either this or `forever`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_ms: Option<u64>,
    /// Whether the keep never expires.
    #[serde(default)]
    pub forever: bool,
    /// All URL paths that clients need to pull the version, including metadata such as file lists, manifests and index pages. List a file
    /// both under its commit or digest and under its branch or tag.
    pub files: Vec<WantedFile>,
    /// The digest of the lock file on whose behalf the version is kept, if any.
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
    /// Whether the path resolves a branch or tag that the command is about to set. Any response cached for the path is ignored, because it
    /// may describe the tag's previous version.
    #[serde(skip)]
    pub(crate) is_tag: bool,
}

/// A list of keeps (versions or paths protected from eviction), as returned by `/api/keeps`. `GET` returns all keeps, `POST` the created
/// keeps, and `DELETE ?name=` the released keeps, if any.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct KeepList {
    /// The keeps. `POST` returns them in request order, and a listing sorts them by name.
    pub keeps: Vec<KeepSummary>,
    /// The branches and tags that the request has moved or removed.
    #[serde(flatten)]
    pub tags: TagChanges,
    /// Warnings for the operator about the created keeps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// When a keep ends. It is displayed as `forever` or `until DATE`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct KeepEnd {
    /// The time in milliseconds since the Unix epoch. `None` means never.
    pub until_ms: Option<u64>,
}

/// A summary of one keep: a version or path that is protected from eviction.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeepSummary {
    /// The kept version or URL path, such as `huggingface:org/m@COMMIT`.
    pub name: String,
    /// The names that users gave when creating the keep, such as `docker:team/app:3`.
    pub typed_names: Vec<String>,
    /// When the keep expires, in milliseconds since the Unix epoch. `None` means never.
    pub kept_until_ms: Option<u64>,
    /// The number of URL paths that the keep protects.
    pub paths: usize,
    /// The total length of the keep's files in bytes.
    pub bytes: u64,
    /// Whether it is an own version, which a release leaves kept for as long as its publisher has asked.
    #[serde(rename = "own", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_own: bool,
    /// Set if some of the keep's files have too few replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortage: Option<ReplicaShortage>,
}

/// One reason why a version is kept (a hold): an owner, such as a tag or a lock file, and an expiry time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct HoldSummary {
    /// What the version is kept for: `exact` (the version itself), `name` (a branch or tag), `lock` (a lock file), `bundle` or `unknown`.
    pub kind: &'static str,
    /// The artifact name, lock file digest or bundle digest for which the version is kept. `None` if `kind` is `exact` or `unknown`.
    pub owner: Option<String>,
    /// For a lock file or a bundle, how many versions it keeps. The ledger knows these owners only by a digest, which tells users little.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub versions: Option<usize>,
    /// When this owner stops keeping the version, in milliseconds since the Unix epoch. `None` means never.
    pub until_ms: Option<u64>,
}

impl KeepList {
    /// When the first of the keeps ends. `None` if there are no keeps.
    pub fn earliest_end(&self) -> Option<KeepEnd> {
        let until_ms = self.keeps.iter().filter_map(|keep| keep.kept_until_ms).min();
        (!self.keeps.is_empty()).then_some(KeepEnd { until_ms })
    }
}

impl fmt::Display for KeepEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(ms) = self.until_ms else { return f.write_str("forever") };
        write!(
            f,
            "until {}",
            fmt_http_date(UNIX_EPOCH + Duration::from_millis(ms.min(MAX_DATE_MS)))
        )
    }
}

impl KeepSummary {
    /// Returns a warning for the operator if the keep has too few replicas.
    pub fn warning(&self) -> Option<String> {
        self.shortage.map(|shortage| {
            format!("{} has only {shortage}, because {}", self.name, shortage.advice())
        })
    }
}

/// The body of `POST /api/choices`, which marks the missing files of partly downloaded models as deliberately omitted.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChoiceRequest {
    /// The `Host` header with which the client fetched the files from the node. Needed for host-specific routes.
    #[serde(default)]
    pub host: String,
    /// The model versions, named by commit, that should count as complete with the files that are stored now.
    pub names: Vec<String>,
}

/// The query of `GET /api/choices`, which lists the [files that are kept](KeptChoice) for a branch or tag.
#[derive(Debug, Default)]
pub struct ChoiceQuery {
    /// The model or image, with its branch or tag unless that is the default.
    pub name: String,
    /// The `Host` header with which clients reach the mirror.
    pub host: String,
    /// The path of the mirror. If it is empty, the default path of its kind.
    pub path: String,
}

/// The files that were chosen of a kept version.
#[derive(Debug, Serialize, Deserialize)]
pub struct KeptChoice {
    /// The commit or digest.
    pub version: String,
    /// The names of a model's files, or the digests of an image's blobs.
    pub files: BTreeSet<String>,
    /// Whether this is a model with all its files.
    pub whole: bool,
}

impl KeepRequest {
    pub(crate) fn check(&self) -> Result<(), KeepError> {
        let is_valid_name = |name: &String| {
            (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control)
        };
        check_paths(&self.host, self.keeps.iter().flat_map(|keep| &keep.files))?;
        for keep in &self.keeps {
            if ![&keep.name]
                .into_iter()
                .chain(&keep.typed_name)
                .chain(&keep.lock)
                .all(is_valid_name)
            {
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
