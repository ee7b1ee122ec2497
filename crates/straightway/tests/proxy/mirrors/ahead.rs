//! The node fetches ahead of an npm client that installs, and of no other.
use std::ops::Range;
use std::thread::scope;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha512};
use straightway::config::settings::{MoreSettings, RouteSettings, Secret};
use straightway_testing::{Random, wait_until};

use super::costs::LONG_TTL;
use super::node::{ALWAYS_ASKS, Mirror, login};
use crate::origins::service::{ANN, BOB, EVE};
use crate::origins::{Asked, Origin, Reply};
use crate::process::Client;
use crate::support::{TestNode, settings};

/// `app` needs the packages `p00` to `p09`, and each further one is needed by the one whose number is lower by ten.
const PACKAGES: usize = 30;
/// After this many expected requests, the node believes in an install.
const FIRST: usize = 8;

fn document(number: usize) -> String {
    format!("/p{number:02}")
}

fn tarball(number: usize) -> String {
    format!("/p{number:02}/-/p{number:02}-1.0.0.tgz")
}

/// A tarball's bytes are its path.
fn reply(asked: &Asked) -> Reply {
    if asked.method == "POST" || asked.target.contains("/-/") {
        return Reply::ok(asked.target.clone()).with("etag: \"1\"");
    }
    if asked.field("if-none-match").is_some() {
        return Reply::status(304);
    }
    let name = asked.target.split('/').nth(1).unwrap();
    let needed =
        name[1..].parse().map_or(0..10, |number: usize| number + 10..PACKAGES.min(number + 11));
    let dependencies: Map<_, _> =
        needed.map(|number| (format!("p{number:02}"), json!("^1"))).collect();
    let path = format!("/{name}/-/{name}-1.0.0.tgz");
    let integrity = format!("sha512-{}", STANDARD.encode(Sha512::digest(&path)));
    let link = format!("http://{}{path}", asked.field("host").unwrap());
    let mut body = json!({ "name": name, "version": "1.0.0", "dependencies": dependencies, "dist": { "tarball": link, "integrity": integrity } });
    if !asked.target.ends_with("/1.0.0") {
        body = json!({ "name": name, "dist-tags": { "latest": "1.0.0" }, "versions": { "1.0.0": body } });
    }
    Reply::ok(body.to_string()).with("content-type: application/json").with("etag: \"1\"")
}

fn mirror_of(registry: &Origin, keys: &str) -> Mirror {
    let route = format!("[[route]]\nmirror = 'npm'\norigin = '{}'\n{keys}", registry.url());
    Mirror::start(&route, &["--size", "128MiB"])
}

fn audit(mirror: &Mirror, fields: &[&str]) {
    let versions: Map<_, _> =
        (0..PACKAGES).map(|number| (format!("p{number:02}"), json!(["1.0.0"]))).collect();
    let body = Value::from(versions).to_string();
    let mut client = Client::connect(mirror.node.data).unwrap();
    let fields: Vec<_> = fields.iter().map(|field| field.split_once(": ").unwrap()).collect();
    client
        .request("POST", "/npm/-/npm/v1/security/advisories/bulk", &fields, Some(body.as_bytes()))
        .unwrap();
}

fn download(mirror: &Mirror, path: fn(usize) -> String, numbers: Range<usize>) {
    for number in numbers {
        mirror.text(&format!("/npm{}", path(number)), &[]);
    }
}

fn requests(registry: &Origin, path: fn(usize) -> String) -> usize {
    (0..PACKAGES).map(|number| registry.asked(&path(number)).len()).sum()
}

#[test]
fn the_tarballs_of_an_audit_are_fetched_once_the_client_downloads_and_count_as_no_pull() {
    let registry = Origin::answering(reply);
    let mirror = mirror_of(&registry, LONG_TTL);
    audit(&mirror, &[]);
    download(&mirror, tarball, 0..FIRST - 1);
    assert_eq!(requests(&registry, tarball), FIRST - 1);
    download(&mirror, tarball, FIRST - 1..FIRST);
    assert_eq!(requests(&registry, tarball), PACKAGES);

    download(&mirror, tarball, FIRST..PACKAGES);
    assert_eq!(requests(&registry, tarball), PACKAGES);
    mirror.wait_for_pull("npm:p20");
    let listed =
        Client::connect(mirror.node.admin).unwrap().get("/api/artifacts?name=npm:p20").unwrap();
    assert_eq!(listed.json()["artifacts"][0]["pulls"], 1);
}

