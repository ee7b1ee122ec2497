//! The package pages that a node changes: their dates, their length, and how often they are made.
use std::thread::scope;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use straightway_testing::{random_bytes, skips_long_test};

use super::KEEP;
use crate::origins::pulls::Puller;
use crate::origins::site::{Site, wait_until_idle};
use crate::origins::{Incoming, Origin, Reply};

const PUBLISHED: &str = "2020-01-01T00:00:00.000Z";
const MODIFIED: &str = "2024-01-01T00:00:00.000Z";
const SHORT: &str = "application/vnd.npm.install-v1+json";

fn route(registry: &Origin) -> String {
    format!("[[route]]\nmirror = 'npm'\norigin = '{}'\nttl = '0s'\n", registry.url())
}

/// Lists the versions `N.0.0`. Only the full form has their dates, and `padding_bytes` for each.
fn publish(registry: &Origin, majors: std::ops::Range<u32>, padding_bytes: usize) {
    let etag = format!("etag: \"{majors:?}\"");
    let mut short = json!({ "name": "a", "modified": MODIFIED });
    let mut full = json!({ "name": "a" });
    for major in majors {
        let version = format!("{major}.0.0");
        let path = format!("/a/-/a-{version}.tgz");
        registry.answers(&path, [Reply::ok("tarball")]);
        let dist = json!({ "tarball": registry.url() + &path });
        short["versions"][&version] = json!({ "dist": dist });
        full["versions"][&version] = json!({ "dist": dist, "readme": "PADDING" });
        full["time"][&version] = json!(PUBLISHED);
    }
    let full = full.to_string().replace("PADDING", &"x".repeat(padding_bytes));
    registry.decides("/a", move |asked| {
        let reply = if asked.field("accept").unwrap().contains(SHORT) {
            Reply::ok(short.to_string()).with(format!("content-type: {SHORT}"))
        } else {
            Reply::ok(full.clone()).with("content-type: application/json")
        };
        reply.with(&etag)
    });
}

fn full_document(site: &Site) -> Value {
    serde_json::from_slice(&site.client().found("/npm/a").unwrap().body).unwrap()
}

fn imported_from(first: &Site, registry: &Origin) -> Site {
    let site = Site::offline(&route(registry));
    site.run(&["import", &first.export(&["npm:"])]);
    site
}

#[test]
fn the_short_form_stands_in_with_the_latest_possible_dates() {
    let mut registry = Origin::start();
    publish(&registry, 1..3, 0);
    let site = Site::connected(&route(&registry));
    // This client has another host name than `warm`, so it finds only the short form.
    site.warm("npm:a@1.0.0", &[]);
    registry.stop();
    assert_eq!(full_document(&site)["time"], json!({ "1.0.0": MODIFIED, "2.0.0": MODIFIED }));
    assert_eq!(
        full_document(&imported_from(&site, &registry))["time"],
        json!({ "1.0.0": PUBLISHED })
    );
}

#[test]
fn a_page_is_not_made_again_after_unrelated_writes() {
    let registry = Origin::start();
    publish(&registry, 1..2, 0);
    let service = Origin::answering(|_| Reply::ok("{}"));
    let others = ["pypi", "github"].map(|kind| route(&service).replace("npm", kind));
    let site = Site::connected(&(route(&registry) + &others.concat()));
    site.warm("npm:a@1.0.0", KEEP);
    // The text changes under one `ETag`, so it shows when the page was made.
    let shown_mark = |mark: u8| {
        let page = json!({ "name": "a", "mark": mark, "versions": { "2.0.0": {} } });
        registry.answers(
            "/a",
            [Reply::ok(page.to_string())
                .with("content-type: application/json")
                .with("etag: \"0\"")],
        );
        full_document(&site);
        wait_until_idle(&site.node);
        let document = full_document(&site);
        assert!(document["versions"]["1.0.0"].is_object());
        document["mark"].clone()
    };
    assert_eq!(shown_mark(1), 1);
    registry.answers("/b/-/b-1.0.0.tgz", [Reply::ok("other")]);
    site.client().found("/npm/b/-/b-1.0.0.tgz").unwrap();
    assert_eq!(shown_mark(2), 1);
    let audit = "/-/npm/v1/security/advisories/bulk";
    registry.answers(audit, [Reply::ok("{}")]);
    for (path, media_type, body, mark) in [
        (&*format!("/npm{audit}"), "application/json", "{}", 1),
        (
            "/github/a/b.git/info/lfs/objects/batch",
            "application/json",
            r#"{"operation":"download","objects":[]}"#,
            1,
        ),
        ("/pypi/pypi", "text/xml", "<methodName>search</methodName>", 1),
        ("/pypi/pypi", "multipart/form-data; boundary=a", "an upload", 3),
    ] {
        let fields = [("content-type", media_type)];
        let answer = site.node.client().request("POST", path, &fields, Some(body.as_bytes()));
        assert_eq!(answer.unwrap().status, 200, "{path}");
        assert_eq!(shown_mark(3), mark, "{path} {body}");
    }
}

