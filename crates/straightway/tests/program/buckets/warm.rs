//! `warm` for a folder of a bucket.
use straightway_testing::http::Client;
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::wait_until;

use super::store::{KEY_FILE, body, bucket, error, route, run, signed_only, start};
use crate::mirrors::Setup;

const NAMES: [&str; 8] = [
    "p/x+y/",
    "p/x+y/../up",
    "p/x+y/a b&ö.bin",
    "p/x+y/c+d.json",
    "p/x+y/deep/e.bin",
    "p/x+y/routed/f",
    "p/x+yz",
    "secret",
];

fn warm(setup: &Setup, args: &[&str]) -> (Option<i32>, String) {
    run(&setup.dir, &[&["warm", "--url", &setup.node.data.to_string()], args].concat())
}

fn fetched(bucket: &Origin) -> Vec<String> {
    let mut lines = bucket.lines();
    lines.retain(|line| !line.starts_with("GET /b?"));
    lines.sort();
    lines
}

#[test]
fn a_folder_is_warmed_page_by_page() {
    let mut bucket = bucket(&NAMES);
    let other = Origin::start();
    let routed = format!("[[route]]\npath = '/m/x+y/routed/'\norigin = '{}'\n", other.url());
    let setup = start(&(routed + &route(&bucket, KEY_FILE)));
    let (code, printed) = warm(&setup, &["/m/x+y/", "--exclude", "*.json"]);
    assert_eq!(code, Some(0), "{printed}");
    assert_eq!(
        fetched(&bucket),
        ["GET /b/p/x%2By/a%20b%26%C3%B6.bin", "GET /b/p/x%2By/deep/e.bin"]
    );
    assert_eq!(bucket.count(|asked| asked.target.starts_with("/b?")), 3);
    assert!(other.lines().is_empty());
    let (code, printed) = warm(&setup, &["/m/none/"]);
    assert!(code == Some(1) && printed.contains("has no files"), "{printed}");
    bucket.stop();
    assert_eq!(setup.get("/m/x+y/a%20b&%c3%b6.bin"), (200, body(NAMES[2])));
}

#[test]
fn the_node_warms_and_keeps_a_folder_by_itself() {
    let bucket = bucket(&["p/a", "p/b", "p/c/d"]);
    let setup = start(&route(&bucket, KEY_FILE));
    let mut admin = Client::connect(setup.node.admin).unwrap();
    let job = br#"{"names": ["/m/"], "keep": "1d"}"#;
    assert_eq!(admin.request("POST", "/api/warm", &[], Some(job)).unwrap().status, 202);
    wait_until("the job is done", || {
        let job = admin.get("/api/warm").unwrap().json()["jobs"][0].take();
        assert_ne!(job["state"], "failed", "{job}");
        job["state"] == "done"
    });
    assert_eq!(fetched(&bucket), ["GET /b/p/a", "GET /b/p/b", "GET /b/p/c/d"]);
    assert!(admin.get("/api/keeps").unwrap().text().contains("\"/m/\""));
}

#[test]
fn a_list_needs_a_token_even_where_reading_needs_none() {
    let bucket = bucket(&["p/a"]);
    let setup = start(&format!("token_file = 'token'\n{}", route(&bucket, KEY_FILE)));
    let (code, printed) = warm(&setup, &["/m/"]);
    assert!(code == Some(1) && printed.contains("401") && bucket.lines().is_empty(), "{printed}");
    let (code, printed) = warm(&setup, &["/m/", "--token-file", "token"]);
    assert_eq!(code, Some(0), "{printed}");
}

#[test]
fn a_list_that_is_refused_or_has_no_end_fails() {
    let bucket = signed_only(|asked| {
        if asked.target.ends_with("closed%2F") {
            return error(403, "AccessDenied", asked);
        }
        Reply::ok(
            "<L><IsTruncated>true</IsTruncated><NextContinuationToken>n</NextContinuationToken></L>",
        )
    });
    let setup = start(&route(&bucket, KEY_FILE));
    for (folder, words) in
        [("/m/closed/", "403 AccessDenied"), ("/m/", "name the folders below it")]
    {
        let (code, printed) = warm(&setup, &[folder]);
        assert!(code == Some(1) && printed.contains(words), "{printed}");
    }
}

#[test]
fn a_folder_of_another_origin_is_one_response() {
    let origin = Origin::answering(|_| Reply::ok("index").with("cache-control: max-age=600"));
    let setup = start(&format!("origin = '{}'", origin.url()));
    let (code, printed) = warm(&setup, &["/docs/", "--include", "*.bin"]);
    assert!(code == Some(1) && printed.contains("leads to no bucket"), "{printed}");
    assert_eq!(warm(&setup, &["/docs/"]).0, Some(0));
    assert_eq!(origin.lines(), ["GET /docs/"]);
}