#[test]
fn documents_are_fetched_ahead_and_tarballs_only_for_a_client_that_takes_some() {
    let registry = Origin::answering(reply);
    let mirror = mirror_of(&registry, LONG_TTL);
    mirror.text("/npm/app", &[]);
    assert_eq!(requests(&registry, document), 0);
    mirror.text("/npm/app/-/app-1.0.0.tgz", &[]);
    download(&mirror, document, 0..FIRST);
    assert_eq!([requests(&registry, document), requests(&registry, tarball)], [PACKAGES, 0]);
    download(&mirror, tarball, 0..FIRST);
    assert_eq!(requests(&registry, tarball), PACKAGES);
    download(&mirror, document, FIRST..PACKAGES);
    download(&mirror, tarball, FIRST..PACKAGES);
    assert_eq!(registry.count(|_| true), 2 + 2 * PACKAGES);
}

#[test]
fn stale_documents_are_revalidated_ahead() {
    let registry = Origin::answering(reply);
    let mut mirror = mirror_of(&registry, LONG_TTL);
    for day in 1..=2 {
        mirror.text("/npm/app", &[]);
        download(&mirror, document, 0..FIRST);
        assert_eq!(requests(&registry, document), day * PACKAGES);
        mirror.restart();
        mirror.expire("");
    }
    assert_eq!(registry.count(|asked| asked.field("if-none-match").is_some()), 1 + PACKAGES);
}

#[test]
fn the_route_and_the_quota_limit_what_is_fetched_ahead() {
    for (keys, remaining, expected) in [
        ("fetch_ahead = false", 900, [FIRST, FIRST]),
        ("deny = ['p1*']", 900, [10, PACKAGES - 10]),
        (ALWAYS_ASKS, 900, [FIRST, PACKAGES]),
        ("", 100, [FIRST, FIRST]),
    ] {
        let registry = Origin::answering(move |asked| {
            reply(asked)
                .with(format!("ratelimit-remaining: {remaining}"))
                .with("ratelimit-limit: 1000")
                .with("ratelimit-reset: 300")
        });
        let mirror = mirror_of(&registry, keys);
        mirror.text("/npm/app", &[]);
        download(&mirror, document, 2..2 + FIRST);
        let documents = requests(&registry, document);
        audit(&mirror, &[]);
        download(&mirror, tarball, 2..2 + FIRST);
        assert_eq!([documents, requests(&registry, tarball)], expected, "{keys}");
    }
}