#[test]
fn explain_leaves_no_page_behind_that_was_made_without_its_source() {
    let registry = Origin::start();
    publish(&registry, 1..2, 0);
    let mut site = Site::connected(&(route(&registry) + "serve_stale = '0s'\n"));
    site.warm("npm:a@1.0.0", KEEP);
    publish(&registry, 2..3, 0);
    full_document(&site);
    wait_until_idle(&site.node);
    site.restart();
    site.run(&["explain", "/npm/a", "-H", "Host: first.example"]);
    assert_eq!(full_document(&site)["versions"].as_object().unwrap().len(), 2);
}

#[test]
fn a_document_of_100_mb_keeps_its_withdrawn_version() {
    if skips_long_test() {
        return;
    }
    let mut registry = Origin::start();
    publish(&registry, 1..101, 1_000_000);
    let mut site = Site::connected(&route(&registry));
    site.warm("npm:a@1.0.0", KEEP);
    publish(&registry, 2..101, 1_000_000);
    let assert_lists = |site: &Site, count: usize| {
        let document = full_document(site);
        assert_eq!(document["versions"].as_object().unwrap().len(), count);
        assert_eq!(document["time"]["1.0.0"], PUBLISHED);
    };
    assert_lists(&site, 100);
    assert_lists(&imported_from(&site, &registry), 1);
    registry.stop();
    assert_lists(&site, 100);
    site.go_offline();
    assert_lists(&site, 1);
}

#[test]
fn a_stored_page_that_breaks_midway_hides_no_imported_version() {
    let registry = Origin::start();
    publish(&registry, 1..2, 0);
    let first = Site::connected(&route(&registry));
    first.warm("npm:a@1.0.0", &[]);
    let long = json!({ "versions": {}, "readme": STANDARD.encode(random_bytes(1, 3 << 20)) });
    registry.answers("/a", [Reply::ok(long.to_string()).with("etag: \"long\"")]);
    let mut site = Site::connected(&format!("verify_ahead = '1MiB'\n{}", route(&registry)));
    let get = |site: &Site, coding: &str| {
        Incoming::open(site.node.data, "GET", "/npm/a", &[coding]).unwrap().whole().unwrap()
    };
    let stored = get(&site, "accept-encoding: gzip").body;
    site.go_offline();
    site.run(&["import", &first.export(&["npm:"])]);
    site.restart_with_cache(|cache| {
        let late_bytes = &stored[stored.len() * 5 / 6..][..16];
        let offset = memchr::memmem::find(cache, late_bytes).unwrap();
        cache[offset] ^= 1;
    });
    assert!(get(&site, "accept-encoding: identity").json()["versions"]["1.0.0"].is_object());
}

#[test]
fn pages_that_wait_for_their_service_do_not_hold_up_that_of_an_outage() {
    let registry = Origin::start();
    publish(&registry, 1..2, 0);
    let site = Site::connected(&route(&registry));
    site.warm("npm:a@1.0.0", KEEP);
    let client = site.client();
    let (held, hold) = Reply::ok(r#"{"versions":{}}"#).with("etag: \"0\"").held_at(13);
    registry.answers("/a", [held]);
    scope(|threads| {
        let waiting = ["a.example", "b.example", "c.example", "d.example"].map(|host| {
            let before = registry.asked("/a").len();
            let other = Puller { host, ..Puller::new(site.node.data) };
            let download = threads.spawn(move || other.found("/npm/a").unwrap());
            registry.wait_for("/a", |asked| asked.len() > before);
            download
        });
        // This request gives the last writer time to begin.
        assert_eq!(client.get("/npm/other").unwrap().status, 404);
        registry.answers("/a", [Reply::status(503)]);
        assert!(client.found("/npm/a").unwrap().json()["versions"]["1.0.0"].is_object());
        hold.release();
        for download in waiting {
            assert!(download.join().unwrap().json()["versions"]["1.0.0"].is_object());
        }
    });
}
