//! S3 clients whose ranges wait for a slice, and that drop a silent request.
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use http::Response;
use http_body_util::BodyExt as _;
use tokio::time::timeout;

use super::site::{Body, Fault, HubFile, LEAD_LEN, LEN, Site};
use super::{LONG_SLICE, Outcome, SITES, read};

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
