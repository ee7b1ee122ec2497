//! A client at each member reads one cold file, of which one member owns far more than its share.
use std::ops::Range;
use std::time::Duration;

use futures_util::future::{join, join_all};
use http::Response;
use http_body_util::BodyExt as _;
use straightway_testing::{Random, rounds};

use super::site::{Body, Fault, LEN, MemberTrouble, Site};
use super::{finish_checks, settle};

const SLICE: usize = 256 << 10;
/// The owner of each slice. The slices 4 to 7, which include the wrong byte, have the delegates 3, 2, 1 and 3.
const OWNERS: [usize; 9] = [0, 0, 3, 2, 0, 0, 0, 0, 1];
const DELEGATE: usize = 3;
const DELEGATES_OWN_SLICE: usize = 2;
const DELEGATED_SLICE: usize = 4;
const SECOND_DELEGATED_SLICE: usize = 7;
const SMALL_SLICE: usize = 64 << 10;
/// The owners at eight members. The surplus of member 0 includes the last slice. Member 7 has to pass on slices before any range has
/// reached its own.
const SMALL_SLICE_OWNERS: [usize; 34] = [
    0, 1, 0, 2, 0, 3, 0, 4, 0, 5, 6, 1, 2, 3, 4, 5, 6, 1, 2, 3, 4, 5, 0, 0, 0, 6, 1, 2, 3, 4, 5, 6,
    7, 0,
];
const WAYS: [Way; 3] = [Way::Whole, Way::Ranges, Way::S3Ranges];
const TROUBLES: [MemberTrouble; 5] = [
    MemberTrouble::OlderRelease,
    MemberTrouble::NotFound,
    MemberTrouble::Silence,
    MemberTrouble::Stall,
    MemberTrouble::Cut,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Whole,
    Ranges,
    S3Ranges,
}

fn run_fleet(member_count: u64, test: impl AsyncFnOnce(&Site)) {
    Site::run(member_count, SLICE as u64, async move |site| {
        *site.owners.lock() = OWNERS.to_vec();
        Box::pin(test(site)).await;
    });
}

/// Reads the file at each of `members`, in step. Returns how many clients have completed it, and asserts that their bytes are right.
async fn complete_reads(site: &Site, members: Range<usize>, way: Way) -> usize {
    let step = match way {
        Way::Whole => LEN,
        Way::Ranges => SMALL_SLICE,
        // A member reads whole blocks of 256 KiB for an S3 client, so shorter ranges would move the same bytes several times.
        Way::S3Ranges => 4 * SMALL_SLICE,
    };
    let mut files = vec![Vec::new(); members.len()];
    for start in (0..LEN).step_by(step) {
        let range = (way != Way::Whole).then_some(start..LEN.min(start + step));
        let requests = members.clone().map(|at| site.get(at, range.as_ref(), way == Way::S3Ranges));
        let responses = join_all(requests).await;
        join_all(files.iter_mut().zip(responses).map(|(file, response)| append(file, response)))
            .await;
    }
    files.retain(|file| file.len() == LEN);
    assert!(files.iter().all(|file| *file == site.file), "{way:?}");
    files.len()
}

async fn append(file: &mut Vec<u8>, response: Response<Body>) {
    if response.status().is_success()
        && let Ok(body) = response.collect().await
    {
        file.extend_from_slice(&body.to_bytes());
    }
}

fn slice_range(index: usize) -> Range<usize> {
    index * SLICE..LEN.min((index + 1) * SLICE)
}

async fn read_slice(site: &Site, at: usize, index: usize) {
    read_range(site, at, slice_range(index)).await;
}

async fn read_range(site: &Site, at: usize, range: Range<usize>) {
    let mut bytes = Vec::new();
    append(&mut bytes, site.get(at, Some(&range), false).await).await;
    assert!(bytes == site.file[range.clone()], "{range:?} at member {at}");
}

/// Afterwards the owner has [`DELEGATED_SLICE`], and its delegate has a plan and the head.
async fn prepare_delegation(site: &Site) {
    for (at, index) in [(0, 0), (0, DELEGATED_SLICE), (DELEGATE, DELEGATES_OWN_SLICE)] {
        read_slice(site, at, index).await;
    }
    settle(site).await;
}

async fn stored_bytes(site: &Site) -> usize {
    join_all(site.disks.iter().map(|(cache, slices)| slices.stored_bytes(cache))).await.iter().sum()
}

