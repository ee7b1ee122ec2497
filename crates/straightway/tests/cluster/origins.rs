//! Three members in front of one origin: it is asked once for all of them, a purge holds on each, and a member that is cut off serves
//! nothing that may have been purged.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::sync::atomic::{AtomicUsize, Ordering};

use straightway_testing::origin::{Asked, Origin, Reply};
use straightway_testing::{Disk, skips_long_test};

use crate::nodes::{Nodes, Setup};

/// An origin whose every response says how many there have been.
struct Counting {
    url: String,
    origin: Origin,
}

impl Counting {
    fn start() -> Self {
        let responses = AtomicUsize::new(0);
        let origin = Origin::answering(move |_| {
            let body = format!("response {}", responses.fetch_add(1, Ordering::SeqCst) + 1);
            Reply::ok(body).with("Cache-Control: max-age=600").with("Cache-Tag: t")
        });
        Self { url: origin.url(), origin }
    }

    fn requests(&self) -> usize {
        self.origin.count(|_| true)
    }
}

/// The requests that each node has counted of each origin.
fn counted(nodes: &Nodes) -> Vec<(String, u64)> {
    let mut counted = Vec::new();
    for at in nodes.running() {
        let stats = nodes.stats(at);
        for (origin, stats) in stats["routes"]["origins"].as_object().expect("origins") {
            counted.push((origin.clone(), stats["requests"].as_u64().expect("a number")));
        }
    }
    counted
}

/// Waits until a member serves the response from its own cache.
fn wait_for_copy(nodes: &Nodes, at: usize, path: &str) {
    nodes.wait_for("a copy on this member", |nodes| {
        let answer = nodes.client(at).get(path).expect("an answer");
        // The line of the member that was asked comes first.
        let mut lines =
            answer.headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("cache-status"));
        lines.next_back().is_some_and(|(_, status)| status.starts_with("straightway; hit"))
    });
}

/// The numbers of the origin's responses that the members serve for a path.
fn versions(nodes: &Nodes, path: &str) -> [usize; 4] {
    [0, 1, 2, 0].map(|at| {
        let answer = nodes.client(at).get(path).expect("an answer");
        assert_eq!((answer.status, answer.header("straightway-applied")), (200, None));
        let text = String::from_utf8_lossy(&answer.body);
        text.strip_prefix("response ").and_then(|number| number.parse().ok()).expect("a number")
    })
}

/// A member that stalls loses its URLs to the others, and causes purges by its late answers. So one undisturbed round has to do.
#[test]
fn one_member_asks_for_all() {
    let origin = Counting::start();
    let nodes = Nodes::start_with(3, &["--origin", &origin.url]);
    let mut round = 0;
    nodes.wait_for("a round in which the origin is asked once for each path", |nodes| {
        round += 1;
        let sum = || counted(nodes).iter().map(|(_, requests)| requests).sum::<u64>();
        let before = origin.requests();
        let counted_before = sum();
        let paths = ["a", "b", "c", "d"].map(|name| format!("/{round}/{name}"));
        let purged = nodes.client(1).request("PURGE", &paths[0], &[], None).expect("an answer");
        let applied = nodes.stat(1, "applied_index");
        let is_asked_once =
            || (1..).zip(&paths).all(|(n, path)| versions(nodes, path) == [before + n; 4]);
        let is_shared = is_asked_once() && is_asked_once() && sum() == counted_before + 4;
        // Neither responses nor the change of something that no member has stored are written to the log.
        for at in 0..3 {
            let changed = nodes.client(at).request("POST", "/never", &[], None).expect("an answer");
            assert_eq!(changed.status, 200);
        }
        let is_unlogged = purged.status < 500 && nodes.stat(1, "applied_index") == applied;
        // The purge of one key leaves the others.
        nodes.client(2).request("PURGE", &paths[0], &[], None).expect("an answer");
        is_shared && is_unlogged && versions(nodes, &paths[1]) == [before + 2; 4]
    });
    let counted = counted(&nodes);
    assert!(counted.iter().all(|(asked, _)| *asked == origin.url), "members count: {counted:?}");
}

