//! What the download of a package from a lock costs: the requests at the service, and the round trips that the client waits for.
use std::thread::scope;

use super::costs::LONG_TTL;
use super::node::{ALWAYS_ASKS, Mirror, login};
use super::site::Site;
use crate::origins::kinds::Kind;
use crate::origins::service::{ANN, BOB, Service};
use crate::origins::{Asked, PATIENCE, Reply};

const TARBALL: &str = "/demo/-/demo-1.0.0.tgz";
const VERSION: &str = "/demo/1.0.0";
const PROBE: &str = "/-/straightway";

/// The number of requests with this login, or of all requests, that `download` causes.
fn cost_of(service: &Service, user: Option<&str>, download: impl FnOnce()) -> usize {
    let is_counted = |asked: &Asked| user.is_none() || asked.field("authorization") == user;
    let count = || service.origin.count(is_counted) + service.files.count(is_counted);
    let before = count();
    download();
    count() - before
}

#[test]
fn a_public_package_costs_a_login_no_more_requests_and_none_once_it_is_stored() {
    let mut wrong_rows = Vec::new();
    // Cold, without and with a login. The latter leaves out the second server, and the anonymous proof, for which no client waits.
    for (kind, cold) in [
        (Kind::Apt, [1, 1]),
        (Kind::AptByHash, [1, 1]),
        (Kind::Conda, [1, 1]),
        (Kind::Crates, [3, 2]),
        (Kind::Go, [2, 1]),
        (Kind::MavenSha1File, [2, 2]),
        (Kind::Npm, [2, 2]),
        (Kind::PyPi, [2, 0]),
        (Kind::PyPiOneHost, [2, 2]),
    ] {
        for (user, expected) in [None, Some(ANN)].into_iter().zip(cold) {
            let service = Service::start(kind, b"file");
            // All that can become stale is so at once.
            let mut mirror = Mirror::with(&service, ALWAYS_ASKS);
            let download = |mirror: &Mirror, user: Option<&str>| {
                let field = user.map(login);
                mirror.check(&service.path(0), field.as_deref().as_slice(), b"file");
            };
            let cold = cost_of(&service, user, || download(&mirror, user));
            let cost_for_all = |mirror: &Mirror| {
                [Some(ANN), Some(BOB), None]
                    .map(|user| cost_of(&service, None, || download(mirror, user)))
            };
            let stored = cost_for_all(&mirror);
            mirror.restart();
            let row = (cold, stored, cost_for_all(&mirror), service.downloads().len());
            if row != (expected, [0; 3], [0; 3], 1) {
                wrong_rows.push(format!("{kind:?} {user:?}: {row:?}"));
            }
        }
    }
    assert!(wrong_rows.is_empty(), "{wrong_rows:#?}");
}

#[test]
fn a_private_package_costs_each_login_its_file_and_its_digest_once_in_a_ttl() {
    let service = Service::private(Kind::Npm, b"file");
    let mut mirror = Mirror::with(&service, LONG_TTL);
    let cost = |mirror: &Mirror, user| {
        cost_of(&service, Some(user), || {
            drop(mirror.check(&service.path(0), &[&login(user)], b"file"));
        })
    };
    assert_eq!([cost(&mirror, ANN), cost(&mirror, ANN)], [2, 0]);
    mirror.restart();
    mirror.wait_for_keys("#body-", 1);
    assert_eq!([cost(&mirror, BOB), cost(&mirror, BOB)], [2, 0]);
    mirror.expire("");
    assert_eq!(cost(&mirror, ANN), 2);
    assert_eq!(service.downloads(), ["whole"]);
}

#[test]
fn a_cold_package_and_its_digest_take_one_round_trip() {
    for (kind, paths) in [
        (Kind::Npm, [TARBALL, VERSION]),
        (Kind::PyPiOneHost, ["/files/demo-1.0.0-py3-none-any.whl", "/simple/demo/"]),
        (
            Kind::MavenSha1File,
            ["/org/demo/1.0.0/demo-1.0.0.jar", "/org/demo/1.0.0/demo-1.0.0.jar.sha1"],
        ),
    ] {
        for field in [None, Some(login(ANN))] {
            let service = Service::start(kind, b"file");
            let mirror = Mirror::of(&service);
            let requests = paths.map(|path| service.hold_replies(path));
            scope(|threads| {
                let client =
                    threads.spawn(|| mirror.try_get(&service.path(0), field.as_deref().as_slice()));
                // Only the requests that are open at the same time get an answer.
                drop(requests.each_ref().map(|holds| holds.recv_timeout(PATIENCE).unwrap()));
                assert_eq!(client.join().unwrap().unwrap().body, b"file");
            });
        }
    }
}

#[test]
fn a_missing_package_does_not_wait_for_its_digest() {
    let service = Service::start(Kind::Npm, b"file");
    service.state().items.remove(TARBALL);
    let _holds = service.hold_replies(VERSION);
    let mirror = Mirror::of(&service);
    assert_eq!(mirror.get(&service.path(0), &[]).status, 404);
    assert!(service.origin.asked("/demo").is_empty());
}

