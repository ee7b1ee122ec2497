//! Members relay the large responses of other members, and copy only small and hot ones.
use std::io::Read as _;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};

use straightway_testing::origin::{Asked, Origin, Reply};
use straightway_testing::{DescribedBody, skips_long_test};

use crate::nodes::Nodes;
use crate::process::Answer;

const LARGE: usize = 400_000;
/// The first `GET` of a name that begins with `held` passes this twice before it is answered.
static HOLD: Barrier = Barrier::new(2);

/// Three members in front of an origin that answers `/NAME/LENGTH`.
///
/// Names that begin with `stalls` have no validator, and the first `GET` of the origin stalls after half of the body.
struct Fixture {
    nodes: Nodes,
    origin: Origin,
}

impl Fixture {
    fn start() -> Self {
        let had_get = AtomicBool::new(false);
        let origin = Origin::answering(move |asked| {
            reply(asked, asked.method == "GET" && !had_get.swap(true, Ordering::SeqCst))
        });
        Self { nodes: Nodes::start_with(3, &["--origin", &origin.url()]), origin }
    }

    fn gets(&self) -> usize {
        self.origin.count(|asked| asked.method == "GET")
    }

    /// The owner of a path, and another member. A `HEAD` stores nothing and makes nothing hot.
    fn owner_and_other(&self, path: &str) -> (usize, usize) {
        let mut owners = Vec::new();
        self.nodes.wait_for("the members agree on the owner", |nodes| {
            let head = |at: usize| nodes.client(at).request("HEAD", path, &[], None).unwrap();
            owners = (0..3).filter(|at| statuses(&head(*at)).len() == 1).collect();
            owners.len() == 1
        });
        (owners[0], (owners[0] + 1) % 3)
    }

    fn get(&self, at: usize, path: &str, headers: &[(&str, &str)]) -> Answer {
        self.nodes.client(at).request("GET", path, headers, None).unwrap()
    }

    fn wait_for_store(&self, at: usize, path: &str) {
        self.nodes.wait_for("a hit", |_| is_own_hit(&self.get(at, path, &[ONLY_IF_CACHED])));
    }
}

const ONLY_IF_CACHED: (&str, &str) = ("cache-control", "only-if-cached");

fn reply(asked: &Asked, is_first_get: bool) -> Reply {
    if is_first_get && asked.target.starts_with("/held") {
        HOLD.wait();
        HOLD.wait();
    }
    let whole = body(&asked.target);
    let reply = Reply::ranged(asked.field("range"), whole.len(), |part| whole[part].to_vec());
    let half = reply.body_len() / 2;
    let reply = reply.with("cache-control: max-age=600");
    match (asked.target.starts_with("/stalls"), is_first_get) {
        (true, true) => reply.calls_at(half, || {
            loop {
                std::thread::park();
            }
        }),
        (true, false) => reply,
        (false, _) => reply.with("etag: \"1\""),
    }
}

fn body(path: &str) -> Vec<u8> {
    DescribedBody::new(path, 1).part(0, path.rsplit('/').next().unwrap().parse().unwrap())
}

/// The entries of `Cache-Status`: that of the owner first, if it is another member.
fn statuses(answer: &Answer) -> Vec<&str> {
    answer.values("cache-status")
}

fn is_own_hit(answer: &Answer) -> bool {
    statuses(answer).last().is_some_and(|status| status.contains("; hit"))
}

fn is_relayed(answer: &Answer) -> bool {
    matches!(statuses(answer)[..], [_, last] if !last.contains("; hit") && !last.contains("stored"))
}

#[test]
fn a_member_explains_by_the_finding_of_the_owner() {
    let cluster = Fixture::start();
    let large = format!("/large/{LARGE}");
    let (owner, other) = cluster.owner_and_other(&large);
    let explain = |at: usize| -> serde_json::Value {
        serde_json::from_slice(&cluster.nodes.cli(at, &["explain", &large, "--json"]).stdout)
            .unwrap()
    };
    assert_eq!(explain(other)["reason"], "not-yet-stored");
    assert_eq!(cluster.gets(), 0);
    let relayed = cluster.get(other, &large, &[]);
    assert!(statuses(&relayed)[1].ends_with("detail=other-member"), "{:?}", statuses(&relayed));
    cluster.wait_for_store(owner, &large);
    assert_eq!(explain(owner)["result"], "hit");
    for _ in 0..3 {
        let explanation = explain(other);
        assert_eq!(explanation["reason"], "other-member", "{explanation}");
        assert_eq!(explanation["stored"]["len"], LARGE);
        assert_eq!(explanation["owner"]["has_answered"], true);
    }
    assert!(is_relayed(&cluster.get(other, &large, &[])), "explain has made the response hot");

    let question = [("straightway-command", "explain")];
    let of_client =
        cluster.nodes.client(owner).request("OPTIONS", &large, &question, None).unwrap();
    assert_eq!((of_client.status, cluster.gets()), (204, 1), "only members get a finding");
}