#[test]
fn a_purge_holds_on_each_member() {
    let origin = Counting::start();
    let mut nodes = Nodes::start_with(3, &["--origin", &origin.url]);
    let holds = |what: &str, purge: &dyn Fn() -> u16| {
        (0..3).for_each(|at| wait_for_copy(&nodes, at, "/e"));
        let before = origin.requests();
        assert_eq!(purge(), 200, "{what}");
        let served = versions(&nodes, "/e");
        assert!(served.iter().all(|version| *version > before), "{what}: {served:?}, {before}");
    };
    let url = format!("{}/e", origin.url);
    for (at, what) in [
        (1, serde_json::json!({ "key": url })),
        (2, serde_json::json!({ "prefix": url })),
        (0, serde_json::json!({ "tag": "t" })),
        (0, serde_json::json!({ "all": true })),
    ] {
        let what = what.to_string();
        holds(&what, &|| nodes.purge(at, &what).expect("an answer").0);
    }
    // So does a change, whichever member takes it.
    for (at, method) in [(2, "PURGE"), (0, "POST"), (1, "POST"), (2, "POST")] {
        holds(method, &|| {
            nodes.client(at).request(method, "/e", &[], None).expect("an answer").status
        });
    }
    wait_for_copy(&nodes, 0, "/e");

    // A member that is cut off asks the origin, though its copy is fresh: the others may have purged the response.
    let requests = origin.requests();
    nodes.kill(1);
    nodes.kill(2);
    nodes.wait_for("its lease is over", |nodes| nodes.ready(0) == Some(503));
    let answer = nodes.client(0).get("/e").expect("an answer");
    assert_eq!(answer.body, format!("response {}", requests + 1).into_bytes());
}

