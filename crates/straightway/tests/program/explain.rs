//! `straightway explain`: each advice, applied as it is printed, turns the request into a hit.
use serde_json::{Value, json};
use straightway_testing::wait_until;

use crate::behind_routes::run;
use crate::mirrors::Setup;
use crate::origins::{Asked, Origin, Reply, is_hit};
use crate::process::Answer;

type Fields<'a> = &'a [(&'a str, &'a str)];

const FRESH: &str = "cache-control: max-age=3600";

fn explain(setup: &Setup, path: &str, fields: Fields<'_>) -> Value {
    let lines: Vec<_> = fields.iter().map(|(name, value)| format!("-H{name}: {value}")).collect();
    let words = ["explain", path, "--json"].into_iter().chain(lines.iter().map(String::as_str));
    let output = run(&setup.node, &words.collect::<Vec<_>>());
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn printed(setup: &Setup, path: &str) -> String {
    String::from_utf8(run(&setup.node, &["explain", path]).stdout).unwrap()
}

fn get(setup: &Setup, path: &str, fields: Fields<'_>) -> Answer {
    setup.node.client().request("GET", path, fields, None).unwrap()
}

/// Sees the reason, writes the advised table into the file, and sees the hit.
fn follow_advice(setup: &Setup, path: &str, fields: Fields<'_>, reason: &str) -> Value {
    let miss = get(setup, path, fields);
    assert!(
        miss.header("cache-status").unwrap().ends_with(&format!("detail={reason}")),
        "{miss:?}"
    );
    let explanation = explain(setup, path, fields);
    assert_eq!(explanation["reason"], reason, "{explanation}");
    setup.reload(
        explanation["table"].as_str().unwrap_or_else(|| panic!("no table in {explanation}")),
    );
    wait_until(&format!("a hit after {explanation}"), || is_hit(&get(setup, path, fields)));
    let after = explain(setup, path, fields);
    assert_eq!(json!([after["result"], after["advice"]]), json!(["hit", []]), "{after}");
    after
}

#[test]
fn the_advice_for_an_origin_works() {
    let origin = Origin::start();
    let setup = Setup::start("", &["--origin", &(origin.url() + "/base/")]);
    let cases: [(Fields<'_>, u16, &[&str], &str, &str); 11] = [
        (&[], 200, &[], "no-lifetime", "ttl"),
        (&[], 200, &["etag: \"1\""], "no-lifetime", "ttl"),
        (&[], 404, &[], "no-lifetime", "not_found_ttl"),
        (&[], 200, &["cache-control: no-store"], "no-store", "response_headers"),
        (&[], 200, &["cache-control: no-cache", "etag: \"1\""], "no-cache", "response_headers"),
        (&[], 200, &[FRESH, "age: 4000", "etag: \"1\""], "stale-on-arrival", "response_headers"),
        (&[], 302, &["location: /b"], "status", "response_headers"),
        (&[], 200, &[FRESH, "vary: *"], "vary-all", "max-age"),
        (&[("authorization", "Bearer a")], 200, &[FRESH], "credentials", "max-age"),
        (
            &[("cookie", "a=1")],
            200,
            &["last-modified: Mon, 01 Jan 2024 00:00:00 GMT"],
            "credentials",
            "Last-Modified",
        ),
        (&[("cache-control", "no-store")], 200, &[FRESH], "request-no-store", "immutable"),
    ];
    for (number, (fields, status, response_fields, reason, source)) in cases.into_iter().enumerate()
    {
        let path = format!("/{number}/a");
        origin.decides(&format!("/base{path}"), move |asked| {
            let status = if asked.field("if-none-match").is_some() { 304 } else { status };
            response_fields.iter().fold(Reply::status(status), |reply, field| reply.with(*field))
        });
        let after = follow_advice(&setup, &path, fields, reason);
        assert_eq!(after["stored"]["lifetime_source"], source, "{after}");
    }
    origin.otherwise(|_| Reply::ok("").with("cache-control: private"));
    get(&setup, "/own", &[]);
    let explanation = explain(&setup, "/own", &[]);
    assert_eq!(
        json!([explanation["reason"], explanation["setting"], explanation["table"]]),
        json!(["private", null, null])
    );
}

#[test]
fn the_advice_for_a_folder_works() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("a.txt"), "body").unwrap();
    let setup = Setup::start("", &["--origin", folder.path().to_str().unwrap()]);
    follow_advice(&setup, "/a.txt", &[], "no-lifetime");
    let text = printed(&setup, "/a.txt");
    assert!(text.contains("lifetime  10 min, from the route's ttl\nresult    hit\n"), "{text}");
}

