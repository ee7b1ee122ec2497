//! A commit's list is read once, whatever its length, and a masked digest is no digest.
use serde_json::json;

use super::node::Mirror;
use crate::origins::Reply;
use crate::origins::publisher::Publisher;

fn file(revision: &str, name: &str) -> String {
    format!("/huggingface/org/m/resolve/{revision}/{name}")
}

#[test]
fn a_long_list_is_not_prefetched_and_is_read_once_when_it_is_stored() {
    const PAGES: usize = 110;
    let hub = Publisher::start();
    let paths: Vec<_> = (0..2 * PAGES).map(|number| format!("d/{number}")).collect();
    let files: Vec<_> = paths.iter().map(|path| (path.as_str(), path.as_bytes())).collect();
    let commit = hub.push_model("org/m", &files);
    let mirror = Mirror::start(&hub.routes(), &["--size", "64MiB"]);
    mirror.check(&file("main", "d/219"), &[], b"d/219");
    assert!(hub.origin.count(|asked| asked.target.contains("/tree/")) <= 10);

    hub.intercept(|asked| asked.target.contains("/resolve/").then(|| Reply::status(503)));
    let status = |name| mirror.request("HEAD", &file(&commit, name), &[]).status;
    mirror.check(&file(&commit, "d/219"), &[], b"d/219");
    assert_eq!(["d/0", "d/218", "none"].map(status), [200, 503, 503]);
    let page = |number: usize| {
        format!(
            "/huggingface/api/models/org/m/tree/{commit}?recursive=true&expand=false&cursor={number}"
        )
    };
    for number in 1..PAGES {
        assert_eq!(mirror.try_get(&page(number), &[]).unwrap().status, 200);
    }
    mirror.wait_until_idle();
    assert_eq!(["d/218", "none"].map(status), [200, 404]);

    let reads = || mirror.node.stats()["cache"]["hits"].as_u64().unwrap();
    mirror.request("PURGE", &file("main", "other"), &[]);
    mirror.request("POST", "/huggingface/api/models/org/m/revision/main", &[]);
    let before = reads();
    assert_eq!(status("d/217"), 200);
    assert!((1..20).contains(&(reads() - before)), "{before} {}", reads());

    assert_eq!(mirror.request("PURGE", &page(50), &[]).status, 200);
    assert_eq!(status("none"), 503);
}

#[test]
fn stars_are_no_etag_and_hide_no_stored_file() {
    let hub = Publisher::start();
    let commit = hub.push_model("org/m", &[("a", b"one"), ("b", b"two")]);
    let masked = ["a", "b"].map(
        |path| json!({ "type": "file", "path": path, "size": 3, "lfs": { "oid": "*".repeat(64) } }),
    );
    hub.intercept(move |asked| {
        asked.target.contains("/tree/").then(|| Reply::ok(json!(masked).to_string()))
    });
    let mirror = Mirror::start(&hub.routes(), &["--size", "64MiB"]);
    let online = mirror.check(&file("main", "a"), &[], b"one");
    hub.intercept(|_| Some(Reply::status(503)));
    assert_eq!(
        mirror.check(&file(&commit, "a"), &[], b"one").header("etag"),
        online.header("etag")
    );
    assert_eq!(mirror.request("HEAD", &file(&commit, "b"), &[]).status, 503);
    assert_eq!(mirror.get(&file(&"1".repeat(40), "a"), &[]).status, 503);
}

#[test]
fn a_long_description_resolves_its_branch_until_it_is_replaced() {
    let hub = Publisher::start();
    let mirror = Mirror::start(&hub.routes(), &["--size", "128MiB"]);
    let target = "/huggingface/api/models/org/m/revision/next";
    for (body, has_etag) in [("1", true), ("2", true), ("3", false), ("4", false)] {
        let commit = hub.push_model("org/m", &[("a", body.as_bytes())]);
        let padding = " ".repeat(if has_etag { 5 << 20 } else { 0 });
        let description = format!(r#"{{{padding}"sha":"{commit}"}}"#);
        hub.intercept(move |asked| {
            asked.target.ends_with("/next").then(|| {
                let reply = Reply::ok(description.clone());
                if has_etag { reply.with(format!("etag: \"{body}\"")) } else { reply }
            })
        });
        mirror.request("PURGE", target, &[]);
        mirror.request("PURGE", &file("next", "a"), &[]);
        mirror.text(target, &[]);
        mirror.check(&file(&commit, "a"), &[], body.as_bytes());
        hub.intercept(|_| Some(Reply::status(503)));
        mirror.check(&file("next", "a"), &[], body.as_bytes());
    }
}

#[test]
fn a_list_with_a_malformed_page_is_read_once() {
    let hub = Publisher::start();
    let paths: Vec<_> = (0..64).map(|number| number.to_string()).collect();
    let files: Vec<_> = paths.iter().map(|path| (path.as_str(), path.as_bytes())).collect();
    let commit = hub.push_model("org/m", &files);
    hub.intercept(|asked| asked.target.ends_with("cursor=31").then(|| Reply::ok("{}")));
    let mirror = Mirror::start(&hub.routes(), &["--size", "64MiB"]);
    mirror.check(&file("main", "0"), &[], b"0");
    let list = format!("/huggingface/api/models/org/m/tree/{commit}?recursive=true&expand=false");
    for page in 1..32 {
        mirror.try_get(&format!("{list}&cursor={page}"), &[]).unwrap();
    }
    mirror.wait_until_idle();
    hub.intercept(|_| Some(Reply::status(503)));
    let [first, second] = ["60", "61"].map(|name| {
        assert_eq!(mirror.request("HEAD", &file(&commit, name), &[]).status, 200);
        mirror.node.stats()["cache"]["hits"].as_u64().unwrap()
    });
    assert!(second - first < 30, "{first} {second}");
}
