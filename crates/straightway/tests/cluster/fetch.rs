//! Objects that a member does not hold: it fetches them from other members, and serves any number of readers meanwhile.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;

use straightway_testing::{rounds, skips_long_test};

use crate::nodes::{Nodes, Setup};
use crate::process::{Answer, Client, body_of};

/// More bytes than a socket's buffers hold.
const LARGE: usize = 20_000_000;

/// The node that lacks the objects of [`start`].
const OTHER: usize = 2;

/// Three nodes, of which the last one takes no object above `max_object`.
fn start_limited(max_object: &str) -> Nodes {
    let small =
        Setup { args: ["--max-object", max_object].map(str::to_owned).into(), ..Setup::default() };
    Nodes::start_as(3, &["--copies", "2"], vec![Setup::default(), Setup::default(), small])
}

/// Three nodes, and objects with these paths and lengths on two of them.
///
/// A slow `PUT` gets a third copy, even after its answer. So [`OTHER`] refuses the objects until all are stored.
fn start<const N: usize>(objects: [(&str, usize); N]) -> (Nodes, [Vec<u8>; N]) {
    let mut nodes = start_limited("64KiB");
    let bodies = objects.map(|(path, len)| put(&nodes, 0, path, len));
    nodes.kill(OTHER);
    nodes.setups[OTHER] = Setup::default();
    nodes.restart(OTHER);
    for (path, _) in objects {
        assert_eq!([0, 1, OTHER].map(|at| nodes.holds(at, path)), [true, true, false], "{path}");
    }
    nodes.wait_until_all_hear_each_other();
    (nodes, bodies)
}

fn put(nodes: &Nodes, at: usize, path: &str, len: usize) -> Vec<u8> {
    let body = body_of(path, 1, len);
    assert_eq!(nodes.client(at).put(path, &body).expect("an answer"), 201, "{path}");
    body
}

fn ask(nodes: &Nodes, at: usize, method: &str, path: &str, headers: &[(&str, &str)]) -> Answer {
    nodes.client(at).request(method, path, headers, None).expect("an answer")
}

#[test]
fn a_remote_object_supports_conditions_and_ranges_and_is_fetched_once() {
    let (nodes, [body, short]) = start([("/film", 3_000_000), ("/short", 100_000)]);
    let etag = ask(&nodes, 0, "HEAD", "/film", &[]).header("etag").expect("a tag").to_owned();

    // None of this brings the object here.
    let same = ask(&nodes, OTHER, "GET", "/film", &[("if-none-match", &etag)]);
    assert_eq!((same.status, same.body.len()), (304, 0));
    let changed = ask(&nodes, OTHER, "GET", "/film", &[("if-match", "\"another\"")]);
    assert_eq!(changed.status, 412);
    let outside = ask(&nodes, OTHER, "GET", "/film", &[("range", "bytes=3000000-")]);
    assert_eq!(outside.status, 416);
    assert_eq!(outside.header("content-range"), Some("bytes */3000000"));
    for (range, from, to) in [
        ("bytes=0-0", 0, 1),
        ("bytes=70000-2000000", 70_000, 2_000_001),
        ("bytes=-100", 2_999_900, 3_000_000),
    ] {
        let answer = ask(&nodes, OTHER, "GET", "/film", &[("range", range)]);
        assert_eq!(answer.status, 206, "{range}");
        assert!(answer.body == body[from..to], "{range}");
        let content_range = format!("bytes {from}-{}/3000000", to - 1);
        assert_eq!(answer.header("content-range"), Some(content_range.as_str()));
        assert_eq!(answer.header("etag"), Some(etag.as_str()));
    }
    assert!(!nodes.holds(OTHER, "/film"));

    // Many clients ask for several ranges at once: the whole object is fetched, and only once. It is short, because a client that
    // has waited for two seconds is served by a fetch of its own.
    let sent = |nodes: &Nodes| {
        let others = (0..3).filter(|at| *at != OTHER);
        others.map(|at| nodes.stat(at, "transfers_sent")).sum::<u64>()
    };
    let before = sent(&nodes);
    std::thread::scope(|scope| {
        for reader in 0..8 {
            let nodes = &nodes;
            let body = &short;
            scope.spawn(move || {
                let several = [("range", "bytes=0-9,1000-1009")];
                let headers = if reader == 0 { &several[..] } else { &[] };
                let answer = ask(nodes, OTHER, "GET", "/short", headers);
                if reader == 0 {
                    assert_eq!(answer.status, 206);
                } else {
                    assert_eq!((answer.status, answer.body == *body), (200, true));
                }
            });
        }
    });
    // The sender counts a transfer after its last byte, which may be after the object was served.
    nodes.wait_for("it is counted", |nodes| sent(nodes) > before);
    assert_eq!(sent(&nodes) - before, 1, "it is fetched once");
    assert!(nodes.holds(OTHER, "/short"));
    assert_eq!(sent(&nodes) - before, 1, "and not once more behind it");
}

