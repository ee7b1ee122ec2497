//! Download (pull) statistics: how often each artifact version was pulled, and by which recent clients.
//!
//! | file | job |
//! |---|---|
//! | this one | which responses are pulls, and the counts of one version |
//! | `clients.rs` | the clients of one version |
//! | `table.rs` | the bounded table of a node, and its files |
//! | `coverage.rs` | the times for which that table has every pull |
mod clients;
mod coverage;
mod table;

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::Arc;

pub use clients::PullClient;
pub use coverage::PullCoverage;
use http::header::{CACHE_CONTROL, RANGE};
use http::{Method, Response, StatusCode};
use serde::{Deserialize, Serialize};
use straightway_mirrors::{Family, HubRequest, Preset, UpstreamLocation};
pub use table::PullTable;

use crate::origin::accounts::BACKGROUND_HEADER;
use crate::request::ProxyRequest;
use crate::route::FloatingVerdict;

/// How many clients of each version a list of many versions has.
pub const LATEST_CLIENTS: usize = 10;
/// Maximum combined length of a repository name and version, in bytes. Pulls with longer names are not counted.
const MAX_NAME_BYTES: usize = 512;

/// The download (pull) statistics of one artifact version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PullStats {
    /// The number of pulls. For a model, this counts downloads of one representative file. For an image it counts manifest downloads, and
    /// for a package downloads of any file.
    pub count: u64,
    /// When a client last asked for a part of the version, in milliseconds since 1970.
    pub last_ms: Option<u64>,
    /// The address of the latest client.
    pub last_address: Option<IpAddr>,
    /// The name of the access token with which the latest client authenticated to this node.
    pub last_token: Option<String>,
    /// The latest clients, the newest first.
    pub clients: Vec<PullClient>,
    /// If clients were dropped for lack of room, the time of their latest pull.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dropped_until_ms: Option<u64>,
    /// For a model, the path hash of the first downloaded file. Only that file increments `count`, because one pull fetches many files.
    marker: Option<u64>,
}

/// Identifies an artifact version as `(mirror kind, repository, version)`.
type VersionKey = (Cow<'static, str>, String, String);

/// One response's contribution to the pull statistics of an artifact version.
#[derive(Debug, Clone)]
pub(crate) struct Pull {
    version: VersionKey,
    /// For a model, the hash of the requested file's path. `None` for images and packages.
    file_hash: Option<u64>,
    begins_download: bool,
    token_name: Option<Arc<str>>,
}

impl PullStats {
    /// Merges `other` into these statistics. Used to combine the counts from several members or repository names.
    pub fn add(&mut self, other: &Self) {
        let count = self.count.saturating_add(other.count);
        let dropped_until_ms = self.dropped_until_ms.max(other.dropped_until_ms);
        let mut clients = std::mem::take(&mut self.clients);
        clients.extend_from_slice(&other.clients);
        clients.extend(other.last_client());
        clients.sort_by_key(|client| Reverse(client.last_ms));
        if other.last_ms > self.last_ms {
            self.clone_from(other);
        }
        self.count = count;
        self.dropped_until_ms = dropped_until_ms;
        let mut seen = HashSet::new();
        self.clients = clients.iter().filter(|it| seen.insert(it.identity())).cloned().collect();
    }

    /// Builds the latest client from `last_address`, `last_token` and `last_ms`. Needed for statistics from earlier releases, which have no
    /// `clients` list.
    fn last_client(&self) -> Option<PullClient> {
        let token = self.last_token.clone();
        Some(PullClient { address: self.last_address, token, last_ms: self.last_ms? })
    }

    /// Counts a pull. The table holds its client in a list of its own.
    fn record(&mut self, pull: &Pull, address: Option<IpAddr>, time_ms: u64) {
        // One pull of a model fetches many files, so count only the downloads of one file: the first that was ever fetched.
        if pull.begins_download
            && pull
                .file_hash
                .is_none_or(|file_hash| *self.marker.get_or_insert(file_hash) == file_hash)
        {
            self.count += 1;
        }
        self.last_ms = Some(time_ms);
        self.last_address = address;
        set_token(&mut self.last_token, pull.token_name.as_deref());
    }
}

/// Sets `stored` to the token name `token`, reusing the existing allocation.
fn set_token(stored: &mut Option<String>, token: Option<&str>) {
    match token {
        Some(token) => token.clone_into(stored.get_or_insert_default()),
        None => *stored = None,
    }
}

impl Pull {
    /// Returns the response's contribution to the download statistics, or `None` if it does not count. For example, errors and requests
    /// from the `warm` and `stat` commands do not count, nor does a response that a denial may yet replace.
    pub(super) fn from_response(
        request: &ProxyRequest,
        preset: &dyn Preset,
        location: &UpstreamLocation,
        head: &Response<()>,
    ) -> Option<Self> {
        match request.route.judge_floating(&request.original.path_and_query, head.headers(), None) {
            FloatingVerdict::Allowed => Self::from_allowed(request, preset, location, head),
            FloatingVerdict::Denied(_) | FloatingVerdict::Unknown(_) => None,
        }
    }

    /// Like [`Self::from_response`], for a response that the rules have allowed.
    pub(super) fn from_allowed(
        request: &ProxyRequest,
        preset: &dyn Preset,
        location: &UpstreamLocation,
        head: &Response<()>,
    ) -> Option<Self> {
        let is_cache_probe = request
            .headers
            .get(CACHE_CONTROL)
            .is_some_and(|value| value.as_bytes().starts_with(b"only-if-cached"));
        let is_served = head.status().is_success() || head.status() == StatusCode::NOT_MODIFIED;
        let is_own_work = request.is_warming() || request.headers.contains_key(BACKGROUND_HEADER);
        if !is_served || is_cache_probe || is_own_work {
            return None;
        }
        let subject = preset.subject(location)?;
        let is_image = preset.family() == Family::Image;
        let header_version = match preset.family() {
            Family::Hub => HubRequest::commit_of(head.headers()).map(str::to_owned),
            Family::Image => {
                preset.promised_digest(head.headers()).map(|digest| digest.to_string())
            }
            Family::Package(_) => None,
        };
        let package_file = preset.family().package().zip(subject.file.as_deref());
        let is_metadata = package_file.is_some_and(|(kind, file)| kind.is_metadata(file));
        let path_version = subject.version.filter(|_| subject.file.is_some() != is_image)?;
        let version = header_version.unwrap_or(path_version);
        if subject.repository.len() + version.len() > MAX_NAME_BYTES {
            return None;
        }
        let starts_at_zero = request
            .headers
            .get(RANGE)
            .is_none_or(|range| range.as_bytes().starts_with(b"bytes=0-"));
        let file_hash = (preset.family() == Family::Hub)
            .then(|| BuildHasherDefault::<DefaultHasher>::default().hash_one(&subject.file));
        Some(Self {
            version: (preset.about().name.into(), subject.repository, version),
            file_hash,
            begins_download: request.method == Method::GET && starts_at_zero && !is_metadata,
            token_name: request.client.token_name.clone(),
        })
    }
}
