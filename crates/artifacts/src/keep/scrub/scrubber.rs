//! [`Scrubber`]: verifies kept objects by reading them from this node's disks.
use std::collections::HashSet;
use std::iter::repeat_with;
use std::time::Duration;

use quick_cache::sync::Cache;
use straightway_cache::{CacheError, ReadBack};
use straightway_ledger::Text;
use straightway_proxy::clock::now_ms;
use straightway_proxy::key::{KeyForm, ResponseKey};
use tokio::sync::{Mutex, MutexGuard, OnceCell};
use tokio::time::{Instant, sleep};

use super::checks::CheckLog;
use super::schedule::{MAX_ROUND_TIME, ScrubPace, is_due};
use crate::cluster::{LastCheck, ReadBackCursor, ReadBackReport};
use crate::storage::KeepStorage;

/// The page size for listing keys.
const KEYS_PER_PAGE: usize = 1024;
/// How often the scrubber saves its progress, which bounds the work repeated after a restart.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// How often the scrubber checks for client activity.
const LOAD_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How long after the last client request the scrubber still treats the node as busy.
const CLIENT_ACTIVITY_WINDOW: Duration = Duration::from_secs(2);
/// Time limit for one request to verify objects on disk. When the limit is reached, the node responds with a cursor from which to resume,
/// so that the request does not time out.
const MAX_REQUEST_TIME: Duration = Duration::from_secs(3);
/// Maximum number of unreadable objects that one scrub round drops. If more are unreadable, the round drops none, because the cause may be
/// a temporary disk fault instead of bad sectors. Also limits the read retries of one on-demand verification.
const MAX_BAD_SECTORS: usize = 16;
/// Maximum number of attempts to verify one key on demand. A retry is needed if the object is moved, or replaced by a spare copy, during
/// the check.
const MAX_VERIFY_ATTEMPTS: usize = 4;
/// Maximum number of check times remembered for objects that are not kept.
const MAX_UNKEPT_CHECKS: usize = 65_536;

#[derive(Debug)]
pub(in crate::keep) struct Scrubber {
    storage: KeepStorage,
    /// The record of when each kept object was last verified. Loaded on first use, so that it does not delay startup.
    log: OnceCell<Mutex<CheckLog>>,
    /// When objects that are not kept were last verified, keyed by the ID of the stored copy. Such objects are verified only on demand.
    unkept_checks: Cache<u64, u32>,
    /// The timestamps from which [`Self::oldest_age`] computes how long kept objects have gone unverified.
    oldest: parking_lot::Mutex<OldestCheck>,
}

#[derive(Debug, Default)]
struct OldestCheck {
    checked: Option<u32>,
    /// When the scrubber first noticed kept objects that were never verified, in Unix seconds. Reset to `None` once no such object remains.
    unchecked_since: Option<u32>,
}

/// A key prefix that is due for verification, as `(oldest check time, prefix)`. The time is `None` if an object was never checked, which
/// sorts first.
type DueStem = (Option<u32>, Text);

/// The result of reading and verifying one chunk of an object.
enum StepOutcome {
    /// This many bytes were read and are intact.
    Intact(u64),
    /// The stored copy was corrupt, and the cache has dropped it.
    Damaged,
    /// The copy was removed or moved.
    Gone,
}

/// The state of one scrub round, which verifies the objects that are due.
struct ScrubRound {
    pace: ScrubPace,
    lookups: u64,
    counted: Instant,
    clients_until: Instant,
    saved: Instant,
    /// The objects whose check failed with an I/O error. Holds at most [`MAX_BAD_SECTORS`] + 1 entries.
    unreadable: Vec<ReadBack>,
}

impl Scrubber {
    pub(in crate::keep) fn new(storage: KeepStorage) -> Self {
        Self {
            storage,
            log: OnceCell::new(),
            unkept_checks: Cache::new(MAX_UNKEPT_CHECKS),
            oldest: parking_lot::Mutex::default(),
        }
    }

