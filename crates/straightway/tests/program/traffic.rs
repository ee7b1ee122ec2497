//! Statistics by route, the JSON access log, and `top`.
use serde_json::{Value, json};
use straightway_testing::wait_until;

use crate::behind_routes::run;
use crate::mirrors::Setup;
use crate::origins::{Origin, Reply, is_hit};
use crate::process::Client;

fn start_origin() -> Origin {
    let origin = Origin::start();
    origin.otherwise(|asked| {
        let rule = if asked.target.contains("fleeting") { "no-store" } else { "max-age=3600" };
        Reply::ok("body").with(format!("cache-control: {rule}"))
    });
    origin
}

fn route(path: &str, origin: &Origin) -> String {
    format!("[[route]]\npath = '{path}'\norigin = '{}'\n", origin.url())
}

/// Asks for a target until the thread answers from its hot table. Returns the number of requests.
fn heat(client: &mut Client, target: &str) -> u64 {
    let mut requests = 0;
    let mut hits = 0;
    wait_until("three hits", || {
        requests += 1;
        hits += u32::from(is_hit(&client.get(target).unwrap()));
        hits == 3
    });
    requests
}

fn sum(counts: &Value) -> u64 {
    counts.as_object().unwrap().values().map(|count| count.as_u64().unwrap()).sum()
}

#[test]
fn the_hits_of_warm_are_counted_apart_from_those_of_clients() {
    let origin = start_origin();
    let setup = Setup::start(&route("/a/", &origin), &[]);
    let mut client = setup.node.client();
    let mut ask = |target, fields| client.request("GET", target, fields, None).unwrap();
    wait_until("a hit", || is_hit(&ask("/a/x", &[])));
    for target in ["/a/x", "/a/x", "/a/fleeting"] {
        ask(target, &[("straightway-warm", "?1")]);
    }
    ask("/a/x", &[]);
    let total = Client::connect(setup.node.admin).unwrap().get("/api/history").unwrap().json();
    let total = &total["total"];
    assert_eq!(total["warm_hits"], 2, "{total}");
    let bytes = |name: &str| total[name].as_u64().unwrap();
    assert!((1..bytes("route_cached_bytes")).contains(&bytes("warm_hit_bytes")), "{total}");
}

#[test]
fn routes_are_counted_and_logged_by_name_across_reloads() {
    let origin = start_origin();
    let a = route("/a/", &origin);
    let b = route("/b/", &origin);
    let c = route("/c/", &origin);
    let mirror = format!("go={}", origin.url());
    let setup = Setup::start(&format!("{a}{b}"), &["--mirror", &mirror, "--access-log", "json"]);
    let routes = || setup.node.stats()["routes"].take();
    let unused = routes()["by_route"].take();
    assert_eq!(
        (&unused["go"]["kind"], &unused["/a/"]["kind"]),
        (&json!("mirror"), &json!("route"))
    );
    assert_eq!(unused["/a/"]["requests"]["hit"], 0);

    let mut client = setup.node.client();
    let of_b = heat(&mut client, "/b/x");
    let of_mirror = heat(&mut client, "/go/example.org/m/@v/v1.0.0.mod");
    setup.reload(&format!("{c}{b}"));
    let of_b = of_b + heat(&mut client, "/b/x");
    let agent = [("user-agent", "tool/1 \"x\"")];
    assert_eq!(client.request("GET", "/c/fleeting", &agent, None).unwrap().status, 200);
    // Its bytes are counted before the next request of the connection is read.
    assert_eq!(client.get("/own").unwrap().status, 404);

    let routes = routes();
    let by_route = routes["by_route"].as_object().unwrap();
    let requests = ["/b/", "/c/", "go"].map(|name| sum(&by_route[name]["requests"]));
    assert_eq!((by_route.len(), requests), (3, [of_b, 1, of_mirror]));
    assert_eq!(by_route["/b/"]["requests"]["hit"], 6);
    for counter in ["requests", "sent_bytes", "reasons"] {
        let all: u64 = by_route.values().map(|route| sum(&route[counter])).sum();
        assert_eq!(all, sum(&routes[counter]), "{counter}");
    }
    let asked = by_route["/c/"]["origins"][0].as_str().unwrap();
    assert!(routes["origins"][asked].is_object(), "{routes}");

    wait_until("the last line", || setup.log().contains("\"/own\"") && setup.log().ends_with('\n'));
    let last_line = |target: &str| -> Value {
        let log = setup.log();
        serde_json::from_str(log.lines().rfind(|line| line.contains(target)).unwrap()).unwrap()
    };
    let hot = last_line("\"/b/x\"");
    let passed = last_line("\"/c/fleeting\"");
    assert_eq!((&hot["route"], hot.get("reason")), (&json!("/b/"), None));
    assert_eq!((&passed["route"], &passed["user_agent"]), (&json!("/c/"), &json!(agent[0].1)));
    assert!(passed["host"].is_string(), "{passed}");
    assert_eq!(last_line("\"/own\"").get("route"), Some(&Value::Null));
}

