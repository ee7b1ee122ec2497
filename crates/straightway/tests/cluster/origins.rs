//! Three members in front of one origin: it is asked once for all of them, a purge holds on each, and a member that is cut off serves
//! nothing that may have been purged.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::disk::Disk;
use crate::nodes::{Nodes, PATIENCE, Setup};

/// An origin whose every response says how many there have been.
struct Counting {
    url: String,
    requests: Arc<AtomicUsize>,
}

impl Counting {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = requests.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let counter = counter.clone();
                std::thread::spawn(move || serve(stream, &counter));
            }
        });
        Self { url, requests }
    }

    fn requests(&self) -> usize {
        self.requests.load(Ordering::SeqCst)
    }
}

fn serve(mut stream: TcpStream, counter: &AtomicUsize) {
    let mut lines = BufReader::new(stream.try_clone().expect("a socket")).lines();
    while let Some(Ok(line)) = lines.next() {
        if line.is_empty() {
            let body = format!("response {}", counter.fetch_add(1, Ordering::SeqCst) + 1);
            let head = "HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nCache-Tag: t\r\n";
            let answer = format!("{head}Content-Length: {}\r\n\r\n{body}", body.len());
            if stream.write_all(answer.as_bytes()).is_err() {
                return;
            }
        }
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
        let (before, counted_before) = (origin.requests(), sum());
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
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let mut nodes = Nodes::start_with(3, &["--origin", &url]);
    nodes.kill(1);
    nodes.kill(2);
    nodes.wait_for("its lease is over", |nodes| nodes.ready(0) == Some(503));
    let (requests, arrived) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        listener.incoming().flatten().try_for_each(|one| requests.send(one))
    });
    let get = || {
        let mut client = nodes.client(0);
        std::thread::spawn(move || client.get("/a").expect("an answer"))
    };
    let answer = |mut stream: TcpStream, body: &str| {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        lines.take_while(|line| !line.is_empty()).for_each(drop);
        let head = "HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nContent-Length: 3\r\n";
        write!(stream, "{head}\r\n{body}").expect("sent");
    };
    let first = get();
    let earlier = arrived.recv_timeout(PATIENCE).expect("the first request");
    // The other members may purge the response here, without this one's knowledge.
    let second = get();
    answer(arrived.recv_timeout(PATIENCE).expect("a request of its own"), "new");
    answer(earlier, "old");
    let [first, second] = [first, second].map(|client| client.join().expect("no panic"));
    assert_eq!([&first.body, &second.body], [b"old", b"new"]);
    // A client that had joined would ask by itself too, after a wait in vain.
    assert!(second.header("cache-status").is_some_and(|status| !status.contains("collapsed")));
}

#[test]
fn a_response_that_its_owner_began_before_a_purge_is_not_used_after_it() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let nodes = Nodes::start_with(3, &["--origin", &url]);
    // While this is set, the next request is left to the test. All others get the new version.
    let hold = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let (held, arrived) = std::sync::mpsc::channel();
    let answer = |mut stream: TcpStream, body: &str| {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        lines.take_while(|line| !line.is_empty()).for_each(drop);
        let head = "HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nConnection: close\r\n";
        let _ = write!(stream, "{head}Content-Length: 3\r\n\r\n{body}");
    };
    let holds = hold.clone();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            if holds.swap(false, Ordering::SeqCst) {
                let _ = held.send(stream);
            } else {
                std::thread::spawn(move || answer(stream, "new"));
            }
        }
    });
    let mut number = 0;
    nodes.wait_for("a path that another member owns", |nodes| {
        number += 1;
        let (path, mut client) = (format!("/{number}"), nodes.client(0));
        hold.store(true, Ordering::SeqCst);
        let first = std::thread::spawn(move || client.get(&path).expect("an answer"));
        let earlier = arrived.recv_timeout(PATIENCE).expect("a request");
        assert_eq!(nodes.purge(0, r#"{"all": true}"#).expect("an answer").0, 200);
        answer(earlier, "old");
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
fn name_clients(mut stream: TcpStream) {
    let lines = BufReader::new(stream.try_clone().expect("a socket")).lines();
    let mut told = Vec::new();
    for line in lines.map_while(Result::ok) {
        if line.is_empty() {
            told.sort();
            let body = std::mem::take(&mut told).join(", ");
            let head = "HTTP/1.1 200 OK\r\nCache-Control: no-store\r\n";
            let _ = write!(stream, "{head}Content-Length: {}\r\n\r\n{body}", body.len());
        } else if ["x-forwarded-for", "x-forwarded-proto", "straightway-"]
            .iter()
            .any(|name| line.starts_with(name))
        {
            told.push(line);
        }
    }
}

#[test]
fn the_origin_learns_the_client_through_any_member() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || name_clients(stream));
        }
    });
    // Only the first member trusts the proxy. The others believe that member for its proof.
    let args = vec!["--trust-proxy".into(), "127.0.0.1".into()];
    let nodes = Nodes::start_as(3, &["--origin", &url], vec![Setup { args, ..Setup::default() }]);
    let headers = [("x-forwarded-for", "192.0.2.1"), ("x-forwarded-proto", "https")];
    let (mut number, mut through_members) = (0, 0);
    nodes.wait_for("other members have answered", |nodes| {
        number += 1;
        let answer = nodes.client(0).request("GET", &format!("/{number}"), &headers, None);
        let answer = answer.expect("an answer");
        let told = String::from_utf8_lossy(&answer.body);
        assert_eq!(told, "x-forwarded-for: 192.0.2.1, x-forwarded-proto: https");
        let caches =
            answer.headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("cache-status"));
        through_members += usize::from(caches.count() > 1);
        through_members >= 4
    });
}
