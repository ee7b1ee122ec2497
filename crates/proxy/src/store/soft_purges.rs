//! Soft purges, which mark responses as stale without removing them.
//!
//! Stored responses are not modified. Instead, a lookup compares the time of the origin request with the purge times in [`SoftPurgeRules`]. A
//! response that was in flight during a purge is therefore stale, and one that was revalidated afterwards is not.
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use straightway_cache::Purge;
use straightway_caching::{Stored, Timestamp};
use straightway_mirrors::{ArtifactName, RequestedArtifact};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::replace::replace_file;
use super::soft_rules::{POINTER_RULE_PREFIX, SoftPurgeRules};
use super::tags::tags;
use crate::clock::now_ms;
use crate::request::ProxyRequest;

/// The timeout for writing the soft purge rules to their file.
const FILE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum length in bytes of the URL in a [`pointer_rule`]. Longer URLs are truncated. Such a rule soft-purges a mirror's mutable
/// resources, such as tags.
const MAX_POINTER_BYTES: usize = 512;

/// The active soft purge rules, and the file that persists them across restarts.
#[derive(Debug, Default)]
pub(crate) struct SoftPurges {
    rules: ArcSwap<SoftPurgeRules>,
    /// The time of the latest soft purge, in milliseconds since the Unix epoch.
    newest_ms: AtomicU64,
    /// The number of rule updates since startup. It is incremented after the new rules become visible.
    update_count: AtomicU64,
    update_lock: parking_lot::Mutex<()>,
    /// The file that persists the rules. If this is `None`, a restart undoes the soft purges.
    path: Option<PathBuf>,
    /// The value of `update_count` when the file was last written. Locked during a write.
    saved_count: Arc<tokio::sync::Mutex<u64>>,
}

impl SoftPurges {
    /// Loads the rules from `path`. If the file is unreadable, marks all responses as stale.
    pub(super) async fn open(path: PathBuf) -> Self {
        let file = path.clone();
        let loaded_rules = spawn_blocking(move || read(&file))
            .await
            .unwrap_or_else(|join_error| Err(join_error.into()));
        let purges = Self { path: Some(path.clone()), ..Self::default() };
        match loaded_rules {
            Ok(loaded_rules) => purges.update_rules(|rules| {
                *rules = loaded_rules;
                rules.correct_clock(now_ms());
            }),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "the soft purges cannot be read; all responses of origins are marked stale");
                // Ignore a failure to save. The file then stays unreadable, so the next start marks all responses as stale again.
                drop(purges.add(&Purge::All).await);
            }
        }
        purges
    }

    /// Applies a soft purge and saves it to the rules file. If saving fails, the purge still applies until the process exits.
    pub(super) async fn add(&self, purge: &Purge) -> io::Result<()> {
        self.update_rules(|rules| rules.add(purge, now_ms()));
        self.save().await
    }

    async fn save(&self) -> io::Result<()> {
        let result = timeout(FILE_TIMEOUT, self.write(self.update_count())).await;
        result.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
    }

    /// Returns the number of rule updates since startup. If the number is unchanged, no soft purge has happened in between.
    pub(crate) fn update_count(&self) -> u64 {
        self.update_count.load(Ordering::Acquire)
    }

    /// The time of the latest soft purge, in Unix milliseconds.
    pub(crate) fn newest_ms(&self) -> u64 {
        self.newest_ms.load(Ordering::Acquire)
    }

    /// Returns a stale copy of `head` if a soft purge covers the response, and `None` otherwise. `pointer` is its request if the
    /// response is a mirror's mutable resource, such as a tag.
    pub(crate) fn stale_copy_if_purged(
        &self,
        key: &str,
        head: &Stored,
        pointer: Option<&ProxyRequest>,
    ) -> Option<Stored> {
        let requested_ms = head.times().requested.unix_ms();
        if requested_ms > self.newest_ms.load(Ordering::Acquire) {
            return None;
        }
        let rules = self.rules.load();
        let purged_ms = (pointer.into_iter().flat_map(narrowest_rules))
            .map(|rule| rules.newest_by_prefix(&rule))
            .fold(rules.newest_for(key, || tags(head)), u64::max);
        // Cap the purge time at the current time, because the clock may have been set back since the purge.
        (requested_ms <= purged_ms)
            .then(|| head.stale_since(Timestamp::from_unix_ms(purged_ms.min(now_ms()))))
    }

    fn update_rules(&self, change: impl FnOnce(&mut SoftPurgeRules)) {
        let _update_guard = self.update_lock.lock();
        let mut rules = SoftPurgeRules::clone(&self.rules.load());
        change(&mut rules);
        let newest_ms = rules.newest();
        self.rules.store(Arc::new(rules));
        self.newest_ms.store(newest_ms, Ordering::Release);
        self.update_count.fetch_add(1, Ordering::AcqRel);
    }

    /// Saves the rules, unless the file already includes update number `min_count`. Concurrent callers share one write.
    async fn write(&self, min_count: u64) -> io::Result<()> {
        let mut saved_count = self.saved_count.clone().lock_owned().await;
        if *saved_count >= min_count {
            return Ok(());
        }
        let update_count = self.update_count();
        let rules = self.rules.load_full();
        let path = self.path.clone();
        let work = move || {
            // Let the millisecond clock advance before the purge is acknowledged. A request sent right afterwards could otherwise have the
            // purge's timestamp, and its response would count as stale.
            std::thread::sleep(Duration::from_millis(1));
            path.map_or(Ok(()), |path| replace_file(&path, &serde_json::to_vec(&*rules)?))?;
            *saved_count = update_count;
            Ok(())
        };
        spawn_blocking(work).await?
    }
}