#[test]
fn a_service_that_states_digests_is_not_asked_for_them_again() {
    let service = Service::start(Kind::Maven, b"0");
    service.publish(b"1");
    let mirror = Mirror::of(&service);
    mirror.check(&service.path(0), &[], b"0");
    mirror.check(&service.path(1), &[], b"1");
    assert_eq!(service.origin.count(|asked| asked.target.contains("1.0.1")), 1);
}

#[test]
fn logins_that_download_at_once_each_get_their_own_file() {
    for has_etag in [true, false] {
        let site = Site::start();
        let target = "/pool/demo_1_all.deb";
        let file_of = move |user: &str| {
            let field =
                if has_etag { format!("etag: \"{}\"", &user[6..]) } else { "server: demo".into() };
            Reply::ok(user.to_owned()).with(field)
        };
        let (held_reply, hold) = file_of(ANN).held();
        site.origin.decides(target, move |asked| match asked.field("authorization") {
            Some(ANN) => held_reply.clone(),
            Some(user) => file_of(user),
            None => Reply::status(401),
        });
        let mirror = &site.mirror("apt", "");
        scope(|threads| {
            for user in [ANN, BOB] {
                threads.spawn(move || {
                    mirror.check(&format!("/apt{target}"), &[&login(user)], user.as_bytes())
                });
                site.origin.wait_for(target, |asked| {
                    asked.iter().any(|asked| asked.field("authorization") == Some(user))
                });
            }
            hold.release();
        });
        assert_eq!(site.origin.count(|asked| asked.field("authorization") == Some(ANN)), 1);
    }
}

#[test]
fn a_document_that_arrives_stale_is_fresh_for_a_ttl_unless_a_node_has_sent_it() {
    for (sender, expected) in [("cdn", 2), ("straightway", 4)] {
        let site = Site::start();
        let aged = |reply: Reply| {
            let fields = ["cache-control: max-age=300", "age: 9000", "etag: \"1\""];
            fields.into_iter().fold(reply, Reply::with).with(format!("cache-status: {sender}; hit"))
        };
        site.origin.answers("/demo/@v/list", [Reply::ok("v1"), Reply::status(304)].map(aged));
        let mirror = site.mirror("go", LONG_TTL);
        for _ in 0..2 {
            mirror.text("/go/demo/@v/list", &[]);
            mirror.text("/go/demo/@v/list", &[]);
            mirror.expire("");
        }
        assert_eq!(site.requests("/demo"), expected, "{sender}");
    }
}

#[test]
fn the_first_wheels_share_one_probe_for_a_centre() {
    let service = &Service::start(Kind::PyPi, &[0]);
    (1..16).for_each(|number| service.publish(&[number]));
    let probes = service.hold_replies(PROBE);
    let mirror = &Mirror::of(service);
    scope(|threads| {
        for number in 0..16 {
            threads.spawn(move || mirror.check(&service.path(number.into()), &[], &[number]));
        }
        let _hold = probes.recv_timeout(PATIENCE).unwrap();
        // This request gives the wheels time to reach the node.
        assert_eq!(mirror.get("/pypi/simple/other/", &[]).status, 404);
        drop(probes);
    });
    assert_eq!(service.origin.asked(PROBE).len(), 1);
}

#[test]
fn a_package_that_is_published_during_its_lookup_is_verified() {
    let service = Service::start(Kind::Npm, b"file");
    let listed = format!(r#"{{"dist":{{"tarball":"{}","shasum":"{:040}"}}}}"#, service.url(0), 0);
    service.origin.answers(VERSION, [Reply::status(404), Reply::ok(listed)]);
    service.origin.answers("/demo", [Reply::status(404)]);
    let mirror = Mirror::of(&service);
    assert!(!mirror.try_get(&service.path(0), &[]).is_ok_and(|answer| answer.status == 200));
    assert!(service.origin.asked(VERSION).len() > 1);
}

#[test]
fn a_login_whose_condition_fails_starts_no_download() {
    let service = Service::private(Kind::Npm, b"file");
    let mirror = Mirror::of(&service);
    assert_eq!(mirror.get(&service.path(0), &[&login(ANN), "if-match: \"other\""]).status, 412);
    assert_eq!(service.downloads(), [""; 0]);
}

#[test]
fn a_login_gets_its_package_while_the_index_of_another_hangs() {
    let service = Service::private(Kind::Npm, b"file");
    let mirror = Mirror::of(&service);
    let download = |user| mirror.check(&service.path(0), &[&login(user)], b"file");
    let lookups = service.hold_replies(VERSION);
    scope(|threads| {
        threads.spawn(|| download(ANN));
        let _hold = lookups.recv_timeout(PATIENCE).unwrap();
        drop(lookups);
        download(BOB);
        let is_next_lookup =
            |asked: &Asked| asked.target == "/demo" && asked.field("authorization") == Some(ANN);
        assert_eq!(service.origin.count(is_next_lookup), 0, "the first lookup has timed out");
    });
}
