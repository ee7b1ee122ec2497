//! [`PullTable`]: this node's pull statistics, and the file that persists them.
//!
//! The file has one JSON line with all counts, and one with the periods that they cover. Between full rewrites, a line is appended for a
//! version's first pull and for each new client. While the file is short, a version's first pull in each second is appended too. Such a
//! line has only the clients since the last one. So a crash may lose counts, but not the fact that a version is in use, or by whom.
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::DefaultHashBuilder;
use serde::Serializer as _;
use straightway_mirrors::ArtifactName;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::clients::ClientList;
use super::{LATEST_CLIENTS, Pull, PullCoverage, PullStats, VersionKey};
use crate::clock::now_ms;
use crate::store::replace::replace_file_with;

/// Maximum number of versions whose pulls are remembered.
const MAX_VERSIONS: usize = 32 * 1024;
/// Maximum number of clients of all versions together. One takes 56 bytes and the name of its token.
const MAX_ALL_CLIENTS: usize = 400_000;
/// Limits the growth of the statistics file. After this many appended entries, repeated pulls (downloads) of a version by the same clients
/// are no longer appended. They are saved when the whole file is next rewritten.
const MAX_APPENDED: usize = 1024;
/// How often an idle node rewrites the statistics file, to record that it was running and saw no pulls.
const IDLE_SAVE_INTERVAL: Duration = Duration::from_hours(1);

type SavedCounts = Vec<(VersionKey, PullStats)>;

/// This node's download (pull) statistics per artifact version. Only one task may write the statistics file.
#[derive(Debug)]
pub struct PullTable {
    state: Mutex<TableState>,
    pending_notify: Notify,
}

#[derive(Debug)]
struct TableState {
    versions: HashMap<Arc<VersionKey>, CountedVersion, DefaultHashBuilder>,
    /// The versions whose counts are queued for appending to the statistics file, without duplicates.
    pending_appends: Vec<Arc<VersionKey>>,
    /// The number of entries appended to the statistics file since it was last rewritten in full.
    appended_entries: usize,
    /// At least the number of clients of all versions.
    client_count: usize,
    coverage: PullCoverage,
    covered_until: Instant,
    /// When the statistics file was last rewritten. `None` if this process has not written it yet, or if the last rewrite failed.
    saved_at: Option<Instant>,
    is_dirty: bool,
}

#[derive(Debug, Default)]
struct CountedVersion {
    /// Without its clients.
    pulls: PullStats,
    clients: ClientList,
    /// The time of the latest pull that the file has.
    written_ms: u64,
    save_state: PullSaveState,
}

/// Whether a version was pulled since the statistics file was last rewritten, and whether that pull has been appended yet.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum PullSaveState {
    #[default]
    NoPull,
    Waiting,
    Appended,
}

impl Default for PullTable {
    fn default() -> Self {
        let mut coverage = PullCoverage::default();
        coverage.begin_run(now_ms());
        let state = TableState {
            versions: HashMap::default(),
            pending_appends: Vec::new(),
            appended_entries: 0,
            client_count: 0,
            coverage,
            covered_until: Instant::now(),
            saved_at: None,
            is_dirty: false,
        };
        Self { state: Mutex::new(state), pending_notify: Notify::new() }
    }
}

impl PullTable {
    pub(crate) fn count(&self, pull: &Pull, address: Option<IpAddr>) {
        let time_ms = now_ms();
        let mut guard = self.state.lock();
        let state = &mut *guard;
        state.is_dirty = true;
        let may_append_repeats = state.appended_entries < MAX_APPENDED;
        let (needs_append, is_new_client) = match state.versions.get_mut(&pull.version) {
            Some(version) => version.record(pull, address, time_ms, may_append_repeats),
            None => {
                state.entry(pull.version.clone()).record(pull, address, time_ms, may_append_repeats)
            }
        };
        state.count_clients(is_new_client.into());
        if needs_append && let Some((key, _)) = state.versions.get_key_value(&pull.version) {
            state.pending_appends.push(Arc::clone(key));
            drop(guard);
            self.pending_notify.notify_one();
        }
    }