fn assert_fetched_once(site: &Site) {
    let sent = *site.sent.lock();
    assert!(sent < LEN + SMALL_SLICE / 2, "{sent}");
}

#[test]
fn no_member_passes_on_more_than_one_and_a_half_copies() {
    for way in WAYS {
        Site::run(8, SMALL_SLICE as u64, async |site| {
            *site.owners.lock() = SMALL_SLICE_OWNERS.to_vec();
            assert_eq!(complete_reads(site, 0..8, way).await, 8, "{way:?}");
            finish_checks(site).await;
            let passed_on = site.passed_on.lock().clone();
            let busiest = passed_on.values().max().expect("a sender");
            println!(
                "{way:?}: the busiest member sends {:.2} copies",
                *busiest as f64 / LEN as f64
            );
            assert!(
                passed_on.values().all(|bytes| *bytes <= LEN as u64 * 3 / 2),
                "{way:?} {passed_on:?}"
            );
            assert_fetched_once(site);
            if way != Way::Whole {
                assert_eq!(site.hashed_files(), 1, "{way:?}");
            }
        });
    }
}

#[test]
fn a_lone_reader_and_readers_of_a_verified_file_cause_no_copy() {
    run_fleet(4, async |site| {
        for members in [3..4, 0..4] {
            assert_eq!(complete_reads(site, members.clone(), Way::Whole).await, members.len());
            finish_checks(site).await;
            assert_eq!(stored_bytes(site).await, LEN);
            assert_eq!(site.hashed_files(), 1);
        }
    });
}

#[test]
fn the_owner_stands_in_for_a_delegate_that_fails() {
    for trouble in TROUBLES {
        run_fleet(4, async |site| {
            *site.delegate_trouble.lock() = Some(trouble);
            assert_eq!(complete_reads(site, 1..3, Way::Whole).await, 2, "{trouble:?}");
            assert!(*site.delegate_requests.lock() > 0);
            assert_fetched_once(site);
        });
    }
}

#[test]
fn a_wrong_byte_in_a_delegated_slice_completes_no_download() {
    for way in [Way::Whole, Way::S3Ranges] {
        run_fleet(4, async |site| {
            *site.fault.lock() = Fault::Always;
            assert_eq!(complete_reads(site, 1..4, way).await, 0, "{way:?}");
            assert!(*site.delegate_requests.lock() > 0);
        });
    }
}

#[test]
fn seeded_fleets_complete_only_right_files() {
    for seed in 0..rounds(1, 60) {
        println!("seed {seed}");
        let mut random = Random::new(seed);
        Site::run(5, SMALL_SLICE as u64, async |site| {
            let skewed = (10..SMALL_SLICE_OWNERS.len())
                .map(|_| random.one_of(&[0, 0, 0, 0, 0, 1, 1, 2, 3, 4]));
            *site.owners.lock() =
                [0, 0, 0, 0, 0, 0, 1, 2, 3, 4].into_iter().chain(skewed).collect();
            *site.delegate_trouble.lock() = random.one_in(2).then(|| random.one_of(&TROUBLES));
            let way = random.one_of(&WAYS);
            // A client that reads plain ranges checks the digest itself.
            let is_faulty = way != Way::Ranges && random.one_in(3);
            *site.fault.lock() = if is_faulty { Fault::Once } else { Fault::Never };
            let completed = complete_reads(site, 0..5, way).await;
            assert!(*site.delegate_requests.lock() > 0);
            if !is_faulty {
                assert_eq!(completed, 5);
                assert_fetched_once(site);
            }
        });
    }
}

#[test]
fn a_delegate_that_cannot_store_does_not_ask_the_origin() {
    run_fleet(4, async |site| {
        *site.uncopyable_slice.lock() = Some(DELEGATED_SLICE);
        prepare_delegation(site).await;
        let sent = *site.sent.lock();
        for at in 1..4 {
            read_slice(site, at, DELEGATED_SLICE).await;
        }
        assert_eq!(*site.sent.lock(), sent);
    });
}

#[test]
fn the_check_covers_a_copy_that_is_only_requested() {
    run_fleet(4, async |site| {
        for index in (0..OWNERS.len()).filter(|index| *index != DELEGATED_SLICE) {
            read_slice(site, DELEGATE, index).await;
        }
        *site.late_slice.lock() = Some(DELEGATED_SLICE);
        let read_at_owner = async {
            while site.late_slice.lock().is_some() {
                tokio::task::yield_now().await;
            }
            read_slice(site, 0, DELEGATED_SLICE).await;
            // This range wakes the paused check of the delegate.
            read_slice(site, DELEGATE, DELEGATES_OWN_SLICE).await;
        };
        Box::pin(join(read_slice(site, 2, DELEGATED_SLICE), read_at_owner)).await;
        finish_checks(site).await;
        assert_eq!(site.hashed_files(), 1);
    });
}

