//! What becomes of kept objects whose reads fail: once, for a while, or for good.
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use parking_lot::Mutex;
use straightway_buffer::Reason;
use straightway_testing::{offset_of, random_bytes, wait_until};

use crate::device::file::FileAccess;
use crate::device::{CacheFile, Device};
use crate::format::location::ExtentRole;
use crate::format::units::UNIT_BYTES;
use crate::open::open_on;
use crate::state::orphans::{Orphan, OrphanSearch};
use crate::{CacheError, Keep, KeepStem, Purge, RawDiskCache};

const KEY: &str = "kept";
/// A body in one extent, and one in parts.
const LENGTHS: [usize; 2] = [20_000, 1_500_000];
const WHOLE_DISK: Range<u64> = 0..u64::MAX;
const ALWAYS: u64 = u64::MAX;

/// A file that fails a number of reads of a range. Its flushes do nothing, because no power fails here.
struct Failing {
    file: CacheFile,
    range: Mutex<Range<u64>>,
    failures_left: AtomicU64,
    kind: io::ErrorKind,
}

impl Device for Failing {
    fn len(&self) -> u64 {
        self.file.len()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let range = self.range.lock().clone();
        if offset < range.end
            && range.start < offset + buffer.len() as u64
            && self.failures_left.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok()
        {
            return Err(io::Error::new(self.kind, "refused by the test"));
        }
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(buffer, offset)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

/// A cache with one kept object, which it has not read since its start.
struct Fixture {
    cache: RawDiskCache,
    device: Arc<Failing>,
    body: Vec<u8>,
    /// A file offset in the object's header, and one in its body.
    offsets: [u64; 2],
    _folder: tempfile::TempDir,
}

impl Fixture {
    async fn new(len: usize) -> Self {
        Self::with_others(len, &["other".to_owned()]).await
    }

    /// Also stores a small object under each of `keys`.
    async fn with_others(len: usize, keys: &[String]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("cache");
        let builder = RawDiskCache::builder(&path).size(16 << 20);
        let cache = builder.clone().open().await.expect("opens");
        let body = random_bytes(1, len);
        cache.store(KEY, body.clone().into()).await.expect("stored");
        for key in keys {
            cache.store(key, "body".into()).await.expect("stored");
        }
        let stems = vec![KeepStem { stem: KEY.to_owned(), bytes: len as u64 }];
        let keep = Keep { name: "name".into(), until_ms: Keep::FOREVER, stems, note: "".into() };
        cache.keep(keep).await.expect("kept");
        cache.close().await.expect("closed");
        drop(cache);

        let in_body = offset_of(&path, &body[10_000..10_032]);
        let file = CacheFile::open_existing(&path, FileAccess { portable: true }).expect("a file");
        let device = Arc::new(Failing {
            file,
            range: Mutex::default(),
            failures_left: 0.into(),
            kind: io::ErrorKind::Other,
        });
        let opened = open_on(builder.pin_wait(Duration::from_millis(200)), device.clone());
        let cache = opened.and_then(RawDiskCache::start).expect("opens");
        let catalog = &cache.engine().catalog;
        let header =
            catalog.index.find(catalog.hash(KEY)).expect("an entry").offset_units() * UNIT_BYTES;
        Self { cache, device, body, offsets: [header, in_body], _folder: folder }
    }

    fn fail(&self, range: Range<u64>, times: u64) {
        *self.device.range.lock() = range;
        self.device.failures_left.store(times, SeqCst);
    }

    async fn is_served(&self) -> bool {
        let Ok(Some(object)) = self.cache.open_expired(KEY).await else { return false };
        object.read(0..object.len(), Reason::SmallRead).await.is_ok_and(|read| read == self.body)
    }

    async fn assert_served_after_recovery(&self) {
        self.fail(0..0, 0);
        assert!(self.is_served().await, "{} bytes are lost", self.body.len());
    }
}

#[tokio::test]
async fn one_failure_costs_nothing_and_a_bad_sector_costs_its_object() {
    for len in LENGTHS {
        for (place, times) in [(0, 1), (1, 1), (0, ALWAYS), (1, ALWAYS)] {
            let fixture = Fixture::new(len).await;
            let offset = fixture.offsets[place];
            fixture.fail(offset..offset + 1, times);
            assert_eq!(fixture.is_served().await, times == 1, "{len} bytes, place {place}");
            assert_eq!(fixture.cache.body_len_upper_bound(KEY).is_some(), times == 1);
        }
    }
}

#[tokio::test]
async fn a_lookup_on_a_failing_disk_is_a_miss_only_if_the_key_is_not_kept() {
    let fixture = Fixture::new(LENGTHS[0]).await;
    fixture.fail(WHOLE_DISK, ALWAYS);
    assert!(matches!(
        fixture.cache.find_including_expired(KEY, false).await,
        Err(CacheError::Io { .. })
    ));
    assert!(matches!(fixture.cache.try_inspect(KEY), Err(CacheError::Io { .. })));
    assert!(matches!(fixture.cache.find_including_expired("other", false).await, Ok(None)));
    fixture.assert_served_after_recovery().await;
}

#[tokio::test]
async fn a_reader_on_a_failing_disk_drops_no_kept_body() {
    for len in LENGTHS {
        let fixture = Fixture::new(len).await;
        let object =
            fixture.cache.find_including_expired(KEY, false).await.expect("read").expect("stored");
        fixture.fail(WHOLE_DISK, ALWAYS);
        assert!(!fixture.is_served().await);
        assert!(object.prepare(0..object.len()).await.is_err());
        fixture.assert_served_after_recovery().await;
    }
}

#[tokio::test]
async fn a_kept_object_that_cannot_be_read_can_be_replaced() {
    let mut fixture = Fixture::new(LENGTHS[0]).await;
    // Not beyond the header, because the writer may read the last block of the segment.
    let header = fixture.offsets[0];
    fixture.fail(0..header + 1, ALWAYS);
    fixture.body.reverse();
    fixture.cache.store(KEY, fixture.body.clone().into()).await.expect("stored");
    fixture.assert_served_after_recovery().await;
}

#[tokio::test]
async fn a_walk_on_a_failing_disk_is_incomplete_and_drops_nothing() {
    let fixture = Fixture::new(LENGTHS[0]).await;
    fixture.fail(WHOLE_DISK, ALWAYS);
    assert!(crate::list::walk::walk(&fixture.cache.engine().reads, |_| true).is_err());
    fixture.assert_served_after_recovery().await;
}

#[tokio::test]
async fn eviction_spares_the_objects_whose_keys_it_cannot_read() {
    let fixture = Fixture::new(LENGTHS[1]).await;
    fixture.fail(WHOLE_DISK, ALWAYS);
    for number in 0..40 {
        if fixture.cache.store(&format!("other{number}"), vec![7; 1 << 20].into()).await.is_err() {
            break;
        }
    }
    fixture.assert_served_after_recovery().await;
}

#[tokio::test]
async fn the_search_after_a_crash_spares_the_parts_of_a_record_that_it_cannot_read() {
    let fixture = Fixture::new(LENGTHS[1]).await;
    let catalog = &fixture.cache.engine().catalog;
    let mut entries = Vec::new();
    (0..catalog.index.shard_count())
        .for_each(|shard| catalog.index.copy_shard(shard, &mut entries));
    let with_role = |role| entries.iter().filter(|(_, at)| at.role() == role).copied().collect();
    fixture.fail(WHOLE_DISK, ALWAYS);
    catalog.orphans.start_search(OrphanSearch {
        records: with_role(ExtentRole::Divided),
        parts: with_role(ExtentRole::Part),
        ..OrphanSearch::default()
    });
    // The turn of a further orphan shows that the search has ended.
    catalog.orphans.push(Orphan::Body { body: 0, parts: 0 });
    wait_until("the end of the search", || !catalog.orphans.has_waiting());
    fixture.assert_served_after_recovery().await;
    assert!(catalog.orphans.may_have_orphans(), "the next start has to search again");
}

#[tokio::test]
async fn a_bad_sector_is_reported_with_the_error_of_the_system() {
    let fixture = Fixture::new(LENGTHS[0]).await;
    let object =
        fixture.cache.find_including_expired(KEY, false).await.expect("read").expect("stored");
    let offset = fixture.offsets[1];
    fixture.fail(offset..offset + 1, ALWAYS);
    let outcome = object.prepare(0..object.len()).await;
    let Err(CacheError::Io { source, .. }) = &outcome else { panic!("{outcome:?}") };
    assert_eq!(source.to_string(), "refused by the test");
}

#[tokio::test]
async fn a_kept_object_that_cannot_be_read_can_be_removed_and_purged() {
    for is_purge in [false, true] {
        let fixture = Fixture::new(LENGTHS[0]).await;
        fixture.fail(WHOLE_DISK, ALWAYS);
        if is_purge {
            fixture.cache.purge(Purge::Key(KEY.into())).await.expect("purged");
        } else {
            assert!(fixture.cache.remove(KEY).await.expect("removed"));
        }
        fixture.fail(0..0, 0);
        assert!(!fixture.is_served().await);
    }
}

#[tokio::test]
async fn an_unreadable_area_costs_only_a_few_kept_objects() {
    let keys: Vec<_> = (0..16).map(|number| format!("{KEY}#{number}")).collect();
    let fixture = Fixture::with_others(LENGTHS[0], &keys).await;
    fixture.fail(fixture.cache.engine().catalog.layout.data_offset..u64::MAX, ALWAYS);
    let is_readable = |key: &str| fixture.cache.inspect(key, 0).is_some();
    let is_any_readable = || keys.iter().map(String::as_str).chain([KEY]).any(is_readable);
    assert!(!is_any_readable());
    fixture.fail(0..0, 0);
    assert!(is_any_readable(), "all 17 are dropped");
}

#[tokio::test]
async fn a_start_goes_on_without_a_keep_only_if_its_record_has_a_bad_sector() {
    for (kind, in_force) in [(io::ErrorKind::TimedOut, 1), (io::ErrorKind::Other, 0)] {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("cache");
        let builder = RawDiskCache::builder(&path).size(16 << 20);
        let cache = builder.clone().open().await.expect("opens");
        let name = "the name in the record";
        let stems = vec![KeepStem { stem: KEY.to_owned(), bytes: 1 }];
        let keep = Keep { name: name.into(), until_ms: Keep::FOREVER, stems, note: "".into() };
        cache.keep(keep).await.expect("kept");
        cache.close().await.expect("closed");
        drop(cache);

        let offset = offset_of(&path, name.as_bytes());
        let file = CacheFile::open_existing(&path, FileAccess { portable: true }).expect("a file");
        let range = Mutex::new(offset..offset + 1);
        let device = Arc::new(Failing { file, range, failures_left: ALWAYS.into(), kind });
        let start = || open_on(builder.clone(), device.clone()).and_then(RawDiskCache::start);
        if kind == io::ErrorKind::TimedOut {
            assert!(matches!(start(), Err(CacheError::Io { what: "reading the keeps", .. })));
            device.failures_left.store(0, SeqCst);
        }
        assert_eq!(start().expect("opens").keeps().len(), in_force, "{kind}");
    }
}
