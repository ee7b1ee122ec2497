//! S3 clients whose ranges wait for a slice, and that drop a silent request.
use std::ops::Range;
use std::time::Duration;

use futures_util::future::{join, join_all};
use http::Response;
use http_body_util::BodyExt as _;
use tokio::time::timeout;

use super::site::{Body, Fault, HubFile, LEAD_LEN, LEN, LeadTrouble, Site};
use super::{LONG_SLICE, Outcome, SHORT_SLICE, SITES, read, read_plainly, settle};

const WAITING: Range<usize> = 600_000..1_900_000;
const TRICKLED_BYTES: usize = 8;

/// Reads the first bytes of a range whose slice stalls.
async fn begin(site: &Site) -> Response<Body> {
    let patience = Duration::from_secs(10);
    let mut response = timeout(patience, site.get(1, Some(&WAITING), true)).await.expect("a head");
    assert_eq!(response.headers()["content-range"], format!("bytes 600000-1899999/{LEN}"));
    for byte in &site.file[WAITING][..TRICKLED_BYTES] {
        let frame = timeout(patience, response.frame()).await.expect("no silence");
        assert_eq!(frame.expect("no end").expect("no cut").data_ref().expect("bytes")[..], [*byte]);
    }
    response
}

#[test]
fn ranges_that_wait_share_one_lead() {
    for (members, slice_len) in SITES {
        Site::run(members, slice_len, async |site| {
            site.pauses_at.send_replace(Some(WAITING.start - 1));
            let first = begin(site).await;
            let others = join_all([begin(site), begin(site)]).await;
            assert_eq!(*site.sent_as_leads.lock(), LEAD_LEN);
            site.pauses_at.send_replace(None);
            for response in others.into_iter().chain([first]) {
                let rest = response.collect().await.expect("no cut").to_bytes();
                assert!(rest == site.file[WAITING][TRICKLED_BYTES..]);
            }
        });
    }
}

#[test]
fn a_wrong_lead_ends_the_download() {
    let file = HubFile { len: LEN, wrong_at: WAITING.start + 99, is_storable: true };
    Site::run_with(file, 1, LONG_SLICE, async |site| {
        *site.fault.lock() = Fault::ShortRanges;
        site.pauses_at.send_replace(Some(WAITING.start - 1));
        let response = begin(site).await;
        site.pauses_at.send_replace(None);
        assert!(response.collect().await.is_err());
        assert_eq!(read(site, 0, &[WAITING]).await, Outcome::Refused);
    });
}

#[test]
fn a_lead_with_another_witness_opens_no_shared_body() {
    Site::run(1, LONG_SLICE, async |site| {
        *site.lead_trouble.lock() = Some(LeadTrouble::OtherTag);
        site.pauses_at.send_replace(Some(WAITING.start - 1));
        let response = begin(site).await;
        site.pauses_at.send_replace(None);
        assert!(response.collect().await.is_err());
    });
}

#[test]
fn a_refused_lead_is_requested_once_and_fails_no_range() {
    Site::run(1, LONG_SLICE, async |site| {
        *site.lead_trouble.lock() = Some(LeadTrouble::Refused);
        site.pauses_at.send_replace(Some(WAITING.start - 1));
        let ranges = [WAITING];
        let release = async {
            while *site.sent_as_leads.lock() == 0 {
                settle(site).await;
            }
            settle(site).await;
            site.pauses_at.send_replace(None);
        };
        let (outcomes, ()) = join(join_all((0..3).map(|_| read(site, 0, &ranges))), release).await;
        assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Right));
        assert_eq!(*site.sent_as_leads.lock(), LEAD_LEN);
    });
}

#[test]
fn a_range_stays_in_the_queue_while_other_slices_arrive() {
    Site::run(1, SHORT_SLICE, async |site| {
        {
            let mut route = site.route.lock();
            route.fill_connections = Some(1);
            route.connect_timeout = Duration::from_secs(2);
            route.response_timeout = Duration::from_secs(5);
            route.stall_timeout = Duration::from_secs(3);
        }
        site.restart(0);
        read_plainly(site, 0, Some(&(0..9))).await;
        settle(site).await;
        // Eight slices take longer than the sum of the timeouts.
        *site.late_heads.lock() = (0..LEN, Duration::from_secs(2));
        let slice_len = usize::try_from(SHORT_SLICE).expect("a length");
        let slices: Vec<_> =
            (0..LEN).step_by(slice_len).map(|start| start..LEN.min(start + slice_len)).collect();
        let outcomes = join_all(slices.chunks(1).map(|slice| read(site, 0, slice))).await;
        assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Right));
        assert_eq!(*site.sent.lock(), LEN);
    });
}
