//! Private content is fetched once, and reaches only clients that the service lets read it. The node logs in for them.
use straightway_testing::wait_until;

use super::node::{ALWAYS_ASKS, LEN, Mirror, login};
use crate::origins::kinds::{Kind, sha256};
use crate::origins::service::{ANN, BOB, EVE, Login, Service};
use crate::support::pattern;

const KINDS: [Kind; 7] = [
    Kind::HuggingFace,
    Kind::Docker,
    Kind::Npm,
    Kind::PyPiOneHost,
    Kind::Crates,
    Kind::Go,
    Kind::Maven,
];

/// Checks that no kind of request with these fields learns anything of the file or the index.
#[track_caller]
fn check_refused(mirror: &Mirror, service: &Service, user: &[&str], digest: &str) {
    let tag = format!("if-none-match: \"{digest}\"");
    let promise = format!("straightway-digest: sha256:{digest}");
    let version = format!("straightway-version: \"{digest}\"");
    for (method, more) in [
        ("GET", &[][..]),
        ("HEAD", &[]),
        ("GET", &["range: bytes=0-9"]),
        ("GET", &["cache-control: only-if-cached, max-stale"]),
        ("GET", &[tag.as_str()]),
        ("GET", &["straightway-step: body", promise.as_str(), version.as_str()]),
    ] {
        for path in [service.path(0), service.index()] {
            let answer = mirror.request(method, &path, &[user, more].concat());
            let what = format!("{method} {path} {user:?} {more:?}: {:?}", answer.headers);
            assert!(matches!(answer.status, 401 | 502..=504), "{} for {what}", answer.status);
            assert!(!answer.headers.iter().any(|(_, value)| value.contains(digest)), "{what}");
        }
    }
}

#[test]
fn a_second_reader_costs_a_probe_and_strangers_get_nothing() {
    let body = pattern(1, LEN);
    for kind in KINDS {
        let service = Service::private(kind, &body);
        let mirror = Mirror::of(&service);
        let path = service.path(0);
        for user in [ANN, BOB] {
            let user = login(user);
            assert!(mirror.text(&service.index(), &[&user]).contains(&service.mention(0)));
            let answer = mirror.check(&path, &[&user], &body);
            let says_private = |(name, value): &(String, String)| {
                name == "cache-control" && value.contains("private")
            };
            assert!(answer.headers.iter().any(says_private), "{kind:?}: {:?}", answer.headers);
        }
        assert_eq!(service.downloads(), ["whole"], "{kind:?}");
        for outage in [None, Some(503)] {
            service.state().outage = outage;
            check_refused(&mirror, &service, &[], &sha256(&body));
            check_refused(&mirror, &service, &[&login(EVE)], &sha256(&body));
            mirror.check(&path, &[&login(BOB)], &body);
        }
        assert_eq!(service.downloads(), ["whole"], "{kind:?}");
    }
}

#[test]
fn a_digest_is_no_password() {
    let body = pattern(1, LEN);
    let service = Service::private(Kind::Docker, &body);
    let mirror = Mirror::of(&service);
    mirror.check(&service.path(0), &[&login(ANN)], &body);
    // The registry answers for each repository whether it has the blob.
    let elsewhere = service.path(0).replace("/org/demo/", "/bob/own/");
    for method in ["GET", "HEAD"] {
        assert_eq!(mirror.request(method, &elsewhere, &[&login(BOB)]).status, 404);
    }
}

#[test]
fn lost_access_ends_and_an_outage_does_not_restore_it() {
    let body = pattern(1, LEN);
    for kind in KINDS {
        let service = Service::private(kind, &body);
        let mut mirror = Mirror::with(&service, ALWAYS_ASKS);
        let path = service.path(0);
        for user in [ANN, BOB, ANN, BOB] {
            mirror.text(&service.index(), &[&login(user)]);
            mirror.check(&path, &[&login(user)], &body);
        }
        service.state().readers = Some(vec![ANN]);
        check_refused(&mirror, &service, &[&login(BOB)], &sha256(&body));
        service.state().outage = Some(503);
        for _ in 0..2 {
            check_refused(&mirror, &service, &[&login(BOB)], &sha256(&body));
            mirror.check(&path, &[&login(ANN)], &body);
            mirror.restart();
        }
        assert_eq!(service.downloads(), ["whole"], "{kind:?}");
    }
}

#[test]
fn a_refusal_in_the_background_ends_the_access() {
    for kind in KINDS {
        let service = Service::private(kind, b"file");
        let keys = format!("{ALWAYS_ASKS}stale_while_revalidate = '1h'\n");
        let mirror = Mirror::with(&service, &keys);
        let user = login(BOB);
        let paths = [service.index(), service.path(0)];
        for path in paths.iter().chain(&paths) {
            mirror.text(path, &[&user]);
        }
        service.state().readers = Some(vec![ANN]);
        for path in &paths {
            wait_until("the refusal", || mirror.get(path, &[&user]).status == 401);
        }
    }
}

#[test]
fn a_token_is_used_again_and_renewed_once_after_a_401() {
    let service = Service::private(Kind::Docker, b"layer");
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    let user = login(ANN);
    let logins = || service.origin.count(|asked| asked.field("authorization") == Some(ANN));
    for expected in [1, 2] {
        for _ in 0..2 {
            mirror.text(&service.index(), &[&user]);
            mirror.check(&service.path(0), &[&user], b"layer");
        }
        assert_eq!(logins(), expected);
        service.state().tokens.clear();
    }
    service.state().readers = Some(Vec::new());
    let refusal = mirror.get(&service.path(0), &[&user]);
    let challenge = refusal.header("www-authenticate").unwrap();
    assert!(challenge.contains("http://node.example/v2/token"), "{challenge}");
    assert_eq!((refusal.status, logins()), (401, 3));
}

#[test]
fn the_token_of_the_node_opens_a_registry_with_either_login() {
    for wanted in [Login::Token, Login::Basic] {
        let service = Service::private(Kind::Docker, b"layer");
        service.state().login = wanted;
        let mirror = Mirror::of(&service);
        assert_eq!(mirror.get("/v2/", &[]).status, 401);
        let with_token = |fields: &[&str]| {
            let granted: serde_json::Value =
                serde_json::from_str(&mirror.text("/v2/token", fields)).unwrap();
            login(&format!("Bearer {}", granted["token"].as_str().unwrap()))
        };
        mirror.check(&service.path(0), &[&with_token(&[&login(ANN)])], b"layer");
        for stranger in [with_token(&[]), with_token(&[&login(EVE)])] {
            assert_eq!(mirror.get(&service.path(0), &[&stranger]).status, 401);
        }
    }
}