#[test]
fn the_advice_for_a_mirror_works() {
    let origin = Origin::start();
    origin.otherwise(|asked| match asked.target.rsplit_once("/v") {
        Some((_, "1.0.0.zip")) => Reply::ok(vec![7; 2 << 20]),
        Some((_, "2.0.0.zip")) => Reply::ok("only the start").claims(65 << 20),
        _ => Reply::ok("text"),
    });
    let mirror = format!("go={}", origin.url());
    let setup = Setup::start("", &["--mirror", &mirror, "--max-object", "1MiB"]);
    let large = "/go/a.example/m/@v/v1.0.0.zip";
    let huge = "/go/a.example/m/@v/v2.0.0.zip";

    get(&setup, large, &[]);
    let flags = explain(&setup, large, &[])["flags"].take();
    assert_eq!(flags, "--max-object 2MiB");
    let restarted = Setup::start("", &["--mirror", &mirror, "--max-object", "2MiB"]);
    wait_until("a hit", || is_hit(&get(&restarted, large, &[])));
    let after = follow_advice(&setup, large, &[], "too-large");
    assert_eq!(
        json!([after["route"], after["stored"]["lifetime_source"]]),
        json!(["go", "mirror"])
    );

    crate::origins::Incoming::open(setup.node.data, "GET", huge, &[]).unwrap();
    assert_eq!(explain(&setup, huge, &[])["flags"], "--size 260MiB --max-object 65MiB");

    follow_advice(&setup, "/go/about/status.json", &[], "passed-on");
}

#[test]
fn a_mirror_explains_names_and_credentials() {
    let origin = Origin::start();
    let module = || Reply::ok("module").with("etag: \"1\"");
    origin.otherwise(move |asked| {
        asked.field("authorization").map_or(Reply::status(403), |_| module())
    });
    let setup = Setup::start("", &["--mirror", &format!("go={}", origin.url())]);
    let path = "/go/a.example/m/@v/v1.0.0.zip";
    let user = [("authorization", "Bearer a")];
    let other = [("authorization", "Bearer b")];
    get(&setup, path, &user);
    wait_until("a hit", || explain(&setup, path, &user)["result"] == "hit");
    // The node asks whether it is public, with `HEAD` and then with `GET`.
    let is_anonymous =
        |asked: &Asked| asked.method == "GET" && asked.field("authorization").is_none();
    wait_until("the request without the login", || origin.count(is_anonymous) > 0);
    let stored = explain(&setup, path, &user)["stored"].take();
    let requests = origin.lines().len();
    assert_eq!(json!([stored["len"], stored["lifetime_source"]]), json!([6, "ttl"]));
    for fields in [&other[..], &[]] {
        let explanation = explain(&setup, path, fields);
        assert_eq!(
            json!([explanation["reason"], explanation["stored"]]),
            json!(["not-yet-stored", null])
        );
    }
    assert_eq!(origin.lines().len(), requests);

    origin.otherwise(move |_| module());
    get(&setup, path, &[]);
    wait_until("a hit for all", || explain(&setup, path, &other)["result"] == "hit");
    assert!(is_hit(&get(&setup, path, &other)));
}

#[test]
fn paths_without_a_route_are_objects_of_the_node() {
    let setup = Setup::start("", &[]);
    let explanation = explain(&setup, "/a%20b", &[]);
    assert_eq!(
        json!([explanation["route"], explanation["key"], explanation["result"]]),
        json!([null, "a b", "miss"])
    );
    let file = setup.dir.path().join("file");
    std::fs::write(&file, "body").unwrap();
    assert!(run(&setup.node, &["put", file.to_str().unwrap(), "a b"]).status.success());
    for name in ["a b", "/a%20b", &format!("http://{}/a%20b", setup.node.data)] {
        let explanation = explain(&setup, name, &[]);
        assert_eq!(
            json!([explanation["result"], explanation["stored"]["len"]]),
            json!(["hit", 4]),
            "{name}"
        );
    }
    assert!(!printed(&setup, "/a%1B%5B2J").contains('\u{1b}'));
    assert_eq!(run(&setup.node, &["explain", "/a", "-H", "no colon"]).status.code(), Some(2));
}

