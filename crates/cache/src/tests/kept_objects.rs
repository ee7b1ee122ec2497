//! Keeps on a real file: what stays, what that costs, and the limits.
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use straightway_testing::PATIENCE;

use crate::device::file::FileAccess;
use crate::device::{CacheFile, Device};
use crate::open::open_on;
use crate::segment::space::SegmentClass;
use crate::{CacheBuilder, CacheError, Keep, KeepStem, ManualClock, Purge, RawDiskCache};

const MIB: u64 = 1 << 20;

/// A file that counts its written bytes. Its flushes do nothing, because no power fails here.
struct Counting(CacheFile, Arc<Writes>);

#[derive(Default)]
struct Writes {
    bytes: AtomicU64,
    /// Runs before each write of the eviction thread.
    before_copy: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

impl Device for Counting {
    fn len(&self) -> u64 {
        self.0.len()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, buffer: &[u8], offset: u64) -> io::Result<()> {
        self.1.bytes.fetch_add(buffer.len() as u64, Ordering::Relaxed);
        if let Some(before_copy) = self.1.before_copy.get()
            && std::thread::current().name() == Some("sw-reclaim")
        {
            before_copy();
        }
        self.0.write_at(buffer, offset)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

struct Fixture {
    cache: RawDiskCache,
    builder: CacheBuilder,
    clock: Arc<ManualClock>,
    written: Arc<Writes>,
    stored: AtomicU64,
    _dir: tempfile::TempDir,
}

impl Fixture {
    async fn new(size: u64) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let clock = Arc::new(ManualClock::new(1000));
        let builder = RawDiskCache::builder(dir.path().join("cache")).size(size);
        let builder = builder.clock(clock.clone()).pin_wait(PATIENCE);
        builder.clone().open().await.expect("formatted").close().await.expect("closed");
        let written = Arc::default();
        let cache = Self::open(&builder, &written);
        Self { cache, builder, clock, written, stored: 0.into(), _dir: dir }
    }

    fn open(builder: &CacheBuilder, written: &Arc<Writes>) -> RawDiskCache {
        let file = CacheFile::open_existing(&builder.path, FileAccess { portable: true });
        let device = Arc::new(Counting(file.expect("a file"), written.clone()));
        open_on(builder.clone(), device).and_then(RawDiskCache::start).expect("opens")
    }

    /// Closes the cache, and opens it with the settings of now. The simulator has the crashes.
    async fn restart(mut self) -> Self {
        self.cache.close().await.expect("closed");
        drop(self.cache);
        self.cache = Self::open(&self.builder, &self.written);
        self
    }

    async fn store(&self, key: &str, len: u64) {
        let body = vec![7; usize::try_from(len).expect("small")];
        self.cache.store(key, body.into()).await.expect("stored");
    }

    /// Stores new objects that no keep covers. Returns the bytes that were written to the file for each hundred of theirs.
    async fn traffic(&self, count: u64, len: u64) -> u64 {
        let before = self.written.bytes.load(Ordering::Relaxed);
        for _ in 0..count {
            self.store(&format!("other/{}", self.stored.fetch_add(1, Ordering::Relaxed)), len)
                .await;
        }
        (self.written.bytes.load(Ordering::Relaxed) - before) * 100 / (count * len)
    }

    async fn found(&self, start: &str, numbers: Range<u64>) -> u64 {
        let mut found = 0;
        for number in numbers {
            found +=
                u64::from(self.cache.contains(&format!("{start}{number}")).await.expect("read"));
        }
        found
    }
}

fn keep(name: &str, stem: &str, bytes: u64) -> Keep {
    let stems = vec![KeepStem { stem: stem.to_owned(), bytes }];
    Keep { name: name.to_owned(), until_ms: Keep::FOREVER, stems, note: "note".into() }
}

#[tokio::test]
async fn mixed_objects_are_copied_once_and_stay_until_their_keep_ends() {
    let fixture = Fixture::new(32 * MIB).await;
    for number in 0..40 {
        fixture.store(&format!("a#b#large{number}"), 350_000).await;
        fixture.store(&format!("a#b#small{number}"), 20_000).await;
        fixture.store(&format!("a#bc{number}"), 150_000).await;
    }
    let made = Keep { until_ms: 2000, ..keep("model", "a#b", 40 * 370_000) };
    fixture.cache.keep(made.clone()).await.expect("kept");
    fixture.traffic(32, MIB).await;
    let fixture = fixture.restart().await;
    let written = fixture.traffic(48, MIB).await;
    assert!(written < 125, "headers of parts take an eighth here, and copies nothing: {written}");
    assert_eq!(fixture.cache.read_keep("model").await.expect("read"), Some(made));
    assert_eq!(
        (fixture.found("a#b#large", 0..40).await, fixture.found("a#b#small", 0..40).await),
        (40, 40)
    );
    assert!(fixture.found("a#bc", 0..40).await < 5);
    assert_eq!(
        ["a#b", "a#b#", "a#bc", "a"].map(|key| fixture.cache.kept_until(key).is_some()),
        [true, true, false, false]
    );
    fixture.clock.advance(1000);
    assert_eq!((fixture.cache.keeps(), fixture.cache.kept_bytes()), (Vec::new(), 0));
    fixture.traffic(48, MIB).await;
    assert!(fixture.found("a#b#large", 0..40).await < 20);
}

#[tokio::test]
async fn a_cache_that_keeps_all_it_can_goes_on_storing_and_purging() {
    let fixture = Fixture::new(128 * MIB).await;
    fixture.traffic(30, 4 * MIB).await;
    fixture.cache.keep(keep("all", "kept", 80 * MIB)).await.expect("five eighths of the file");
    fixture.cache.keep(keep("again", "kept", 80 * MIB)).await.expect("a stem counts once");
    let refused = fixture.cache.keep(keep("more", "more", 8 * MIB)).await;
    let Err(CacheError::KeepTooLarge { size, .. }) = refused else { panic!("{refused:?}") };
    for number in 0..20 {
        fixture.store(&format!("kept#{number}"), 4 * MIB).await;
        fixture.traffic(1, 500_000).await;
    }
    fixture.traffic(10, 10_000).await;
    let written = fixture.traffic(40, MIB).await;
    assert!(written < 115, "{written}");
    assert_eq!(
        (fixture.found("kept#", 0..20).await, fixture.found("other/", 97..100).await),
        (20, 3)
    );
    let too_long =
        fixture.cache.writer("long", Some(30 * MIB), crate::StoreOptions::default()).await;
    assert!(matches!(too_long, Err(CacheError::NoSpace { .. })), "{too_long:?}");
    drop(too_long);

    fixture.cache.purge(Purge::All).await.expect("purged");
    assert_eq!(fixture.found("kept#", 0..20).await, 0);
    assert!(fixture.cache.release("again").await.expect("released"));
    assert!(!fixture.cache.release("again").await.expect("released"));
    let Fixture { cache, builder, .. } = fixture;
    cache.close().await.expect("closed");
    drop(cache);
    let grown = builder.size(size).open().await.expect("opens");
    grown.keep(keep("more", "more", 8 * MIB)).await.expect("the size in the error suffices");
    assert_eq!(
        grown.keeps().iter().map(|keep| &keep.name[..]).collect::<Vec<_>>(),
        ["all", "more"]
    );
}

#[tokio::test]
async fn kept_objects_outlast_a_full_index_and_a_start_with_a_smaller_one() {
    let mut fixture = Fixture::new(8 * MIB).await;
    let stems = (0..100).map(|n| KeepStem { stem: format!("kept{n}"), bytes: 100 }).collect();
    let many = Keep { stems, note: vec![1; 200_000].into(), ..keep("many", "", 0) };
    fixture.cache.keep(many.clone()).await.expect("kept");
    for number in 0..100 {
        fixture.store(&format!("kept{number}"), 100).await;
        fixture.traffic(4, 3000).await;
    }
    fixture.builder.index_memory = Some(300 * 18);
    let fixture = fixture.restart().await;
    fixture.traffic(500, 3000).await;
    assert!(fixture.cache.stats().index_evictions > 500);
    assert_eq!(fixture.found("kept", 0..100).await, 100);
    assert!(fixture.cache.read_keep("many").await.expect("read") == Some(many));
    let stems = (0..200).map(|n| KeepStem { stem: format!("more{n}"), bytes: 1 }).collect();
    let refused = fixture.cache.keep(Keep { stems, ..keep("more", "", 0) }).await;
    assert!(matches!(refused, Err(CacheError::KeepOverLimit { .. })), "{refused:?}");
}

#[tokio::test]
async fn a_stem_that_covers_far_more_than_was_declared_does_not_take_the_cache() {
    let fixture = Fixture::new(16 * MIB).await;
    fixture.cache.keep(keep("honest", "honest", 4 * MIB)).await.expect("kept");
    fixture.cache.keep(keep("growing", "growing", 1000)).await.expect("kept");
    for number in 0..600 {
        fixture.store(&format!("growing#{number}"), 50_000).await;
        if number >= 584 {
            fixture.store(&format!("honest#{}", number - 584), MIB / 4).await;
        }
    }
    fixture.traffic(64, MIB / 4).await;
    assert_eq!(fixture.found("honest#", 0..16).await, 16);
}

#[tokio::test]
async fn a_stem_of_unknown_size_leaves_room_for_the_margin_of_another() {
    let fixture = Fixture::new(64 * MIB).await;
    fixture.cache.keep(keep("sized", "sized", 29 * MIB)).await.expect("kept");
    fixture.cache.keep(keep("unknown", "unknown", 0)).await.expect("kept");
    for (stem, count) in [("unknown", 56), ("sized", 32)] {
        for number in 0..count {
            fixture.store(&format!("{stem}#{number}"), MIB).await;
        }
    }
    fixture.traffic(8, MIB).await;
    assert_eq!(fixture.found("sized#", 0..32).await, 32);
}

#[tokio::test]
async fn unfinished_kept_bodies_count_when_kept_objects_fill_the_file() {
    let fixture = Fixture::new(64 * MIB).await;
    fixture.cache.keep(keep("sized", "sized", 29 * MIB)).await.expect("kept");
    fixture.cache.keep(keep("unknown", "unknown", 0)).await.expect("kept");
    let segments = &fixture.cache.engine().catalog.segments;
    let _unfinished = segments.try_reserve(SegmentClass::LargeKept, 5 * MIB, 4096).expect("room");
    for (stem, count) in [("sized", 32), ("unknown", 20)] {
        for number in 0..count {
            fixture.store(&format!("{stem}#{number}"), MIB).await;
        }
    }
    assert_eq!(fixture.found("sized#", 0..32).await, 32);
}

#[tokio::test]
async fn writers_leave_eviction_the_room_into_which_it_copies_kept_objects() {
    let fixture = Fixture::new(64 * MIB).await;
    // Each segment gets kept objects, so none can be freed without a copy.
    for number in 0..200 {
        fixture.store(&format!("kept#{number}"), 100_000).await;
        fixture.traffic(1, 100_000).await;
    }
    fixture.cache.keep(keep("kept", "kept", 24 * MIB)).await.expect("kept");
    let segments = fixture.cache.engine().catalog.segments.clone();
    let fewest_free = Arc::new(AtomicU64::new(u64::MAX));
    let seen_free = fewest_free.clone();
    let copies = AtomicU64::new(0);
    let greedy_writer = move || {
        if copies.fetch_add(1, Ordering::Relaxed) < 8 {
            while segments.try_reserve(SegmentClass::LargeKept, 64 << 10, 4096).is_some() {}
            seen_free.fetch_min(segments.space.lock().map.free_regions().into(), Ordering::Relaxed);
        }
    };
    assert!(fixture.written.before_copy.set(Box::new(greedy_writer)).is_ok());
    fixture.traffic(24, MIB).await;
    let fewest_free = fewest_free.load(Ordering::Relaxed);
    assert!((1..=3).contains(&fewest_free), "{fewest_free} of 3 spare regions were left");
    assert_eq!(fixture.found("kept#", 0..200).await, 200);
}

#[tokio::test]
async fn every_slot_holds_a_keep_and_is_reused_after_a_release_or_an_end() {
    let fixture = Fixture::new(8 * MIB).await;
    let max_keeps = fixture.cache.engine().catalog.layout.capacity() / (16 << 10);
    let numbered = |n: u64| Keep { until_ms: 2000 + n, ..keep(&format!("k{n}"), "shared", n) };
    for number in 0..max_keeps {
        fixture.cache.keep(numbered(number)).await.expect("kept");
    }
    let refused = fixture.cache.keep(numbered(max_keeps)).await;
    assert!(matches!(refused, Err(CacheError::KeepOverLimit { what: "keeps", .. })), "{refused:?}");
    fixture.cache.keep(numbered(50)).await.expect("replaced");
    assert!(fixture.cache.release(&numbered(max_keeps - 1).name).await.expect("released"));
    assert_eq!(fixture.cache.kept_until("shared#1"), Some(2000 + max_keeps - 2));
    let before = (fixture.cache.keeps(), fixture.cache.kept_bytes());
    let fixture = fixture.restart().await;
    assert_eq!((fixture.cache.keeps(), fixture.cache.kept_bytes()), before);
    fixture.clock.advance(1009);
    for number in max_keeps - 1..max_keeps + 10 {
        fixture.cache.keep(numbered(number)).await.expect("kept");
    }
    let fixture = fixture.restart().await;
    // A read does not wait for a change.
    let _changing = fixture.cache.engine().keep_records.lock().await;
    for number in 0..max_keeps + 10 {
        let found = fixture.cache.read_keep(&numbered(number).name).await.expect("read");
        assert_eq!(found, (number >= 10).then(|| numbered(number)));
    }
}

#[tokio::test]
async fn a_keep_is_readable_while_it_is_replaced_and_its_slot_is_reused() {
    let fixture = Fixture::new(16 * MIB).await;
    fixture.cache.keep(keep("one", "stem", 0)).await.expect("kept");
    let writing = async {
        for bytes in 1..=100 {
            fixture.cache.keep(keep("one", "stem", bytes)).await.expect("replaced");
            fixture.cache.keep(keep("other", "stem", 0)).await.expect("kept");
        }
    };
    let reading = async {
        let mut latest = 0;
        while latest < 100 {
            let found = fixture.cache.read_keep("one").await.expect("read").expect("a keep");
            assert!(found.name == "one" && found.stems[0].bytes >= latest, "{found:?}");
            latest = found.stems[0].bytes;
        }
    };
    tokio::join!(writing, reading);
}
