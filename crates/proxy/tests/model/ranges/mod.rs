//! Clients that put a file together from ranges, on one node and across members. They repeat a range that fails, and check no digest.
mod fleet;
mod resumed;
mod site;
mod waiting;
mod xet;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use http::StatusCode;
use http_body_util::BodyExt as _;
use site::{Fault, LEN, Site, WRONG_AT};

/// A slice length with which a cluster stripes the file.
const SHORT_SLICE: u64 = 256 << 10;
/// A slice length with which the file is not striped, and short ranges go past the cache.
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
    Unavailable,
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
            match response.status() {
                StatusCode::PRECONDITION_FAILED => return Outcome::Refused,
                StatusCode::SERVICE_UNAVAILABLE => return Outcome::Unavailable,
                status => assert_eq!(status, StatusCode::PARTIAL_CONTENT),
            }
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

/// Reads without a range, and checks no digest.
async fn read_whole(site: &Site, at: usize) {
    let body = site.get(at, None, true).await.collect().await.expect("a body").to_bytes();
    assert!(body == site.file);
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

/// Waits for the verdict on a complete file. The clock runs on while checks use sockets, so no fixed time is enough.
async fn finish_checks(site: &Site) {
    for _ in 0..200 {
        settle(site).await;
        if !site.has_background_tasks() {
            return;
        }
    }
    panic!("the checks have not ended within two minutes of the test's clock");
}

async fn lose_faulty_slice(site: &Site, slice_len: u64) {
    settle(site).await;
    for (cache, slices) in &site.disks {
        slices.lose(cache, 1 << (WRONG_AT as u64 / slice_len)).await;
    }
}

/// Afterwards a single node has only its journal, and a member has only the other members.
fn crash(site: &Arc<Site>, at: usize) {
    if site.disks.len() == 1 { site.restart(0) } else { site.restart_without_data(at) }
}

/// Reads from the first byte, and leaves after the wrong one, before any digest is known.
async fn leave_with_wrong_byte(site: &Site, bytes: Option<&Range<usize>>) {
    *site.fault.lock() = Fault::Always;
    site.withholds_end.send_replace(true);
    let mut response = site.get(0, bytes, true).await;
    let mut got = Vec::new();
    while got.len() <= WRONG_AT {
        let frame = response.frame().await.expect("a frame").expect("no cut");
        got.extend_from_slice(frame.data_ref().expect("bytes"));
    }
    assert_ne!(got[WRONG_AT], site.file[WRONG_AT]);
    *site.fault.lock() = Fault::Never;
}

#[test]
fn a_herd_fetches_and_hashes_a_cold_file_once() {
    Site::run(3, SHORT_SLICE, async |site| {
        let ranges = [START, FAULTY, MIDDLE, END];
        for _ in 0..2 {
            let outcomes = join_all((0..3).map(|at| read(site, at, &ranges))).await;
            assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Right));
            finish_checks(site).await;
        }
        assert_eq!(site.hashed_files(), 1);
        assert!(*site.sent.lock() < LEN + 9);
    });
}