    /// Returns `(repository, version, pulls)` for each pulled version of the repositories that match `name`.
    pub(crate) fn counts_for(
        &self,
        name: &ArtifactName,
        has_all_clients: bool,
    ) -> Vec<(String, String, PullStats)> {
        let max_clients = if has_all_clients { usize::MAX } else { LATEST_CLIENTS };
        let mut selected = Vec::new();
        let state = self.state.lock();
        for (key, entry) in &state.versions {
            let (kind, repository, version) = &**key;
            if **kind == *name.kind.about().name && name.selects(repository) {
                selected.push((repository.clone(), version.clone(), entry.stats(0, max_clients)));
            }
        }
        selected
    }

    pub(crate) fn coverage(&self) -> PullCoverage {
        self.state.lock().advance_coverage().clone()
    }

    /// Records the current cluster members. When a member leaves, its pull counts are lost, so the statistics before that time are
    /// incomplete.
    pub fn record_members(&self, members: &[u64]) {
        let mut state = self.state.lock();
        let is_changed = state.coverage.record_members(members, now_ms());
        state.is_dirty |= is_changed;
    }

    /// Records that this is the node's first start, so no earlier pulls can be missing from the statistics.
    pub fn record_first_run(&self) {
        self.state.lock().coverage.has_first_run = true;
    }

    /// Waits until there may be new pull counts to [append](Self::append) to the statistics file. Cancel safe.
    pub async fn wait_for_new_pulls(&self) {
        self.pending_notify.notified().await;
    }

    /// Loads the counts that an earlier run has saved. Blocks.
    pub fn load(&self, path: &Path) -> io::Result<()> {
        let bytes = std::fs::read(path)?;
        let mut lines = bytes.split_inclusive(|byte| *byte == b'\n');
        let mut saved_counts: SavedCounts =
            serde_json::from_slice(lines.next().unwrap_or_default())?;
        // The second line is optional, because files from earlier releases have only the first.
        let coverage = lines.next().map(serde_json::from_slice::<PullCoverage>).transpose()?;
        // Skip an unterminated last line, which a crash may have cut off.
        for line in lines.filter(|line| line.ends_with(b"\n")) {
            saved_counts.extend(serde_json::from_slice::<SavedCounts>(line)?);
        }
        drop(bytes);
        let mut state = self.state.lock();
        state.coverage = coverage.unwrap_or_default();
        state.coverage.resume(now_ms());
        state.covered_until = Instant::now();
        for (key, mut pulls) in saved_counts {
            if pulls.clients.is_empty() {
                pulls.clients = pulls.last_client().into_iter().collect();
            }
            let version = state.entry(key);
            let clients = std::mem::take(&mut pulls.clients);
            for client in &clients {
                version.clients.note(client.address, client.token.as_deref(), client.last_ms);
            }
            version.clients.dropped_until_ms =
                version.clients.dropped_until_ms.max(pulls.dropped_until_ms);
            version.pulls = pulls;
            state.count_clients(clients.len());
        }
        Ok(())
    }

    /// Whether the statistics file needs to be saved. Call this every minute, because it also detects jumps of the system clock.
    pub fn is_save_due(&self) -> bool {
        let mut state = self.state.lock();
        state.advance_coverage();
        state.is_dirty || state.saved_at.is_none_or(|time| time.elapsed() >= IDLE_SAVE_INTERVAL)
    }

    /// Writes all statistics to the file at `path`, replacing its contents. Blocks.
    pub fn save(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        let mut keys = Vec::with_capacity(state.versions.len());
        for (key, version) in &mut state.versions {
            version.save_state = PullSaveState::NoPull;
            keys.push(Arc::clone(key));
        }
        state.pending_appends.clear();
        state.appended_entries = 0;
        state.is_dirty = false;
        state.saved_at = Some(Instant::now());
        drop(state);
        // One version at a time, because the text of a full table has about 40 MB. A pull in between is also queued for appending.
        let counts = keys.iter().filter_map(|key| {
            let stats = self.state.lock().versions.get_mut(key)?.stats_to_write(0);
            Some((&**key, stats))
        });
        let saved = replace_file_with(path, |file| {
            serde_json::Serializer::new(&mut *file).collect_seq(counts)?;
            // Taken last, so that it has the gap of a version that was forgotten meanwhile.
            writeln!(file, "\n{}", serde_json::to_string(&self.coverage())?)
        });
        saved.inspect_err(|_| {
            self.state.lock().saved_at = None;
            // Delete the outdated file. After a restart, it would wrongly show that there were no pulls since it was written.
            drop(std::fs::remove_file(path));
        })
    }