    /// Returns the longest time that any kept object has gone unverified. For objects that were never verified, the time counts from when
    /// the scrubber first noticed such objects.
    pub(in crate::keep) fn oldest_age(&self) -> Duration {
        let oldest = self.oldest.lock();
        let time = oldest.checked.into_iter().chain(oldest.unchecked_since).min();
        Duration::from_secs(time.map_or(0, |time| now_secs().saturating_sub(time)).into())
    }

    /// Verifies the objects that are due under the key prefixes `stems`, the most overdue first. Returns the time spent listing them.
    /// Cancel-safe.
    ///
    /// # Errors
    /// A disk does not answer.
    pub(in crate::keep) async fn run_round(
        &self,
        stems: impl Iterator<Item = Text>,
    ) -> Result<Duration, CacheError> {
        let started_at = Instant::now();
        let scan_result = self.find_due_stems(stems).await;
        let listing_time = started_at.elapsed();
        let is_unchecked = |stem: Option<&DueStem>| stem.is_some_and(|stem| stem.0.is_none());
        self.update_oldest(
            scan_result.as_ref().map_or(true, |due_stems| is_unchecked(due_stems.first())),
        )
        .await;
        let mut due_stems = scan_result?.into_iter();
        let mut round = ScrubRound::new(&self.storage);
        while started_at.elapsed() < listing_time + MAX_ROUND_TIME
            && let Some((_, stem)) = due_stems.next()
        {
            self.verify_due(&stem, &mut round).await?;
        }
        if round.unreadable.len() <= MAX_BAD_SECTORS {
            for mut object in std::mem::take(&mut round.unreadable) {
                object.drop_if_unreadable();
                self.verify_throttled(object, &mut round).await?;
            }
        }
        self.lock_log().await.save().await;
        self.update_oldest(
            is_unchecked(due_stems.as_slice().first()) || !round.unreadable.is_empty(),
        )
        .await;
        Ok(listing_time)
    }

    /// Verifies the objects under the key prefix `stem` at full speed, starting at `cursor`. If that takes more than a few seconds, returns
    /// early with a cursor. `sound_copies` has the sorted IDs of the copies that the caller has just read from the disk, which count as
    /// verified. Cancel-safe.
    ///
    /// # Errors
    /// A disk fails, or does not answer.
    pub(in crate::keep) async fn verify_stem(
        &self,
        stem: &str,
        cursor: Option<ReadBackCursor>,
        sound_copies: &[u64],
    ) -> Result<ReadBackReport, CacheError> {
        let started_at = Instant::now();
        let mut report = ReadBackReport::default();
        let mut retries = 0;
        let mut keys = StemKeys::new(stem, cursor.as_ref().map(|cursor| cursor.key.clone()));
        while let Some(key) = keys.next(&self.storage).await? {
            for mut object in repeat_with(|| self.object(&key)).take(MAX_VERIFY_ATTEMPTS).flatten()
            {
                let copy_id = object.copy_id();
                if sound_copies.binary_search(&copy_id).is_ok() {
                    self.record_check(&object).await;
                    break;
                }
                if let Some(cursor) = cursor.as_ref().filter(|cursor| cursor.copy == copy_id) {
                    object.seek(cursor.offset);
                }
                while let Some(offset) = object.position() {
                    if started_at.elapsed() >= MAX_REQUEST_TIME && report.bytes > 0 {
                        report.next =
                            Some(ReadBackCursor { key: key.clone(), copy: copy_id, offset });
                        return Ok(report);
                    }
                    let mut outcome = self.step(&mut object).await;
                    if matches!(outcome, Err(CacheError::Io { .. })) && retries < MAX_BAD_SECTORS {
                        retries += 1;
                        object.drop_if_unreadable();
                        outcome = self.step(&mut object).await;
                    }
                    let outcome = outcome?;
                    report.damaged += u64::from(matches!(outcome, StepOutcome::Damaged));
                    let StepOutcome::Intact(bytes) = outcome else { break };
                    report.bytes += bytes;
                }
                if object.position().is_none() {
                    break;
                }
            }
        }
        self.lock_log().await.save().await;
        Ok(report)
    }

