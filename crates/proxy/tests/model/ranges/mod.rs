//! Clients that put a file together from ranges, on one node and across members. They repeat a range that fails, and check no digest.
mod site;

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use http::StatusCode;
use http_body_util::BodyExt as _;
use site::{Fault, LEN, Site, WRONG_AT};

/// With these slices, a cluster stripes the file.
const SHORT_SLICE: u64 = 256 << 10;
/// With these it does not, and short ranges go past the cache.
const LONG_SLICE: u64 = 2 << 20;
/// Members and slices.
const SITES: [(u64, u64); 3] = [(1, SHORT_SLICE), (3, SHORT_SLICE), (3, LONG_SLICE)];

const START: Range<usize> = 0..WRONG_AT - 100_000;
const FAULTY: Range<usize> = START.end..WRONG_AT + 9;
const MIDDLE: Range<usize> = FAULTY.end..LEN - 50_000;
const END: Range<usize> = MIDDLE.end..LEN;

#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Right,
    Wrong,
    Refused,
}

/// Reads ranges in order. Each request goes to the next member, and keeps the bytes of one that was cut.
async fn read(site: &Site, mut at: usize, ranges: &[Range<usize>]) -> Outcome {
    let mut outcome = Outcome::Right;
    for range in ranges {
        let mut got = Vec::new();
        while got.len() < range.len() {
            assert!(at < 20, "{range:?} is cut again and again");
            let mut response =
                site.get(at, Some(&(range.start + got.len()..range.end)), true).await;
            if response.status() == StatusCode::PRECONDITION_FAILED {
                return Outcome::Refused;
            }
            assert_eq!(response.status(), StatusCode::PARTIAL_CONTENT);
            while let Some(Ok(frame)) = response.frame().await {
                got.extend_from_slice(frame.data_ref().expect("bytes"));
            }
            at += 1;
        }
        if got != site.file[range.clone()] {
            outcome = Outcome::Wrong;
        }
    }
    outcome
}

/// Reads as a client that checks the digest itself.
async fn read_plainly(site: &Site, at: usize, bytes: Option<&Range<usize>>) {
    let body = site.get(at, bytes, false).await.collect().await.expect("a body").to_bytes();
    assert!(body == site.file[bytes.cloned().unwrap_or(0..LEN)]);
}

/// Lets fills and checks end. The clock is not the real one.
async fn settle(site: &Site) {
    for _ in 0..3 {
        for (cache, _) in &site.disks {
            cache.store("barrier", bytes::Bytes::new()).await.expect("a store");
        }
        // Pause: it moves the clock of the test, which waits while any thread has work.
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

async fn lose_faulty_slice(site: &Site, slice_len: u64) {
    settle(site).await;
    for (cache, slices) in &site.disks {
        slices.lose(cache, 1 << (WRONG_AT as u64 / slice_len)).await;
    }
}

#[test]
fn a_herd_fetches_and_hashes_a_cold_file_once() {
    Site::run(3, SHORT_SLICE, async |site| {
        let ranges = [START, FAULTY, MIDDLE, END];
        for _ in 0..2 {
            let outcomes = join_all((0..3).map(|at| read(site, at, &ranges))).await;
            assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Right));
            settle(site).await;
        }
        assert_eq!(site.hashed_files(), 1);
        assert!(*site.sent.lock() < LEN + 9);
    });
}

#[test]
fn a_whole_file_is_fetched_once_and_its_ranges_are_then_hits() {
    for (members, slice_len) in SITES {
        Site::run(members, slice_len, async |site| {
            read_plainly(site, 1, None).await;
            assert!(members == 1 || *site.sent.lock() < LEN + 9);
            settle(site).await;
            let hashed = site.hashed_files();
            assert_eq!(read(site, 0, &[END, FAULTY, START, MIDDLE]).await, Outcome::Right);
            assert_eq!(site.hashed_files(), hashed);
        });
    }
}