/// Asks for a path and reads nothing of the answer yet.
fn begin(nodes: &Nodes, at: usize, path: &str, range: &str) -> Client {
    let mut client = nodes.client(at);
    let head = format!("GET {path} HTTP/1.1\r\nhost: node\r\n{range}\r\n");
    client.stream.get_mut().write_all(head.as_bytes()).expect("sent");
    client
}

#[test]
fn readers_that_do_not_read_do_not_block_others() {
    if skips_long_test() {
        return;
    }
    let paths: [_; 6] = std::array::from_fn(|n| format!("/slow/{n}"));
    // A socket that is never read takes about 4 MiB, and the window of a transfer 1 MiB.
    let len = rounds(8_000_000, LARGE);
    let (nodes, bodies) = start(paths.each_ref().map(|path| (path.as_str(), len)));
    // More than there are transfers at a time, from one member to another.
    let mut slow = Vec::new();
    for (at, path) in paths.iter().enumerate() {
        slow.push((at, begin(&nodes, OTHER, path, "")));
        slow.push((at, begin(&nodes, OTHER, path, "range: bytes=0-\r\n")));
    }
    for (at, path) in paths.iter().enumerate() {
        nodes.wait_for("it is there all the same", |nodes| {
            [0, 1, 2].into_iter().all(|node| nodes.holds(node, path))
        });
        put(&nodes, at % 3, &format!("/put/{at}"), 100_000);
    }
    // The slow readers still get their responses when they read.
    for (at, mut client) in slow {
        let answer = client.answer("GET").expect("an answer");
        assert!(answer.body == bodies[at], "{} of a slow reader", paths[at]);
    }
}

#[test]
fn a_holder_that_goes_in_the_middle_is_followed_by_another() {
    if skips_long_test() {
        return;
    }
    let (mut nodes, [body]) = start([("/long", LARGE)]);
    // Whichever of the two it comes from.
    for gone in [1, 0] {
        let mut reader = begin(&nodes, OTHER, "/long", "range: bytes=0-\r\n");
        let first = reader.stream.fill_some().expect("its first bytes");
        assert!(first > 0);
        nodes.kill(gone);
        let answer = reader.answer("GET").expect("an answer");
        assert_eq!(answer.status, 206);
        assert!(answer.body == body, "without node {gone}");
        nodes.restart(gone);
        nodes.wait_for("it serves", |nodes| {
            let read = nodes.client(gone).get("/long");
            read.is_ok_and(|answer| answer.status == 200)
        });
    }
    assert!(!nodes.holds(OTHER, "/long"));
}

trait FillSome {
    fn fill_some(&mut self) -> std::io::Result<usize>;
}

impl<R: std::io::BufRead> FillSome for R {
    /// Waits for bytes, and leaves them there.
    fn fill_some(&mut self) -> std::io::Result<usize> {
        self.fill_buf().map(<[u8]>::len)
    }
}