    /// Appends the new pulls to the file, or replaces the file if that is not possible. Blocks.
    pub fn append(&self, path: &Path) -> io::Result<()> {
        let Some(pending_counts) = self.state.lock().take_pending_counts() else {
            return self.save(path);
        };
        if pending_counts.is_empty() {
            return Ok(());
        }
        let line = serde_json::to_string(&pending_counts)? + "\n";
        let file = File::options().append(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).or_else(|_| self.save(path))
    }
}

impl TableState {
    fn entry(&mut self, key: VersionKey) -> &mut CountedVersion {
        if self.versions.len() >= MAX_VERSIONS && !self.versions.contains_key(&key) {
            self.forget_oldest();
        }
        self.versions.entry(Arc::new(key)).or_default()
    }

    /// Drops the least recently pulled eighth of the versions. Dropping many at a time avoids scanning the table on every insertion.
    fn forget_oldest(&mut self) {
        let mut times: Vec<_> =
            self.versions.values().map(|version| version.pulls.last_ms).collect();
        let cutoff_ms = *times.select_nth_unstable(self.versions.len() / 8).1;
        self.versions.retain(|_, version| version.pulls.last_ms > cutoff_ms);
        self.pending_appends.retain(|key| self.versions.contains_key(key));
        self.coverage.forget_until(cutoff_ms);
    }

    /// Counts `added` clients. If there are too many, drops the eighth that has pulled least recently.
    fn count_clients(&mut self, added: usize) {
        self.client_count += added;
        if self.client_count <= MAX_ALL_CLIENTS {
            return;
        }
        let mut times: Vec<_> = self.versions.values().flat_map(|it| it.clients.times()).collect();
        if let Some(last_dropped) = times.len().checked_sub(MAX_ALL_CLIENTS / 8 * 7 + 1) {
            let cutoff_ms = *times.select_nth_unstable(last_dropped).1;
            self.versions.values_mut().for_each(|version| version.clients.drop_until(cutoff_ms));
        }
        self.client_count = self.versions.values().map(|it| it.clients.times().len()).sum();
    }

    fn advance_coverage(&mut self) -> &PullCoverage {
        let previous_end = std::mem::replace(&mut self.covered_until, Instant::now());
        let elapsed = self.covered_until.saturating_duration_since(previous_end);
        self.coverage.advance(now_ms(), elapsed.as_millis().try_into().unwrap_or_default());
        &self.coverage
    }

    /// Drains the counts that are queued for appending to the statistics file. Returns `None` if the file must first be rewritten in full.
    fn take_pending_counts(&mut self) -> Option<SavedCounts> {
        self.saved_at?;
        let mut pending_counts = SavedCounts::new();
        for key in self.pending_appends.drain(..) {
            if let Some(version) = self.versions.get_mut(&key) {
                version.save_state = PullSaveState::Appended;
                let stats = version.stats_to_write(version.written_ms);
                pending_counts.push((VersionKey::clone(&key), stats));
            }
        }
        self.appended_entries += pending_counts.len();
        Some(pending_counts)
    }
}

impl CountedVersion {
    /// The statistics, with up to `max_clients` of those that have pulled at or after `since_ms`.
    fn stats(&self, since_ms: u64, max_clients: usize) -> PullStats {
        PullStats {
            clients: self.clients.latest(since_ms, max_clients),
            dropped_until_ms: self.clients.dropped_until_ms,
            ..self.pulls.clone()
        }
    }

    fn stats_to_write(&mut self, since_ms: u64) -> PullStats {
        self.written_ms = self.pulls.last_ms.unwrap_or_default();
        self.stats(since_ms, usize::MAX)
    }