#[test]
fn one_member_verifies_a_file_that_plain_ranges_have_striped() {
    Site::run(3, SHORT_SLICE, async |site| {
        for (at, bytes) in [START, FAULTY, MIDDLE.start..LEN].iter().enumerate() {
            read_plainly(site, at, Some(bytes)).await;
        }
        settle(site).await;
        assert!(site.disks.iter().all(|(_, slices)| slices.has_any()));
        assert_eq!(site.hashed_files(), 1);
    });
}

#[test]
fn a_wrong_byte_ends_the_download_and_a_later_one_succeeds() {
    for (members, slice_len) in SITES {
        for (fault, ranges) in [
            (Fault::Once, [START, FAULTY, MIDDLE, END]),
            (Fault::Always, [END, MIDDLE, FAULTY, START]),
        ] {
            Site::run(members, slice_len, async |site| {
                *site.fault.lock() = fault;
                assert_eq!(
                    read(site, 0, &ranges).await,
                    Outcome::Refused,
                    "{members} {slice_len} {fault:?}"
                );
                settle(site).await;
                *site.fault.lock() = Fault::Never;
                // A request that was under way at the verdict may have stored the wrong slice again.
                lose_faulty_slice(site, slice_len).await;
                tokio::time::advance(Duration::from_mins(3)).await;
                assert_eq!(
                    read(site, 0, &ranges).await,
                    Outcome::Right,
                    "{members} {slice_len} {fault:?}"
                );
            });
        }
    }
}

#[test]
fn a_wrong_range_that_was_never_stored_ends_the_download() {
    Site::run(1, LONG_SLICE, async |site| {
        *site.fault.lock() = Fault::ShortRanges;
        assert_eq!(read(site, 0, &[FAULTY]).await, Outcome::Wrong);
        assert_eq!(read(site, 0, &[END]).await, Outcome::Refused);
    });
}

#[test]
fn a_wrong_slice_ends_the_download_although_it_is_lost_and_the_file_verified() {
    for (members, slice_len) in SITES {
        Site::run(members, slice_len, async |site| {
            *site.fault.lock() = Fault::Once;
            assert_eq!(read(site, 1, &[FAULTY]).await, Outcome::Wrong);
            lose_faulty_slice(site, slice_len).await;
            read_plainly(site, 0, None).await;
            settle(site).await;
            if members > 1 {
                site.restart(1);
            }
            assert_eq!(read(site, 1, &[END]).await, Outcome::Refused, "{members} {slice_len}");
        });
    }
}

#[test]
fn a_slice_that_returns_wrong_after_the_end_was_sent_ends_the_download() {
    for members in [1, 3] {
        Site::run(members, SHORT_SLICE, async |site| {
            read_plainly(site, 0, None).await;
            settle(site).await;
            assert_eq!(read(site, 0, &[END, MIDDLE, START]).await, Outcome::Right);
            lose_faulty_slice(site, SHORT_SLICE).await;
            if members > 1 {
                site.restart(0);
            }
            // With a second gap, the slice does not complete the stored file.
            for (cache, slices) in &site.disks {
                slices.lose(cache, 1).await;
            }
            *site.fault.lock() = Fault::Once;
            assert_eq!(read(site, 1, &[FAULTY]).await, Outcome::Refused, "{members}");
        });
    }
}

#[test]
fn a_wrong_slice_from_before_a_restart_ends_the_download() {
    Site::run(1, SHORT_SLICE, async |site| {
        *site.fault.lock() = Fault::Once;
        assert_eq!(read(site, 0, &[START, FAULTY]).await, Outcome::Wrong);
        settle(site).await;
        site.restart(0);
        assert_eq!(read(site, 0, &[MIDDLE, END]).await, Outcome::Refused);
    });
}

#[test]
fn a_wrong_whole_download_cannot_be_resumed_at_another_member() {
    Site::run(3, LONG_SLICE, async |site| {
        *site.fault.lock() = Fault::Once;
        drop(site.get(0, None, true).await.collect().await);
        settle(site).await;
        assert_eq!(read(site, 2, &[END]).await, Outcome::Refused);
    });
}
