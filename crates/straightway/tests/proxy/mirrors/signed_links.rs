//! Who gets a stored file with a signed link, and for how long.
use super::node::{ALWAYS_ASKS, Mirror, login};
use super::site::{Site, link_on, page};
use crate::origins::Reply;
use crate::origins::service::ANN;

const WHEEL: &str = "/bucket/a-1-py3-none-any.whl";
const PAGE: &str = "/pypi/simple/a/";

/// An index, the storage of its wheel, and its mirror.
fn start(keys: &str) -> (Site, Site, Mirror) {
    let index = Site::start();
    let bucket = Site::start();
    let mirror =
        index.mirror("pypi", &format!("{keys}allow_hosts = ['{}']", bucket.origin.address));
    bucket.put(WHEEL, "wheel");
    index.put("/simple/a/", &page(&format!("{}{WHEEL}?Signature=1", bucket.origin.url()), "wheel"));
    (index, bucket, mirror)
}

/// Stores the wheel, and returns its link, which the storage refuses from now on.
fn expired_link(mirror: &Mirror, bucket: &Site, fields: &[&str]) -> String {
    let link = link_on(mirror, PAGE, fields);
    assert_eq!(mirror.text(&link, fields), "wheel");
    mirror.wait_for_keys("#link-", 1);
    bucket.origin.otherwise(|_| Reply::status(403));
    link
}

#[test]
fn a_link_opens_its_file_until_the_index_refuses_the_client() {
    let (index, bucket, mirror) = start(ALWAYS_ASKS);
    let ann = login(ANN);
    let link = expired_link(&mirror, &bucket, &[&ann]);
    assert_eq!(mirror.text(&link, &[&ann]), "wheel");
    for (of_index, status) in [(503, 200), (401, 403), (503, 403)] {
        index.origin.otherwise(move |_| Reply::status(of_index));
        assert_eq!(mirror.get(&link, &[&ann]).status, status, "the index says {of_index}");
    }
}

#[test]
fn a_link_that_is_shown_to_others_does_not_open_the_file_of_a_login() {
    let (_index, bucket, mirror) = start("");
    expired_link(&mirror, &bucket, &[&login(ANN)]);
    for fields in [&[][..], &["authorization: Bearer made-up"]] {
        assert_eq!(mirror.get(&link_on(&mirror, PAGE, fields), fields).status, 403, "{fields:?}");
    }
}

#[test]
fn a_link_of_no_index_ends_when_its_storage_refuses_it() {
    let site = Site::start();
    site.put("/v1.zip", "zip");
    let mirror = site.mirror("pypi", ALWAYS_ASKS);
    let link = "/pypi/v1.zip?Signature=1";
    assert_eq!(mirror.text(link, &[]), "zip");
    mirror.wait_for_keys("v1.zip", 1);
    site.origin.otherwise(|_| Reply::status(403));
    assert_eq!(mirror.get(link, &[]).status, 403);
}

#[test]
fn explain_finds_the_file_of_a_link() {
    let (_index, bucket, mirror) = start("");
    assert_eq!(mirror.foreseen(&expired_link(&mirror, &bucket, &[])), "hit");
}