    /// Returns the oldest verification time among the bodies under the key prefix `stem`. Ignores objects that hold only headers, because
    /// each revalidation rewrites them.
    ///
    /// # Errors
    /// A disk does not answer.
    pub(in crate::keep) async fn last_check(&self, stem: &str) -> Result<LastCheck, CacheError> {
        let responses = &self.storage.responses;
        if responses.is_kept_anywhere(stem) && !responses.is_kept(stem) {
            return Ok(LastCheck::Absent);
        }
        let mut oldest_slice = LastCheck::Absent;
        let mut oldest_response = LastCheck::Absent;
        let mut keys = StemKeys::new(stem, None);
        while let Some(key) = keys.next(&self.storage).await? {
            let parsed_key = ResponseKey::parse(&key);
            let Some(object) = self.object(&key).filter(|_| parsed_key.form != KeyForm::Name)
            else {
                continue;
            };
            let copy_id = object.copy_id();
            let checked_at =
                self.lock_log().await.time_of(copy_id).max(self.unkept_checks.get(&copy_id));
            let oldest =
                if parsed_key.is_slice() { &mut oldest_slice } else { &mut oldest_response };
            *oldest = checked_at.map_or(LastCheck::Never, LastCheck::At).min(*oldest);
        }
        Ok(if oldest_slice == LastCheck::Absent { oldest_response } else { oldest_slice })
    }

    /// Returns the stems (key prefixes) that have objects due for verification, the most overdue first.
    async fn find_due_stems(
        &self,
        stems: impl Iterator<Item = Text>,
    ) -> Result<Vec<DueStem>, CacheError> {
        let mut copy_ids = HashSet::new();
        let mut due_stems = Vec::new();
        for stem in stems {
            let mut keys = StemKeys::new(&stem, None);
            let mut oldest_check = None;
            while let Some(key) = keys.next(&self.storage).await? {
                let Some(copy_id) = self.kept_object(&key).map(|object| object.copy_id()) else {
                    continue;
                };
                let checked_at = self.lock_log().await.time_of(copy_id);
                if copy_ids.insert(copy_id) && is_due(checked_at, now_secs()) {
                    oldest_check = oldest_check.into_iter().chain([checked_at]).min();
                }
            }
            due_stems.extend(oldest_check.map(|checked_at| (checked_at, stem)));
            tokio::task::consume_budget().await;
        }
        self.lock_log().await.retain(&copy_ids);
        due_stems.sort_by_key(|(checked_at, _)| *checked_at);
        Ok(due_stems)
    }

    async fn verify_due(&self, stem: &str, round: &mut ScrubRound) -> Result<(), CacheError> {
        let mut keys = StemKeys::new(stem, None);
        while let Some(key) = keys.next(&self.storage).await? {
            let Some(object) = self.kept_object(&key) else { continue };
            let checked_at = self.lock_log().await.time_of(object.copy_id());
            if is_due(checked_at, now_secs()) {
                self.verify_throttled(object, round).await?;
            }
            if round.saved.elapsed() >= SAVE_INTERVAL {
                round.saved = Instant::now();
                self.lock_log().await.save().await;
            }
        }
        Ok(())
    }

