//! [`PullTable`]: how often clients have pulled each version, and who did last. It is approximate and bounded.
use std::borrow::Cow;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::header::{CACHE_CONTROL, RANGE};
use http::{Method, Response, StatusCode};
use parking_lot::Mutex;
use quick_cache::unsync::Cache;
use serde::{Deserialize, Serialize};
use straightway_mirrors::{ArtifactName, HubRequest, Place, Preset};

use crate::clock::now_ms;
use crate::request::ProxyRequest;
use crate::store::replace::replace_file;

/// Most versions whose pulls are remembered.
const MAX_VERSIONS: usize = 32 * 1024;
/// Longest name with its version, in bytes.
const MAX_NAME_BYTES: usize = 320;

/// The pulls of one version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PullCount {
    /// The downloads of one of a model's files, of an image's manifest, or of any file of a package.
    pub count: u64,
    /// When a client last asked for a part of it, in milliseconds since 1970.
    pub last_ms: Option<u64>,
    /// The address of that client.
    pub last_address: Option<IpAddr>,
    /// The name of the node's token that it has shown.
    pub last_token: Option<String>,
    /// A hash of the path of the model's file that is counted.
    marker: Option<u64>,
}

/// The kind of mirror, the repository and the version.
type VersionKey = (Cow<'static, str>, String, String);

/// What one response means for the pulls of a version.
#[derive(Debug, Clone)]
pub(super) struct Pull {
    version: VersionKey,
    /// A hash of the path of a model's file.
    file: Option<u64>,
    begins_download: bool,
    token_name: Option<Arc<str>>,
}

/// The pulls through this node.
#[derive(Debug)]
pub(crate) struct PullTable {
    counts: Mutex<Cache<VersionKey, PullCount>>,
    is_changed: AtomicBool,
}

impl PullCount {
    /// Adds the pulls through another member, or under another name.
    pub fn add(&mut self, other: &Self) {
        let count = self.count.saturating_add(other.count);
        if other.last_ms > self.last_ms {
            self.clone_from(other);
        }
        self.count = count;
    }
}

impl Default for PullTable {
    fn default() -> Self {
        Self { counts: Cache::new(MAX_VERSIONS).into(), is_changed: false.into() }
    }
}

impl Pull {
    /// For the response to a client. The requests of `warm` and `stat` are no pulls.
    pub(super) fn of(
        request: &ProxyRequest,
        preset: &dyn Preset,
        place: &Place,
        head: &Response<()>,
    ) -> Option<Self> {
        let is_look = request
            .headers
            .get(CACHE_CONTROL)
            .is_some_and(|own| own.as_bytes().starts_with(b"only-if-cached"));
        let is_given = head.status().is_success() || head.status() == StatusCode::NOT_MODIFIED;
        if !is_given || is_look || request.is_warming() {
            return None;
        }
        let subject = preset.subject(place)?;
        let is_image = preset.has_blobs() && !preset.is_hub();
        let stated = match () {
            () if preset.is_hub() => HubRequest::commit_of(head.headers()).map(str::to_owned),
            () if is_image => preset.promised_digest(head.headers()).map(|own| own.to_string()),
            () => None,
        };
        let named = subject.version.filter(|_| subject.file.is_some() != is_image)?;
        let version = stated.unwrap_or(named);
        if subject.repository.len() + version.len() > MAX_NAME_BYTES {
            return None;
        }
        let is_first = request
            .headers
            .get(RANGE)
            .is_none_or(|range| range.as_bytes().starts_with(b"bytes=0-"));
        let file = preset
            .is_hub()
            .then(|| BuildHasherDefault::<DefaultHasher>::default().hash_one(&subject.file));
        Some(Self {
            version: (preset.about().name.into(), subject.repository, version),
            file,
            begins_download: request.method == Method::GET && is_first,
            token_name: request.client.token_name.clone(),
        })
    }
}

impl PullTable {
    pub(super) fn count(&self, pull: &Pull, address: Option<IpAddr>) {
        let mut counts = self.counts.lock();
        let Ok(Some(mut pulls)) =
            counts.get_mut_or_insert_with(&pull.version, || Ok::<_, ()>(PullCount::default()))
        else {
            return;
        };
        // Each pull of a model fetches many files, so only the one counts that was fetched first.
        if pull.begins_download
            && pull.file.is_none_or(|file| *pulls.marker.get_or_insert(file) == file)
        {
            pulls.count += 1;
        }
        (pulls.last_ms, pulls.last_address) = (Some(now_ms()), address);
        if pulls.last_token.as_deref() != pull.token_name.as_deref() {
            pulls.last_token = pull.token_name.as_deref().map(str::to_owned);
        }
        self.is_changed.store(true, Ordering::Relaxed);
    }

    /// The repositories that a name selects, with each version and its pulls.
    pub(crate) fn of(&self, name: &ArtifactName) -> Vec<(String, String, PullCount)> {
        let counts = self.counts.lock();
        let selected = counts.iter().filter(|((kind, repository, _), _)| {
            **kind == *name.kind.about().name && name.selects(repository)
        });
        selected
            .map(|((_, repository, version), pulls)| {
                (repository.clone(), version.clone(), pulls.clone())
            })
            .collect()
    }

    /// Takes the counts that [`Self::save`] has written. Blocks.
    pub(crate) fn load(&self, path: &Path) -> io::Result<()> {
        let saved: Vec<(VersionKey, PullCount)> = serde_json::from_slice(&std::fs::read(path)?)?;
        let mut counts = self.counts.lock();
        for (key, pulls) in saved {
            counts.insert(key, pulls);
        }
        Ok(())
    }

    /// Writes the counts, if they have changed. Blocks.
    pub(crate) fn save(&self, path: &Path) -> io::Result<()> {
        if !self.is_changed.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let copy = |(key, pulls): (&VersionKey, &PullCount)| (key.clone(), pulls.clone());
        let all: Vec<_> = self.counts.lock().iter().map(copy).collect();
        replace_file(path, &serde_json::to_vec(&all)?)
    }
}