impl SoftPurges {
    pub(super) fn export(&self) -> Option<Vec<u8>> {
        let rules = self.rules.load();
        serde_json::to_vec(&**rules).ok().filter(|_| rules.newest() > 0)
    }

    pub(super) async fn import(&self, exported: &[u8]) -> io::Result<()> {
        let Ok(imported_rules) = serde_json::from_slice(exported) else {
            return self.add(&Purge::All).await;
        };
        self.update_rules(|rules| {
            rules.merge(imported_rules);
            rules.correct_clock(now_ms());
        });
        self.save().await
    }
}

/// Returns the soft purge prefix that matches only a mirror's mutable resources (pointers, such as tags) under `url`. The URL is
/// lowercased, because some services ignore case.
pub fn pointer_rule(url: &str) -> String {
    let url = &url[..url.floor_char_boundary(MAX_POINTER_BYTES)];
    format!("{POINTER_RULE_PREFIX}{}", url.to_ascii_lowercase())
}

/// Returns the [`pointer_rule`] for the resources that `name` selects, at any URL and any mirror of its kind.
pub fn name_rule(name: &ArtifactName) -> String {
    let ArtifactName { kind, repository, version, is_beginning } = name;
    let end = match version {
        _ if *is_beginning => String::new(),
        Some(version) => format!("#{version}#"),
        None => "#".to_owned(),
    };
    pointer_rule(&format!("{}:{repository}{end}", kind.about().name))
}

/// Whether `prefix` is a [`pointer_rule`] that covers the mutable responses to `request`.
pub(crate) fn pointer_rule_covers(prefix: &str, request: &ProxyRequest) -> bool {
    prefix.starts_with(POINTER_RULE_PREFIX)
        && narrowest_rules(request).iter().any(|rule| rule.starts_with(prefix))
}

/// The rules for the URL and the names of a mirror's resource. Each [`pointer_rule`] that covers the resource is a prefix of one of them.
fn narrowest_rules(request: &ProxyRequest) -> Vec<String> {
    let Some((kind, located)) = request.preset().zip(request.located_resource()) else {
        return Vec::new();
    };
    let mut rules = vec![pointer_rule(&located.target.key)];
    if let Some(RequestedArtifact { repository, version, .. }) = kind.subject(&located.place) {
        let short_name = kind.short_name(&repository).map(str::to_owned);
        rules.extend(short_name.into_iter().chain([repository]).map(|repository| {
            let version = version.clone();
            name_rule(&ArtifactName { kind, repository, version, is_beginning: false })
        }));
    }
    rules
}

fn read(path: &Path) -> io::Result<SoftPurgeRules> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(SoftPurgeRules::default())
        }
        Err(error) => Err(error),
    }
}