#[test]
fn a_lost_object_is_reported_before_an_answer_begins() {
    if skips_long_test() {
        return;
    }
    let (mut nodes, _) = start([("/lost", 300_000)]);
    for at in [0, 1] {
        nodes.kill(at);
        std::fs::remove_file(nodes.cache(at)).expect("removed");
        nodes.restart(at);
    }
    // The holders notice the loss only when they are asked for the object. The entry is removed together with its last holder.
    let holders = [0, 1];
    let linearizable = ("consistency", "linearizable");
    for headers in [&[linearizable][..], &[linearizable, ("range", "bytes=5-9")]] {
        let answer = ask(&nodes, OTHER, "GET", "/lost", headers);
        assert_eq!(answer.status, 503);
        assert_eq!(answer.header("content-type"), Some("application/problem+json"));
    }
    for at in holders {
        nodes.wait_for("it is gone", |nodes| {
            let answer = ask(nodes, at, "GET", "/lost", &[linearizable]);
            assert_eq!(answer.header("content-type"), Some("application/problem+json"));
            assert!([503, 404].contains(&answer.status), "node {at}: {}", answer.status);
            at == 0 || answer.status == 404
        });
    }
    for at in 0..3 {
        nodes.assert_gone(at, "/lost", &[linearizable]);
    }
    let again = nodes.client(OTHER).put("/lost", b"again").expect("an answer");
    assert!([201, 204].contains(&again), "{again}");
    for at in 0..3 {
        let answer = nodes.get(at, "/lost", &[linearizable]);
        assert_eq!((answer.status, &answer.body[..]), (200, &b"again"[..]));
    }
}

#[test]
fn several_ranges_of_an_object_that_does_not_fit_return_all_of_it() {
    if skips_long_test() {
        return;
    }
    let nodes = start_limited("1MiB");
    let body = put(&nodes, 0, "/film", 3_000_000);
    assert!(!nodes.holds(2, "/film"));
    let answer = ask(&nodes, 2, "GET", "/film", &[("range", "bytes=0-9,1000-1009")]);
    assert_eq!((answer.status, answer.body == body), (200, true));
    let answer = ask(&nodes, 2, "GET", "/film", &[("range", "bytes=1000-1009")]);
    assert_eq!((answer.status, &answer.body[..]), (206, &body[1000..1010]));
    assert!(!nodes.holds(2, "/film"));
}

#[test]
fn bytes_that_rot_on_one_member_come_from_another() {
    let mut nodes = Nodes::start_with(3, &["--copies", "2"]);
    let body = put(&nodes, 0, "/rotten", 3_000_000);
    nodes.signal(0, "TERM");
    nodes.nodes[0].take().expect("it runs").child.wait().expect("it ends");
    let cache = std::fs::read(nodes.cache(0)).expect("the cache");
    let needle = &body[1_000_000..1_000_032];
    let place = cache.windows(32).position(|window| window == needle).expect("the body is there");
    let file = File::options().write(true).open(nodes.cache(0)).expect("the cache");
    file.write_all_at(b"rot", u64::try_from(place).expect("small")).expect("written");
    nodes.restart(0);
    // The first window of it is sound, the second is not: a range that begins there finds out in time.
    let range = [("range", "bytes=1000000-1000099"), ("consistency", "linearizable")];
    let mut answer = None;
    nodes.wait_for("it can ask", |nodes| {
        let found = ask(nodes, 0, "GET", "/rotten", &range);
        assert_ne!(found.status, 404);
        answer = Some(found);
        answer.as_ref().is_some_and(|answer| answer.status != 503)
    });
    let answer = answer.expect("an answer");
    assert_eq!(answer.status, 206);
    assert!(answer.body == body[1_000_000..1_000_100]);
    let whole = ask(&nodes, 0, "GET", "/rotten", &[]);
    assert!(whole.status == 200 && whole.body == body);
}