#[test]
fn a_file_of_a_branch_has_the_lifetime_of_its_name() {
    let origin = Origin::start();
    // The SHA-256 of "abc".
    let tag = "etag: \"ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad\"";
    origin.otherwise(move |_| Reply::ok("abc").with(tag));
    let setup = Setup::start("", &["--mirror", &format!("huggingface={}", origin.url())]);
    let path = "/huggingface/a/b/resolve/main/c";
    let other = "/huggingface/a/b/resolve/next/c";
    wait_until("a hit", || is_hit(&get(&setup, path, &[])));
    assert_eq!(explain(&setup, path, &[])["stored"]["lifetime_s"], 60);
    // The second name is new, and its body is stored.
    for path in [path, other] {
        let answer = get(&setup, path, &[]);
        assert_eq!(answer.header("cache-control"), Some("max-age=60"));
        let (_, ttl) = answer.header("cache-status").unwrap().split_once("ttl=").unwrap();
        assert!(ttl.parse::<i64>().unwrap() <= 60, "{answer:?}");
    }
}

#[test]
fn a_stale_response_is_explained_by_its_soft_purge_and_by_an_outage() {
    let mut origin = Origin::start();
    origin.otherwise(|_| Reply::ok("body").with(FRESH).with("etag: \"1\""));
    let setup = Setup::start("", &["--origin", &origin.url()]);
    wait_until("a hit", || is_hit(&get(&setup, "/a", &[])));
    assert!(run(&setup.node, &["purge", "--soft", "--key", "/a"]).status.success());
    let explanation = explain(&setup, "/a", &[]);
    assert!(explanation["summary"].as_str().unwrap().contains("a soft purge"), "{explanation}");
    assert!(explanation["stored"]["age_s"].as_u64().unwrap() < 3600, "{explanation}");

    origin.stop();
    assert!(get(&setup, "/a", &[]).header("cache-status").unwrap().ends_with("origin-error"));
    let explanation = explain(&setup, "/a", &[]);
    assert_eq!(
        json!([explanation["result"], explanation["reason"]]),
        json!(["stale", "origin-error"])
    );
    origin.resume();
    wait_until("a fresh hit", || {
        get(&setup, "/a", &[]);
        explain(&setup, "/a", &[])["result"] == "hit"
    });
}

#[test]
fn the_advice_works_for_odd_paths_and_keeps_the_keys_of_a_route() {
    let origin = Origin::start();
    let folder = tempfile::tempdir().unwrap();
    origin.otherwise(|_| Reply::ok("body"));
    let setup = Setup::start("", &["--origin", &(origin.url() + "/base/")]);
    for path in ["/a%20b/c%22d.txt", &format!("/{}", "n".repeat(200))] {
        follow_advice(&setup, path, &[], "no-lifetime");
    }
    get(&setup, "/a%2Fb", &[]);
    let explanation = explain(&setup, "/a%2Fb", &[]);
    assert!(
        explanation["table"].is_null() && explanation.to_string().contains("first write a"),
        "{explanation}"
    );

    origin.otherwise(|_| Reply::ok("body").with("cache-control: no-store"));
    let url = origin.url();
    setup.reload(&format!("[[route]]\norigin = '{url}'\nresponse_headers = {{ server = false }}"));
    get(&setup, "/a", &[]);
    let explanation = explain(&setup, "/a", &[]);
    assert!(
        explanation["table"].is_null() && explanation.to_string().contains("add to its entries"),
        "{explanation}"
    );

    setup.reload(&format!("[[route]]\nhost = 'a.example'\nmirror = 'go'\norigin = '{url}'"));
    let explanation = explain(&setup, "http://a.example/go/status.json", &[]);
    assert!(
        explanation["table"].as_str().unwrap().contains("host = \"a.example\"\n"),
        "{explanation}"
    );

    std::fs::create_dir(folder.path().join("a \"b")).unwrap();
    std::fs::write(folder.path().join("a \"b/c d"), "body").unwrap();
    let setup = Setup::start("", &["--origin", folder.path().to_str().unwrap()]);
    follow_advice(&setup, "/a%20%22b/c%20d", &[], "no-lifetime");
}
