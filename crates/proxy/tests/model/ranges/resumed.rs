//! Clients of the data listener that resume a download, at any member and after restarts.
use std::time::Duration;

use http::header::{RANGE, USER_AGENT};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use tokio::time::timeout;

use super::site::{Body, Fault, HubFile, LEN, MemberTrouble, Site, WRONG_AT};
use super::{SHORT_SLICE, SITES, finish_checks, read_plainly, settle};

const WGET: &str = "Wget/1.21.3";
const HF: &str = "hf_hub/1.0";
/// The length of a partial download. More than a footer is missing.
const HELD: usize = 600_000;
const WRONG_START: HubFile = HubFile { len: LEN, wrong_at: 9, is_storable: true };

async fn ask_from(site: &Site, at: usize, agent: &str, offset: usize) -> Response<Body> {
    let request = Request::get(format!("/huggingface/org/demo/resolve/{:040}/weights", 1));
    let request = request.header(USER_AGENT, agent).header(RANGE, format!("bytes={offset}-"));
    site.answer(at, request.body(()).expect("a request").into_parts().0, false).await
}

async fn bytes_until_cut(mut response: Response<Body>) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(Ok(frame)) = response.frame().await {
        bytes.extend_from_slice(frame.data_ref().expect("bytes"));
    }
    bytes
}

/// Completes `file` as the client `agent` does, with each attempt at the next member. Returns `None` if it is refused.
async fn complete(site: &Site, agent: &str, mut file: Vec<u8>) -> Option<Vec<u8>> {
    for at in 1..6 {
        let response = ask_from(site, at, agent, file.len()).await;
        let status = response.status().as_u16();
        let bytes = bytes_until_cut(response).await;
        match status {
            206 => file.extend(bytes),
            200 if agent == WGET => file.extend(bytes.iter().skip(file.len())),
            200 => file = bytes,
            412 => return None,
            _ => {}
        }
        if file.len() == LEN {
            return Some(file);
        }
        settle(site).await;
    }
    panic!("the download is cut again and again");
}

#[test]
fn one_wrong_byte_completes_no_resumed_download() {
    for (members, slice_len) in SITES {
        for (wrong_at, first_range) in [(9, Some(0..HELD)), (WRONG_AT, Some(0..HELD)), (9, None)] {
            Site::run_with(HubFile { wrong_at, ..WRONG_START }, members, slice_len, async |site| {
                *site.fault.lock() = Fault::Once;
                let start = bytes_until_cut(site.get(0, first_range.as_ref(), false).await).await;
                finish_checks(site).await;
                (0..site.disks.len()).for_each(|at| site.restart(at));
                tokio::time::advance(Duration::from_mins(3)).await;
                let case = format!("{members} {slice_len} {wrong_at} {first_range:?}");
                assert!(complete(site, WGET, start.clone()).await.is_none(), "{case}");
                assert!(complete(site, HF, start).await.as_ref() == Some(&site.file), "{case}");
            });
        }
    }
}

#[test]
fn the_end_waits_without_silence_and_without_a_majority() {
    for members in [1, 3] {
        Site::run(members, SHORT_SLICE, async |site| {
            *site.cut_off.lock() = vec![0];
            site.pauses_at.send_replace(Some(9));
            let mut response = ask_from(site, 0, HF, HELD).await;
            let mut rest = Vec::new();
            // A byte comes four times a second, so these take longer than the eight seconds that other ranges wait.
            let mut single_bytes = 0;
            while single_bytes < 40 {
                let frame = timeout(Duration::from_secs(5), response.frame()).await;
                let frame = frame.expect("no silence").expect("no end").expect("no cut");
                let bytes = frame.data_ref().expect("bytes");
                single_bytes += usize::from(bytes.len() == 1);
                rest.extend_from_slice(bytes);
            }
            assert!(LEN - HELD - rest.len() > 1 << 20, "a further range would look like a footer");
            site.pauses_at.send_replace(None);
            rest.extend(bytes_until_cut(response).await);
            assert!(rest == site.file[HELD..]);
        });
    }
}

#[test]
fn a_verified_rest_does_not_complete_a_start_that_has_returned_wrong() {
    Site::run_with(WRONG_START, 1, SHORT_SLICE, async |site| {
        read_plainly(site, 0, None).await;
        settle(site).await;
        let (cache, slices) = &site.disks[0];
        // The second gap keeps the file from being checked when the first slice returns.
        slices.lose(cache, 0b11).await;
        *site.fault.lock() = Fault::Once;
        let mut start = bytes_until_cut(site.get(0, Some(&(0..99)), false).await).await;
        start.extend(&site.file[99..HELD]);
        settle(site).await;
        assert!(complete(site, WGET, start).await.is_none());
    });
}

#[test]
fn a_slice_that_is_lost_from_a_verified_rest_is_checked_when_it_returns() {
    for (members, fault) in [(1, Fault::Once), (3, Fault::Once), (3, Fault::Never)] {
        Site::run(members, SHORT_SLICE, async |site| {
            read_plainly(site, 0, None).await;
            finish_checks(site).await;
            for (cache, slices) in &site.disks {
                slices.lose(cache, 1 | 1 << (WRONG_AT as u64 / SHORT_SLICE)).await;
            }
            *site.fault.lock() = fault;
            let file = complete(site, WGET, site.file[..HELD].to_vec()).await;
            assert!(
                file.as_ref() == (fault == Fault::Never).then_some(&site.file),
                "{members} {fault:?}"
            );
        });
    }
}

#[test]
fn the_head_does_not_wait_for_the_start_of_the_file() {
    for is_storable in [true, false] {
        Site::run_with(HubFile { is_storable, ..WRONG_START }, 1, SHORT_SLICE, async |site| {
            *site.late_heads.lock() = (0..1, Duration::from_secs(8));
            let response = timeout(Duration::from_secs(6), ask_from(site, 0, HF, HELD)).await;
            assert!(bytes_until_cut(response.expect("a head")).await == site.file[HELD..]);
        });
    }
}

#[test]
fn each_member_learns_once_of_a_slice_that_was_damaged_on_its_way() {
    Site::run(3, SHORT_SLICE, async |site| {
        *site.owners.lock() = vec![0, 1, 2, 0, 1, 2];
        read_plainly(site, 0, None).await;
        finish_checks(site).await;
        *site.owner_trouble.lock() = Some(MemberTrouble::Flip);
        assert!(bytes_until_cut(site.get(1, None, false).await).await.len() < LEN);
        assert_eq!(ask_from(site, 2, WGET, HELD).await.status(), 412);
        finish_checks(site).await;
        assert_eq!(*site.damage_notices.lock(), 2);
    });
}