#[test]
fn a_whole_file_is_fetched_once_and_its_ranges_are_then_hits() {
    for (members, slice_len) in SITES {
        Site::run(members, slice_len, async |site| {
            read_whole(site, 1).await;
            assert!(members == 1 || *site.sent.lock() < LEN + 9);
            finish_checks(site).await;
            let hashed = site.hashed_files();
            read_whole(site, 0).await;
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
        finish_checks(site).await;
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
fn a_slow_client_meets_the_refusal_after_its_cut() {
    for delay in [100, 180].map(Duration::from_secs) {
        Site::run(1, SHORT_SLICE, async |site| {
            *site.fault.lock() = Fault::Once;
            assert_eq!(read(site, 0, &[FAULTY]).await, Outcome::Wrong);
            let slow = site.get(0, Some(&START), true).await;
            assert_eq!(read(site, 0, &[END]).await, Outcome::Refused);
            lose_faulty_slice(site, SHORT_SLICE).await;
            tokio::time::advance(delay).await;
            assert!(slow.collect().await.is_err());
            tokio::time::advance(Duration::from_mins(1)).await;
            assert_eq!(read(site, 0, &[START]).await, Outcome::Refused, "{delay:?}");
        });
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
            crash(site, 1);
            assert_eq!(read(site, 1, &[END]).await, Outcome::Refused, "{members} {slice_len}");
        });
    }
}

#[test]
fn a_slice_that_returns_wrong_after_the_end_was_sent_ends_the_download() {
    for members in [1, 3] {
        Site::run(members, SHORT_SLICE, async |site| {
            read_plainly(site, 0, None).await;
            finish_checks(site).await;
            assert_eq!(read(site, 0, &[END, MIDDLE, START]).await, Outcome::Right);
            lose_faulty_slice(site, SHORT_SLICE).await;
            crash(site, 0);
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
        site.restart_without_data(0);
        assert_eq!(read(site, 0, &[MIDDLE, END]).await, Outcome::Refused);
    });
}

#[test]
fn a_wrong_response_that_a_crash_has_cut_cannot_be_resumed() {
    for members in [1, 3] {
        for bytes in [None, Some(0..LEN - 1)] {
            Site::run(members, SHORT_SLICE, async |site| {
                leave_with_wrong_byte(site, bytes.as_ref()).await;
                crash(site, 0);
                lose_faulty_slice(site, SHORT_SLICE).await;
                site.withholds_end.send_replace(false);
                assert_eq!(
                    read(site, 0, &[MIDDLE, END]).await,
                    Outcome::Refused,
                    "{members} {bytes:?}"
                );
            });
        }
    }
}

#[test]
fn a_right_download_outlasts_a_restart_of_all_members() {
    for members in [1, 3] {
        Site::run(members, SHORT_SLICE, async |site| {
            assert_eq!(read(site, 0, &[START, FAULTY]).await, Outcome::Right);
            settle(site).await;
            (0..site.disks.len()).for_each(|at| site.restart(at));
            assert_eq!(read(site, 0, &[MIDDLE, END]).await, Outcome::Right);
        });
    }
}

#[test]
fn the_whole_file_can_be_read_while_its_ranges_are_refused() {
    Site::run(1, SHORT_SLICE, async |site| {
        *site.fault.lock() = Fault::Once;
        assert_eq!(read(site, 0, &[FAULTY, END]).await, Outcome::Refused);
        lose_faulty_slice(site, SHORT_SLICE).await;
        read_whole(site, 0).await;
        site.restart(0);
        assert_eq!(read(site, 0, &[START]).await, Outcome::Refused);
    });
}

#[test]
fn a_member_copies_a_file_that_is_often_read_whole() {
    Site::run(3, LONG_SLICE, async |site| {
        read_plainly(site, 0, None).await;
        for is_relayed in [true, true, true, false] {
            finish_checks(site).await;
            let response = site.get(1, Some(&(0..LEN)), true).await;
            let status =
                format!("{:?}", Vec::from_iter(response.headers().get_all("cache-status")));
            assert_eq!(status.contains("other-member"), is_relayed, "{status}");
            assert!(response.collect().await.expect("a body").to_bytes() == site.file);
        }
    });
}

#[test]
fn a_member_that_has_missed_wrong_bytes_does_not_complete_their_download() {
    for is_restarted in [false, true] {
        Site::run(3, SHORT_SLICE, async |site| {
            *site.cut_off.lock() = vec![1];
            *site.fault.lock() = Fault::Once;
            assert_eq!(read(site, 0, &[FAULTY]).await, Outcome::Wrong);
            lose_faulty_slice(site, SHORT_SLICE).await;
            // This settles only the tracker of the member that is cut off.
            assert_eq!(read(site, 1, &[START]).await, Outcome::Right);
            read_whole(site, 1).await;
            finish_checks(site).await;
            assert_eq!(read(site, 1, &[END]).await, Outcome::Unavailable);
            site.cut_off.lock().clear();
            if is_restarted {
                site.restart(1);
            }
            assert_eq!(read(site, 1, &[END]).await, Outcome::Refused, "{is_restarted}");
        });
    }
}

#[test]
fn a_member_without_a_quorum_sends_no_unverified_byte() {
    Site::run(3, SHORT_SLICE, async |site| {
        *site.cut_off.lock() = vec![1];
        *site.fault.lock() = Fault::Always;
        let mut response = site.get(1, Some(&FAULTY), true).await;
        assert!(response.frame().await.expect("a cut").is_err());
    });
}

#[test]
fn a_right_download_completes_at_a_member_that_was_cut_off() {
    Site::run(3, SHORT_SLICE, async |site| {
        *site.cut_off.lock() = vec![1];
        assert_eq!(read(site, 0, &[START, FAULTY, MIDDLE]).await, Outcome::Right);
        site.cut_off.lock().clear();
        assert_eq!(read(site, 1, &[END]).await, Outcome::Right);
    });
}

#[test]
fn a_frozen_member_does_not_delay_the_end_of_a_verified_file() {
    Site::run(3, SHORT_SLICE, async |site| {
        read_whole(site, 0).await;
        finish_checks(site).await;
        *site.frozen.lock() = Some(1);
        assert_eq!(read(site, 0, &[END]).await, Outcome::Right);
    });
}

#[test]
fn a_checksum_from_a_member_of_the_same_minority_releases_no_byte() {
    Site::run(5, SHORT_SLICE, async |site| {
        *site.cut_off.lock() = vec![0, 1];
        site.withholds_end.send_replace(true);
        for at in 0..2 {
            let mut response = site.get(at, Some(&FAULTY), true).await;
            let first = tokio::time::timeout(Duration::from_secs(5), response.frame()).await;
            assert!(!matches!(first, Ok(Some(Ok(_)))), "{at}");
        }
    });
}

#[test]
fn a_range_does_not_wait_for_the_whole_file_after_one_missed_round() {
    Site::run(3, SHORT_SLICE, async |site| {
        *site.cut_off.lock() = vec![1];
        site.withholds_end.send_replace(true);
        let mut lost_calls = site.lost_calls.subscribe();
        let reconnect = async {
            drop(lost_calls.wait_for(|count| *count >= 2).await);
            site.cut_off.lock().clear();
        };
        let response = site.get(1, Some(&FAULTY), true).await;
        let (body, ()) = join(response.collect(), reconnect).await;
        assert!(body.expect("no cut").to_bytes() == site.file[FAULTY]);
    });
}

#[test]
fn a_member_that_knows_it_is_cut_off_refuses_the_end_without_pauses() {
    for is_stored in [false, true] {
        Site::run(3, SHORT_SLICE, async |site| {
            if is_stored {
                read_whole(site, 0).await;
                finish_checks(site).await;
            }
            *site.cut_off.lock() = vec![1];
            *site.is_cut_known.lock() = true;
            assert_eq!(read(site, 1, &[END]).await, Outcome::Unavailable);
            assert_eq!(*site.lost_calls.borrow(), 2, "one call to each other member: {is_stored}");
        });
    }
}

#[test]
fn the_last_range_waits_for_the_digest_beside_an_unread_whole_response() {
    for fault in [Fault::Never, Fault::Always] {
        Site::run(3, SHORT_SLICE, async |site| {
            *site.fault.lock() = fault;
            let _unread = site.get(0, None, false).await;
            let range = site.get(0, Some(&(1..LEN)), false).await;
            assert_eq!(range.status(), StatusCode::PARTIAL_CONTENT);
            assert_eq!(range.collect().await.is_ok(), fault == Fault::Never, "{fault:?}");
        });
    }
}

/// Like aria2c, takes the first slice from a request without a range, and the others from a range. The first slice arrives last.
fn read_first_part_last(members: u64) {
    let seam = usize::try_from(SHORT_SLICE).expect("an offset");
    for fault in [Fault::Never, Fault::Always] {
        Site::run(members, SHORT_SLICE, async |site| {
            *site.fault.lock() = fault;
            site.pauses_at.send_replace(Some(seam - 1));
            let mut whole = site.get(0, None, false).await;
            assert_eq!(whole.status(), StatusCode::OK);
            let rest = site.get(0, Some(&(seam..LEN)), false).await.collect().await;
            assert_eq!(rest.expect("no verdict yet").to_bytes().len(), LEN - seam);
            site.pauses_at.send_replace(None);
            let mut got = Vec::new();
            while let Some(Ok(frame)) = whole.frame().await {
                got.extend_from_slice(frame.data_ref().expect("bytes"));
            }
            if fault == Fault::Never {
                assert!(got == site.file);
            } else {
                assert!(got.len() < seam, "the client has all parts of a wrong file");
            }
        });
    }
}

#[test]
fn a_first_part_that_arrives_last_waits_for_the_digest() {
    read_first_part_last(1);
}

#[test]
fn a_striped_first_part_that_arrives_last_waits_for_the_digest() {
    read_first_part_last(3);
}