#[test]
fn a_purge_that_the_cache_of_a_member_refused_holds_after_its_restart() {
    let Some(disk) = Disk::new("a refused purge", 256) else { return };
    let origin = Counting::start();
    let on_disk = Setup { size: "16MiB", folder: Some(disk.path()), ..Setup::default() };
    let setups = vec![Setup::default(), Setup::default(), on_disk];
    let mut nodes = Nodes::start_as(3, &["--origin", &origin.url], setups);
    wait_for_copy(&nodes, 2, "/a");
    let body = |nodes: &Nodes| nodes.client(2).get("/a").expect("an answer").body;
    let old = body(&nodes);
    disk.refuse_writes(&nodes.cache(2), true);
    assert_eq!(nodes.purge(0, r#"{"tag": "t"}"#).expect("an answer").0, 200);
    assert_ne!(body(&nodes), old);
    assert!(nodes.log(2).contains("cannot be purged now"));
    // A stop makes the catalogue durable, so the restart does not apply the purge again.
    nodes.signal(2, "TERM");
    nodes.nodes[2].take().expect("it runs").child.wait().expect("it stops");
    disk.refuse_writes(&nodes.cache(2), false);
    nodes.restart(2);
    nodes.wait_for("it is ready", |nodes| nodes.ready(2) == Some(200));
    assert_ne!(body(&nodes), old);
}

#[test]
fn a_member_that_is_cut_off_lets_no_client_join_an_earlier_fetch() {
    if skips_long_test() {
        return;
    }
    let origin = Origin::start();
    let fresh = |body| Reply::ok(body).with("Cache-Control: max-age=600");
    let (old, earlier) = fresh("old").held();
    origin.answers("/a", [old, fresh("new")]);
    let mut nodes = Nodes::start_with(3, &["--origin", &origin.url()]);
    nodes.kill(1);
    nodes.kill(2);
    nodes.wait_for("its lease is over", |nodes| nodes.ready(0) == Some(503));
    let get = || {
        let mut client = nodes.client(0);
        std::thread::spawn(move || client.get("/a").expect("an answer"))
    };
    let first = get();
    origin.wait_for("/a", |asked| asked.len() == 1);
    // The other members may purge the response here, without this one's knowledge.
    let second = get();
    origin.wait_for("/a", |asked| asked.get(1).is_some_and(|request| request.answered.is_some()));
    earlier.release();
    let [first, second] = [first, second].map(|client| client.join().expect("no panic"));
    assert_eq!([&first.body, &second.body], [b"old", b"new"]);
    // A client that had joined would ask by itself too, after a wait in vain.
    assert!(second.header("cache-status").is_some_and(|status| !status.contains("collapsed")));
}

#[test]
fn a_response_that_its_owner_began_before_a_purge_is_not_used_after_it() {
    let origin = Origin::start();
    let nodes = Nodes::start_with(3, &["--origin", &origin.url()]);
    let fresh = |body| Reply::ok(body).with("Cache-Control: max-age=600");
    let mut number = 0;
    nodes.wait_for("a path that another member owns", |nodes| {
        number += 1;
        let path = format!("/{number}");
        let mut client = nodes.client(0);
        let (old, earlier) = fresh("old").held();
        origin.answers(&path, [old, fresh("new")]);
        let first = std::thread::spawn(move || client.get(&path).expect("an answer"));
        origin.wait_for(&format!("/{number}"), |asked| !asked.is_empty());
        assert_eq!(nodes.purge(0, r#"{"all": true}"#).expect("an answer").0, 200);
        earlier.release();
        let first = first.join().expect("no panic");
        let caches =
            first.headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("cache-status"));
        // An owner gives its own client the old version, because that request began before the purge.
        assert!(
            first.body == b"new" || caches.count() == 1,
            "the owner's purged response was used"
        );
        for at in 0..3 {
            assert_eq!(
                nodes.client(at).get(&format!("/{number}")).expect("an answer").body,
                b"new"
            );
        }
        first.body == b"new"
    });
}

#[test]
fn a_request_to_a_frozen_member_is_given_up_before_its_time_limit() {
    if skips_long_test() {
        return;
    }
    let origin = Counting::start();
    let file = tempfile::NamedTempFile::new().expect("a file");
    let route = format!("[[route]]\norigin = {:?}\nresponse_timeout = \"1h\"\n", origin.url);
    std::fs::write(&file, route).expect("written");
    let nodes = Nodes::start_with(3, &["--config", file.path().to_str().expect("a path")]);
    nodes.signal(2, "STOP");
    // The frozen member keeps about a third of them.
    std::thread::scope(|scope| {
        for number in 0..24 {
            let mut client = nodes.client(0);
            scope.spawn(move || {
                assert_eq!(client.get(&format!("/{number}")).expect("an answer").status, 200);
            });
        }
    });
}

#[test]
fn a_client_that_claims_to_be_a_member_is_limited() {
    let origin = Counting::start();
    let flags = ["--origin", &origin.url, "--trust-proxy", "127.0.0.1", "--limit-requests", "1/s"];
    let nodes = Nodes::start_with(3, &flags);
    let made_up = format!("{}:{}", nodes.id(1), "0".repeat(64));
    for (claim, address) in [("1", "192.0.2.1"), (made_up.as_str(), "192.0.2.2")] {
        let headers = [("straightway-member", claim), ("x-forwarded-for", address)];
        let mut client = nodes.client(0);
        let mut ask = || client.request("GET", "/a", &headers, None).expect("an answer").status;
        assert!((0..200).any(|_| ask() == 429), "{claim}");
    }
}

/// Answers each request with the address and the scheme of its client, and with any field of members.
fn name_client(asked: &Asked) -> Reply {
    let names = ["x-forwarded-for", "x-forwarded-proto", "straightway-"];
    let lines = asked.fields.iter().map(|(name, value)| format!("{name}: {value}"));
    let mut selected: Vec<_> =
        lines.filter(|line| names.iter().any(|name| line.starts_with(name))).collect();
    selected.sort();
    Reply::ok(selected.join(", ")).with("Cache-Control: no-store")
}

#[test]
fn the_origin_learns_the_client_through_any_member() {
    let origin = Origin::answering(name_client);
    let url = origin.url();
    // Only the first member trusts the proxy. The others believe that member for its proof.
    let args = vec!["--trust-proxy".into(), "127.0.0.1".into()];
    let nodes = Nodes::start_as(3, &["--origin", &url], vec![Setup { args, ..Setup::default() }]);
    let headers = [("x-forwarded-for", "192.0.2.1"), ("x-forwarded-proto", "https")];
    let mut number = 0;
    let mut through_members = 0;
    nodes.wait_for("other members have answered", |nodes| {
        number += 1;
        let answer = nodes.client(0).request("GET", &format!("/{number}"), &headers, None);
        let answer = answer.expect("an answer");
        let message = String::from_utf8_lossy(&answer.body);
        assert_eq!(message, "x-forwarded-for: 192.0.2.1, x-forwarded-proto: https");
        let caches =
            answer.headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("cache-status"));
        through_members += usize::from(caches.count() > 1);
        through_members >= 4
    });
}