#[test]
fn other_members_copy_only_small_and_hot_responses() {
    let cluster = Fixture::start();
    let large = format!("/large/{LARGE}");
    let (owner, other) = cluster.owner_and_other(&large);
    let first = cluster.get(other, &large, &[]);
    cluster.wait_for_store(owner, &large);
    let cached = cluster.get(other, &large, &[ONLY_IF_CACHED]);
    for answer in [first, cached, cluster.get(other, &large, &[])] {
        assert!(is_relayed(&answer), "{:?}", statuses(&answer));
        assert!(answer.body == body(&large));
    }
    assert_eq!(cluster.nodes.stats(other)["cache"]["objects"], 0);
    assert!(cluster.get(other, &large, &[]).body == body(&large));
    cluster.wait_for_store(other, &large);

    let small = "/small/16384";
    let (_, other) = cluster.owner_and_other(small);
    assert_eq!(cluster.get(other, small, &[ONLY_IF_CACHED]).status, 504);
    let answer = cluster.get(other, small, &[]);
    assert!(!is_relayed(&answer) && answer.body == body(small), "{:?}", statuses(&answer));
    cluster.wait_for_store(other, small);
    assert_eq!(cluster.gets(), 2);
}

#[test]
fn a_relayed_response_that_a_post_has_outdated_is_not_copied() {
    let cluster = Fixture::start();
    let path = "/held/100";
    let (owner, other) = cluster.owner_and_other(path);
    let mut client = cluster.nodes.client(other);
    client.send("GET", path, &[], None).unwrap();
    HOLD.wait();
    let posted = cluster.nodes.client(owner).request("POST", path, &[], Some(b"")).unwrap();
    assert_eq!(posted.status, 200);
    HOLD.wait();
    let head = client.head().unwrap();
    assert!(
        statuses(&head).iter().all(|status| !status.contains("stored")),
        "{:?}",
        statuses(&head)
    );
}

#[test]
fn a_download_in_ranges_leaves_slices_only_with_the_owner() {
    let cluster = Fixture::start();
    let path = format!("/ranges/{LARGE}");
    let (_, other) = cluster.owner_and_other(&path);
    for (number, part) in body(&path).chunks(LARGE / 10).enumerate() {
        let first = number * part.len();
        let range = format!("bytes={first}-{}", first + part.len() - 1);
        let answer = cluster.get(other, &path, &[("range", &range)]);
        assert!(answer.status == 206 && is_relayed(&answer), "{range}: {:?}", statuses(&answer));
        assert!(answer.body == part, "{range}");
    }
    assert_eq!(cluster.nodes.stats(other)["cache"]["objects"], 0);
    assert_eq!(cluster.gets(), 1);
}

#[test]
fn a_relayed_body_without_a_validator_outlives_its_owner() {
    if skips_long_test() {
        return;
    }
    for signal in ["KILL", "STOP"] {
        let cluster = Fixture::start();
        let path = format!("/stalls/{LARGE}");
        let (owner, other) = cluster.owner_and_other(&path);
        let mut client = cluster.nodes.client(other);
        client.send("GET", &path, &[], None).unwrap();
        let head = client.head().unwrap();
        assert!(is_relayed(&head), "{:?}", statuses(&head));
        let mut reader = client.body("GET", &head).unwrap();
        let mut received = vec![0; 1000];
        reader.read_exact(&mut received).unwrap();
        cluster.nodes.signal(owner, signal);
        reader.read_to_end(&mut received).unwrap();
        assert!(received == body(&path), "{signal}");
        assert_eq!(cluster.gets(), 2, "{signal}");
    }
}

#[test]
fn a_member_stands_in_for_an_owner_that_has_just_died() {
    let mut cluster = Fixture::start();
    let path = format!("/orphan/{LARGE}");
    let (owner, other) = cluster.owner_and_other(&path);
    cluster.nodes.kill(owner);
    let range = cluster.get(other, &path, &[("range", "bytes=10-19")]);
    assert_eq!(range.body, body(&path)[10..20]);
    // The range was widened and stored, by this member or by the next owner.
    assert!(cluster.get(other, &path, &[("range", "bytes=20-")]).body == body(&path)[20..]);
    assert_eq!(cluster.gets(), 1);
}