#[test]
fn a_failed_request_is_counted_and_logged_with_its_reason() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok("body").with("not a field"));
    let setup = Setup::start(&route("/", &origin), &["--access-log", "json"]);
    assert_eq!(setup.node.client().get("/a").unwrap().status, 502);
    let counts = setup.node.stats()["routes"]["by_route"]["/"].take();
    assert_eq!([&counts["requests"]["failed"], &counts["reasons"]["origin-error"]], [1, 1]);
    wait_until("the line", || setup.log().contains(r#""reason":"origin-error""#));
}

#[test]
fn top_has_exact_counts_on_a_quiet_node() {
    let origin = start_origin();
    let site = format!("[[route]]\nhost = 'site.example'\norigin = '{}'\n", origin.url());
    let setup = Setup::start(&(site + &route("/a/", &origin)), &[]);
    let mut client = setup.node.client();
    assert_eq!(client.put("/large", &vec![7; 3 << 20]).unwrap(), 201);
    assert_eq!(client.get("/large").unwrap().body.len(), 3 << 20);
    let hot = heat(&mut client, "/a/x") + heat(&mut setup.node.client(), "/a/x");
    for number in 0..4 {
        client.get(&format!("/a/fleeting?sig=s3cret{number}")).unwrap();
    }
    assert_eq!(client.get(&format!("/{}", "long".repeat(200))).unwrap().status, 404);
    client.get("http://site.example/fleeting").unwrap();

    let printed = |words: &[&str]| String::from_utf8(run(&setup.node, words).stdout).unwrap();
    let top = |by| -> Vec<Value> {
        let mut all: Value =
            serde_json::from_str(&printed(&["top", "--json", "--by", by])).unwrap();
        serde_json::from_value(all["urls"].take()).unwrap()
    };
    let by_requests = top("requests");
    assert_eq!(by_requests.len(), 5, "{by_requests:?}");
    let first = ["url", "route", "requests", "bytes"].map(|name| by_requests[0][name].clone());
    assert_eq!(first, [json!("/a/x"), json!("/a/"), json!(hot), json!(4 * hot)]);
    let large =
        json!({ "url": "/large", "route": null, "requests": 1, "bytes": 3 << 20, "misses": 0 });
    assert_eq!(top("bytes")[0], large);
    let by_misses = top("misses");
    let misses =
        |url: &str| by_misses.iter().find(|row| row["url"] == url).map(|row| &row["misses"]);
    assert_eq!(misses("/a/fleeting?sig=REDACTED"), Some(&json!(4)));
    assert_eq!(misses("http://site.example/fleeting"), Some(&json!(1)));
    assert_eq!(misses(&format!("/{}lon…", "long".repeat(79))), Some(&json!(1)));
    assert_eq!(misses("/large"), None);

    let table = printed(&["top", "--by", "bytes", "-n", "1"]);
    let words: Vec<_> = table.split_whitespace().collect();
    assert_eq!(words.join(" "), "REQUESTS BYTES MISSES ROUTE URL 1 3.00 MiB 0 - /large");
    assert_eq!(run(&setup.node, &["top", "-n", "0"]).status.code(), Some(2));
    let mut admin = Client::connect(setup.node.admin).unwrap();
    for query in ["by=size", "limit=-1", "page=2"] {
        assert_eq!(admin.get(&format!("/api/top?{query}")).unwrap().status, 400, "{query}");
    }
}

#[test]
fn top_shows_a_download_while_it_runs_and_only_to_holders_of_the_token() {
    let origin = Origin::start();
    let (reply, hold) = Reply::ok(vec![7; 2 << 20]).with("cache-control: no-store").held_at(1000);
    origin.answers("/large", [reply]);
    let dir = tempfile::tempdir().unwrap();
    let token = dir.path().join("token");
    std::fs::write(&token, "a token for this test").unwrap();
    let with_token = ["--token-file", token.to_str().unwrap()];
    let setup = Setup::start(&route("/", &origin), &with_token);
    assert_eq!(Client::connect(setup.node.admin).unwrap().get("/api/top").unwrap().status, 401);
    let bytes = || {
        let output = run(&setup.node, &[&["top", "--json"][..], &with_token].concat());
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["urls"][0]["bytes"].as_u64()
    };
    let mut client = setup.node.client();
    client.send("GET", "/large", &[], None).unwrap();
    wait_until("the first bytes", || bytes().is_some_and(|bytes| (1..2000).contains(&bytes)));
    hold.release();
    assert_eq!(client.answer("GET").unwrap().body.len(), 2 << 20);
    wait_until("all bytes", || bytes() == Some(2 << 20));
}