#[test]
fn the_check_asks_no_delegate() {
    run_fleet(4, async |site| {
        for index in 0..OWNERS.len() {
            read_slice(site, 2, index).await;
        }
        finish_checks(site).await;
        assert_eq!(site.hashed_files(), 1);
        assert_eq!(*site.copy_lookups.lock(), 0);
    });
}

#[test]
fn a_member_without_slices_asks_no_delegate_for_a_verified_file() {
    run_fleet(5, async |site| {
        assert_eq!(complete_reads(site, 3..4, Way::Whole).await, 1);
        finish_checks(site).await;
        *site.delegate_requests.lock() = 0;
        assert_eq!(complete_reads(site, 4..5, Way::Whole).await, 1);
        assert_eq!(*site.delegate_requests.lock(), 0);
    });
}

#[test]
fn a_renewed_plan_remembers_the_other_readers() {
    run_fleet(4, async |site| {
        read_slice(site, DELEGATE, 0).await;
        read_slice(site, 2, DELEGATED_SLICE).await;
        settle(site).await;
        tokio::time::advance(Duration::from_secs(11)).await;
        read_slice(site, DELEGATE, SECOND_DELEGATED_SLICE).await;
        settle(site).await;
        let (cache, slices) = &site.disks[DELEGATE];
        assert!(slices.lose(cache, 1 << SECOND_DELEGATED_SLICE).await, "the delegate has no copy");
    });
}

#[test]
fn the_reader_of_a_broken_copy_continues_at_the_owner() {
    run_fleet(4, async |site| {
        prepare_delegation(site).await;
        *site.owner_trouble.lock() = Some(MemberTrouble::Cut);
        *site.broken_ends.lock() = Some(Vec::new());
        // The shorter range tells a request for this reader from the attempts to complete the copy.
        let slice = slice_range(DELEGATED_SLICE);
        read_range(site, 2, slice.start..slice.end - 100).await;
        let mut ends = site.broken_ends.lock().take().expect("a list");
        ends.dedup();
        assert_eq!(ends, [slice.end]);
    });
}

#[test]
fn a_delegate_that_cannot_store_the_head_fetches_it_once() {
    run_fleet(4, async |site| {
        for (at, index) in [(0, 0), (0, DELEGATED_SLICE), (DELEGATE, 0)] {
            read_slice(site, at, index).await;
        }
        settle(site).await;
        site.disks[DELEGATE].0.close().await.expect("a closed cache");
        for (at, asks_origin) in [(1, true), (2, false)] {
            let sent = *site.sent.lock();
            read_slice(site, at, DELEGATED_SLICE).await;
            assert_eq!(*site.sent.lock() > sent, asks_origin, "member {at}");
        }
    });
}

#[test]
fn a_stalled_copy_does_not_delay_the_check_beyond_the_last_range() {
    run_fleet(4, async |site| {
        read_range(site, 0, 2 * SLICE..LEN).await;
        prepare_delegation(site).await;
        let slice = slice_range(DELEGATED_SLICE);
        *site.owner_trouble.lock() = Some(MemberTrouble::Stall);
        // The delegate could otherwise complete its slow copy from the hub.
        site.pauses_at.send_replace(Some(slice.end - 1));
        let _stalled_response = site.get(2, Some(&slice), false).await;
        assert_eq!(*site.owner_trouble.lock(), None);
        read_slice(site, 0, 1).await;
        assert_eq!(site.hashed_files(), 1);
    });
}

#[test]
fn ranges_of_a_verified_file_renew_no_plan() {
    run_fleet(5, async |site| {
        assert_eq!(complete_reads(site, 3..4, Way::Whole).await, 1);
        finish_checks(site).await;
        // Member 4 has no head, and learns the verdict from the check that its first range starts.
        read_slice(site, 4, 0).await;
        finish_checks(site).await;
        tokio::time::advance(Duration::from_secs(61)).await;
        *site.delegate_requests.lock() = 0;
        for at in [2, 4] {
            read_slice(site, at, DELEGATED_SLICE).await;
            assert_eq!(*site.delegate_requests.lock(), 0, "member {at}");
        }
    });
}