#[test]
fn nothing_is_fetched_ahead_where_a_client_may_read_only_a_part_of_the_mirror() {
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "secret").unwrap();
    let fields = ["authorization: Bearer secret"];
    for (private, paths, expected) in [
        ("/npm/p2", "'/other/'", FIRST),
        ("/", "'/npm/app', '/npm/p0'", FIRST),
        ("/", "'/npm/', '/npm/p0'", PACKAGES),
        ("/other/", "'/npm/p0'", PACKAGES),
    ] {
        let registry = Origin::answering(reply);
        let settings = format!(
            "private = ['{private}']\n[[token]]\nfile = '{}'\naccess = 'write'\npath = [{paths}]\n[[route]]\nmirror = 'npm'\norigin = '{}'",
            token.path().display(),
            registry.url()
        );
        let mirror = Mirror::start(&settings, &["--size", "128MiB"]);
        mirror.text("/npm/app", &fields);
        for number in 0..FIRST {
            mirror.text(&format!("/npm{}", document(number)), &fields);
        }
        assert_eq!(requests(&registry, document), expected, "{private} {paths}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn swapped_tokens_decide_again_whether_to_fetch_ahead() {
    for (before, after, expected) in
        [("/other/", "/npm/p2", FIRST), ("/npm/p2", "/other/", PACKAGES)]
    {
        let registry = Origin::answering(reply);
        let node = TestNode::start_more(|settings, more| {
            settings.token = Some(Secret::new("secret"));
            let npm = straightway_mirrors::find_preset("npm").unwrap();
            more.routes
                .extend(RouteSettings::for_mirror(npm, vec![registry.url().parse().unwrap()]));
            more.private.extend(before.parse());
        })
        .await;
        let mut more = MoreSettings::default();
        more.private.extend(after.parse());
        node.node().state().swap_tokens(&settings(&tempfile::tempdir().unwrap()), &more);
        let get = |address, path: &str| Client::connect(address).unwrap().get(path).unwrap();
        for path in ["/app".to_owned()].into_iter().chain((0..FIRST).map(document)) {
            assert_eq!(get(node.address(), &format!("/npm{path}")).status, 200);
            wait_until("the node is idle", || {
                get(node.admin(), "/api/stats").json()["routes"]["background_tasks"] == 0
            });
        }
        assert_eq!(requests(&registry, document), expected, "{after}");
        node.stop().await;
    }
}

#[test]
fn nothing_is_fetched_ahead_while_too_many_bytes_are_unclaimed() {
    let large = bytes::Bytes::from(vec![0; 2 << 20]);
    let registry = Origin::answering(move |asked| match asked.target.starts_with("/p2") {
        true if asked.target.contains("/-/") => Reply::ok(large.clone()),
        true => Reply::status(404),
        false => reply(asked),
    });
    let mirror = mirror_of(&registry, LONG_TTL);
    audit(&mirror, &[]);
    download(&mirror, tarball, 0..FIRST);
    mirror.text("/npm/app", &[]);
    download(&mirror, document, 0..FIRST);
    assert!(registry.asked(&document(19)).is_empty());
    download(&mirror, tarball, 20..25);
    assert_eq!(registry.asked(&document(19)).len(), 1);
}

#[test]
fn an_office_follows_no_document_of_its_centre() {
    let registry = Origin::answering(reply);
    let centre = mirror_of(&registry, "fetch_ahead = false");
    let route = format!("[[route]]\nmirror = 'npm'\norigin = 'http://{}/npm/'", centre.node.data);
    let office = Mirror::start(&route, &["--size", "64MiB"]);
    office.text("/npm/app", &[]);
    download(&office, document, 0..FIRST);
    assert_eq!(requests(&registry, document), FIRST);
}

#[test]
fn a_client_that_has_joined_a_refused_guess_gets_no_stale_document() {
    let registry = Origin::answering(reply);
    let mirror = mirror_of(&registry, LONG_TTL);
    // The stale copy must be for the host name that the later clients use.
    mirror.node.client().get("/npm/p00").unwrap();
    mirror.wait_until_idle();
    mirror.expire("");
    let (refusal, hold) = Reply::status(429).held();
    registry.answers("/p00", [refusal, Reply::ok("{}")]);
    let [mut guess, mut client] = [(); 2].map(|()| Client::connect(mirror.node.data).unwrap());
    guess.send("GET", "/npm/p00", &[("straightway-background", "?1")], None).unwrap();
    registry.wait_for("/p00", |asked| asked.len() == 2);
    scope(|threads| {
        let answer = threads.spawn(|| client.get("/npm/p00").unwrap());
        // These requests give the client time to join.
        download(&mirror, document, 1..4);
        hold.release();
        assert_eq!(answer.join().unwrap().body, b"{}");
    });
}

#[test]
fn installs_at_the_same_time_get_only_right_bytes_that_they_may_read() {
    let mut guesses = 0;
    for seed in 0..6 {
        let faults = std::sync::Mutex::new(Random::new(seed));
        let is_private = |target: &str| target.starts_with("/p2");
        let registry = Origin::answering(move |asked| {
            let is_guess = asked.field("straightway-background").is_some();
            match faults.lock().unwrap().below(40) {
                _ if is_private(&asked.target)
                    && !matches!(asked.field("authorization"), Some(ANN | BOB)) =>
                {
                    Reply::status(404)
                }
                0 if is_guess => Reply::status(503),
                1 if is_guess => reply(asked).cut_at(3),
                2..8 if is_guess && asked.target.contains("/-/") => {
                    Reply::ok(asked.target.to_uppercase()).with("etag: \"1\"")
                }
                _ => reply(asked),
            }
        });
        let mirror = &mirror_of(&registry, LONG_TTL);
        let install = |user: Option<&str>, mut random: Random| {
            let field = user.map(login);
            let fields = Vec::from_iter(field.as_deref());
            let has_lock = random.one_in(2);
            if has_lock {
                audit(mirror, &fields);
            }
            let packages = (0..PACKAGES).flat_map(|number| [document(number), tarball(number)]);
            for path in
                ["/app", "/app/-/app-1.0.0.tgz"].map(str::to_owned).into_iter().chain(packages)
            {
                let is_tarball = path.contains("/-/");
                if has_lock && !is_tarball {
                    continue;
                }
                if random.one_in(60) {
                    mirror.expire("");
                }
                // A client that has joined a broken transfer tries again.
                let mut answers =
                    (0..5).filter_map(|_| mirror.try_get(&format!("/npm{path}"), &fields).ok());
                let answer = answers.find(|answer| answer.status < 500).unwrap();
                let may_read = !is_private(&path) || matches!(user, Some(ANN | BOB));
                assert_eq!(answer.status == 200, may_read, "seed {seed}: {path} for {user:?}");
                assert!(
                    !(may_read && is_tarball) || answer.body == path.as_bytes(),
                    "seed {seed}: {path}"
                );
            }
        };
        scope(|threads| {
            for (number, user) in (0..).zip([Some(ANN), Some(BOB), Some(EVE), None, None]) {
                threads.spawn(move || install(user, Random::new(seed * 8 + number)));
            }
        });
        mirror.wait_until_idle();
        // The proofs that a file is public are background work too, but have no login.
        guesses += registry.count(|asked| {
            asked.field("authorization").and(asked.field("straightway-background")).is_some()
        });
    }
    assert!(guesses > 0);
}