    /// Counts a pull (download) of this version. Returns whether the caller must queue the new count for appending to the statistics file,
    /// and whether the client is new. Pass `false` for `may_append_repeats` if the file has grown too long. Repeated pulls by the same
    /// clients are then no longer appended.
    fn record(
        &mut self,
        pull: &Pull,
        address: Option<IpAddr>,
        time_ms: u64,
        may_append_repeats: bool,
    ) -> (bool, bool) {
        let is_new_second =
            self.pulls.last_ms.is_none_or(|last_ms| last_ms / 1000 != time_ms / 1000);
        self.pulls.record(pull, address, time_ms);
        let is_new_client = self.clients.note(address, pull.token_name.as_deref(), time_ms);
        let needs_append = match self.save_state {
            PullSaveState::NoPull => true,
            PullSaveState::Waiting => false,
            PullSaveState::Appended => is_new_client || is_new_second && may_append_repeats,
        };
        if needs_append {
            self.save_state = PullSaveState::Waiting;
        }
        (needs_append, is_new_client)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pull(version: &str) -> Pull {
        let version = ("npm".into(), "demo".to_owned(), version.to_owned());
        Pull { version, file_hash: None, begins_download: true, token_name: Some("team".into()) }
    }

    fn versions_in(path: &Path) -> Vec<String> {
        let table = PullTable::default();
        table.load(path).unwrap();
        let pulls = table.counts_for(&"npm:demo".parse().unwrap(), true);
        let mut versions: Vec<_> = pulls.into_iter().map(|(_, version, _)| version).collect();
        versions.sort();
        versions
    }

    #[test]
    fn pulls_outlast_an_upgrade_and_a_kill() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pulls");
        std::fs::write(&path, r#"[[["npm","demo","1"],{"count":1,"last_ms":5}]]"#).unwrap();
        let table = PullTable::default();
        table.load(&path).unwrap();
        for version in ["2", "3"] {
            table.count(&pull(version), None);
            table.append(&path).unwrap();
        }
        File::options().append(true).open(&path).unwrap().write_all(b"[[[").unwrap();
        assert_eq!(versions_in(&path), ["1", "2", "3"]);
    }

    #[test]
    fn a_repeated_pull_is_appended_once_a_second_while_the_file_is_short() {
        let mut version = CountedVersion::default();
        let pulls = [(1000, false), (1999, true), (2000, true), (3000, false)];
        let are_news = pulls.map(|(time_ms, has_room)| {
            let (is_news, _) = version.record(&pull("1"), None, time_ms, has_room);
            version.save_state = PullSaveState::Appended;
            is_news
        });
        assert_eq!(are_news, [true, false, true, false]);
    }

    #[test]
    fn a_failed_write_leaves_no_file_that_lacks_a_pull() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pulls");
        let table = PullTable::default();
        table.save(&path).unwrap();
        table.count(&pull("1"), None);
        std::fs::create_dir(path.with_extension("new")).unwrap();
        table.save(&path).unwrap_err();
        assert!(!path.exists() && table.is_save_due());
        std::fs::remove_dir(path.with_extension("new")).unwrap();
        table.append(&path).unwrap();
        assert_eq!(versions_in(&path), ["1"]);
    }

    #[test]
    fn the_latest_clients_of_all_members_are_listed_once() {
        let address = |number: u8| Some(IpAddr::from([10, 0, 0, number]));
        let mut members = [CountedVersion::default(), CountedVersion::default()];
        for (time, number) in (0..30).chain([29, 4]).enumerate() {
            members[time % 2].record(&pull("1"), address(number), time as u64, true);
        }
        let [mut all, other] = members.map(|member| member.stats(0, usize::MAX));
        all.add(&other);
        let listed: Vec<_> = all.clients.iter().map(|client| client.address).collect();
        let others = (0..30).rev().filter(|number| *number != 4);
        assert_eq!(listed, [4].into_iter().chain(others).map(address).collect::<Vec<_>>());
        assert_eq!(all.count, 32);
    }

    #[test]
    fn a_full_table_drops_its_oldest_clients_and_says_so() {
        let table = PullTable::default();
        let mut state = table.state.lock();
        for number in 0..=u32::try_from(MAX_ALL_CLIENTS).unwrap() {
            let pull = pull(&(number / 1000).to_string());
            let address = Some(IpAddr::from(number.to_be_bytes()));
            state.entry(pull.version.clone()).record(&pull, address, number.into(), true);
            state.count_clients(1);
        }
        assert_eq!(state.client_count, MAX_ALL_CLIENTS / 8 * 7);
        let dropped = |version| state.versions[&pull(version).version].clients.dropped_until_ms;
        assert_eq!(["0", "50", "51"].map(dropped), [Some(999), Some(50_000), None]);
    }
}