    async fn verify_throttled(
        &self,
        mut object: ReadBack,
        round: &mut ScrubRound,
    ) -> Result<(), CacheError> {
        while object.position().is_some() {
            let started_at = Instant::now();
            let outcome = self.step(&mut object).await;
            let bytes = if let Ok(StepOutcome::Intact(bytes)) = outcome { bytes } else { 0 };
            let delay = round.pace.delay_after_read(
                started_at.elapsed(),
                bytes,
                round.has_clients(&self.storage),
            );
            if !delay.is_zero() {
                sleep(delay).await;
            }
            match outcome {
                Ok(StepOutcome::Intact(_)) => {}
                Ok(StepOutcome::Damaged | StepOutcome::Gone) => break,
                // Continue the round after an I/O error, because the next objects may be on a healthy disk.
                Err(CacheError::Io { .. }) => {
                    round.unreadable.truncate(MAX_BAD_SECTORS);
                    round.unreadable.push(object);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn step(&self, object: &mut ReadBack) -> Result<StepOutcome, CacheError> {
        match self.storage.watch.limit(self.storage.timeout, || object.step()).await {
            Ok(bytes) => {
                if object.position().is_none() {
                    self.record_check(object).await;
                }
                Ok(StepOutcome::Intact(bytes))
            }
            Err(CacheError::Corrupt { .. }) => Ok(StepOutcome::Damaged),
            Err(CacheError::PreconditionFailed { .. }) => Ok(StepOutcome::Gone),
            Err(error) => Err(error),
        }
    }

    async fn record_check(&self, object: &ReadBack) {
        if self.storage.disks.is_kept(object.key()) {
            self.lock_log().await.record(object.copy_id(), now_secs());
        } else {
            self.unkept_checks.insert(object.copy_id(), now_secs());
        }
    }

    fn object(&self, key: &str) -> Option<ReadBack> {
        self.storage.disks.disk_of(key).read_back(key)
    }

    /// Returns a handle for verifying the object at `key` on disk. Returns `None` if the object is absent, or if this node does not protect
    /// it from eviction.
    fn kept_object(&self, key: &str) -> Option<ReadBack> {
        self.object(key).filter(|_| self.storage.disks.is_kept(key))
    }

    async fn update_oldest(&self, has_unchecked: bool) {
        let checked_at = self.lock_log().await.oldest();
        let mut oldest_check = self.oldest.lock();
        let unchecked_since =
            has_unchecked.then(|| oldest_check.unchecked_since.unwrap_or_else(now_secs));
        *oldest_check = OldestCheck { checked: checked_at, unchecked_since };
    }

    async fn lock_log(&self) -> MutexGuard<'_, CheckLog> {
        let open = || async { Mutex::new(CheckLog::open(self.storage.checks_file.clone()).await) };
        self.log.get_or_init(open).await.lock().await
    }
}

impl ScrubRound {
    fn new(storage: &KeepStorage) -> Self {
        let disk_count = u32::try_from(storage.disks.active_caches().count()).unwrap_or(u32::MAX);
        let pace = ScrubPace { kept_bytes: storage.disks.kept_bytes(), disk_count };
        let now = Instant::now();
        Self {
            pace,
            lookups: lookup_count(storage),
            counted: now,
            clients_until: now,
            saved: now,
            unreadable: Vec::new(),
        }
    }

    fn has_clients(&mut self, storage: &KeepStorage) -> bool {
        let now = Instant::now();
        if now >= self.counted + LOAD_CHECK_INTERVAL {
            self.counted = now;
            if std::mem::replace(&mut self.lookups, lookup_count(storage)) != self.lookups {
                self.clients_until = now + CLIENT_ACTIVITY_WINDOW;
            }
        }
        now < self.clients_until
    }
}

/// Iterates in sorted order over the keys of one response: the key `STEM` itself, and all keys with the prefix `STEM#`.
struct StemKeys {
    prefix: String,
    listed: std::vec::IntoIter<String>,
    /// The cursor for listing the next page of keys, or `None` after the last page.
    last: Option<String>,
}

impl StemKeys {
    /// Creates an iterator that starts at `first_key`, or at `stem` if `first_key` is `None`.
    fn new(stem: &str, first_key: Option<String>) -> Self {
        let first_key = first_key.unwrap_or_else(|| stem.to_owned());
        Self {
            prefix: format!("{stem}#"),
            listed: vec![first_key.clone()].into_iter(),
            last: Some(first_key),
        }
    }

    async fn next(&mut self, storage: &KeepStorage) -> Result<Option<String>, CacheError> {
        if let Some(cursor) = self.last.take_if(|_| self.listed.len() == 0) {
            let after = Some(&*cursor).filter(|cursor| cursor.starts_with(&self.prefix));
            let keys = storage.sorted_keys(&self.prefix, after, KEYS_PER_PAGE).await?;
            self.last = keys.last().filter(|_| keys.len() == KEYS_PER_PAGE).cloned();
            self.listed = keys.into_iter();
        }
        Ok(self.listed.next())
    }
}

fn lookup_count(storage: &KeepStorage) -> u64 {
    let stats = storage.disks.stats();
    stats.hits + stats.misses
}

/// Seconds since the Unix epoch.
fn now_secs() -> u32 {
    u32::try_from(now_ms() / 1000).unwrap_or(u32::MAX)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use straightway_cache::{Disks, IoMode, Keep, KeepStem, RawDiskCache};
    use straightway_proxy::ResponseStore;
    use straightway_testing::random_bytes;
    use tempfile::TempDir;

    use super::*;

    const STEM: &str = "stem";

    /// Creates a scrubber with `objects` kept objects, and makes them unreadable by truncating the cache file.
    async fn with_unreadable(objects: usize) -> (Scrubber, TempDir) {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("cache");
        let builder = RawDiskCache::builder(&path).size(8 << 20).io(IoMode::Portable);
        let disks = Disks::from(builder.open().await.expect("a cache"));
        let stems = vec![KeepStem { stem: STEM.to_owned(), bytes: 1 << 20 }];
        let keep =
            Keep { name: STEM.to_owned(), until_ms: Keep::FOREVER, stems, note: Vec::new().into() };
        disks.keep(keep).await.expect("room");
        let body = random_bytes(1, 10_000);
        for number in 0..objects {
            disks
                .first()
                .store(&format!("{STEM}#{number}"), body.clone().into())
                .await
                .expect("room");
        }
        let responses = ResponseStore::new(disks.clone());
        responses.flush().await.expect("flushed");
        let first = memchr::memmem::find(&std::fs::read(&path).expect("a file"), &body[..32]);
        let file = std::fs::File::options().write(true).open(path).expect("a file");
        file.set_len(first.expect("a body") as u64).expect("cut off");
        let storage = KeepStorage {
            watch: disks.watch().clone(),
            disks,
            timeout: Duration::from_mins(1),
            responses,
            checks_file: folder.path().join("checks"),
        };
        (Scrubber::new(storage), folder)
    }

    fn objects_left(scrubber: &Scrubber) -> usize {
        (0..=MAX_BAD_SECTORS)
            .filter_map(|number| scrubber.object(&format!("{STEM}#{number}")))
            .count()
    }

    #[tokio::test]
    async fn a_round_drops_a_few_unreadable_objects_but_none_of_many() {
        for (objects, left) in [(MAX_BAD_SECTORS, 0), (MAX_BAD_SECTORS + 1, MAX_BAD_SECTORS + 1)] {
            let (scrubber, _folder) = with_unreadable(objects).await;
            scrubber.run_round([STEM.into()].into_iter()).await.expect("a round");
            assert_eq!(objects_left(&scrubber), left);
            assert_eq!(scrubber.oldest.lock().unchecked_since.is_some(), left > 0);
        }
    }

    #[tokio::test]
    async fn a_command_drops_a_few_objects_that_fail_a_second_read() {
        let (scrubber, _folder) = with_unreadable(MAX_BAD_SECTORS + 1).await;
        let outcome = scrubber.verify_stem(STEM, None, &[]).await;
        assert!(matches!(outcome, Err(CacheError::Io { .. })), "{outcome:?}");
        assert_eq!(objects_left(&scrubber), 1);
        assert_eq!(scrubber.verify_stem(STEM, None, &[]).await.expect("a report").damaged, 1);
    }
}
