//! A mirror finds out what is public, although its clients bring logins.
use straightway_testing::wait_until;

use super::node::{ALWAYS_ASKS, Mirror, login};
use super::site::Site;
use crate::origins::kinds::{Kind, sha256};
use crate::origins::service::{ANN, BOB, EVE, Service};
use crate::origins::{Origin, Reply};

#[test]
fn what_one_login_has_fetched_of_a_public_service_serves_everybody_in_an_outage() {
    use Kind::{Crates, Docker, GitHub, Go, HuggingFace, HuggingFaceGit, Maven, Npm, PyPiOneHost};
    for kind in [HuggingFace, HuggingFaceGit, Docker, Npm, PyPiOneHost, Crates, Go, Maven, GitHub] {
        let service = Service::start(kind, b"file");
        let mirror = Mirror::of(&service);
        let path = service.path(0);
        mirror.check(&path, &[&login(ANN)], b"file");
        wait_until("the name for everybody and the body are stored", || {
            let keys = mirror.keys();
            let has_body =
                keys.iter().any(|key| key.contains("#body-") || key.contains("#sha256:"));
            has_body && keys.iter().any(|key| key.ends_with("#name"))
        });
        service.state().outage = Some(429);
        for fields in [&[][..], &[login(BOB).as_str()]] {
            mirror.check(&path, fields, b"file");
        }
        assert_eq!(service.downloads(), ["whole"], "{kind:?}");
        if kind == GitHub {
            assert_eq!(mirror.request("PURGE", &path, &["soft-purge: 1"]).status, 200);
            for status in [401, 503] {
                service.state().outage = Some(status);
                assert_eq!(mirror.get(&path, &[]).status, status, "after a refusal");
            }
        }
    }
}

#[test]
fn a_public_file_is_downloaded_once_for_clients_with_and_without_a_login() {
    let ann = login(ANN);
    for (kind, keys) in [(Kind::Npm, ""), (Kind::Go, ""), (Kind::GitHub, ALWAYS_ASKS)] {
        for is_login_first in [true, false] {
            let service = Service::start(kind, b"file");
            let mirror = Mirror::with(&service, keys);
            let path = service.path(0);
            if is_login_first {
                mirror.check(&path, &[&ann], b"file");
                mirror.wait_for_keys("#body-", 1);
                mirror.wait_for_keys("#name", 2);
            } else {
                mirror.check(&path, &[], b"file");
                wait_until("the file is stored", || mirror.keys().contains(&service.url(0)));
            }
            for fields in [&[][..], &[ann.as_str()]] {
                mirror.check(&path, fields, b"file");
                let range = mirror.get(&path, &[fields, &["range: bytes=1-2"]].concat());
                assert_eq!((range.status, &range.body[..]), (206, &b"il"[..]));
            }
            assert_eq!(service.downloads(), ["whole"], "{kind:?}, {is_login_first}");
        }
    }
}

#[test]
fn a_file_that_differs_for_a_login_is_not_shared() {
    is_not_shared("secret", |body| format!("etag: \"{body}\""));
    is_not_shared("a longer secret", |_| "etag: \"1\"".to_owned());
}

fn is_not_shared(secret: &'static str, etag: fn(&str) -> String) {
    let site = Site::start();
    site.origin.otherwise(move |asked| {
        let body = if asked.field("authorization").is_some() { secret } else { "public" };
        Reply::ok(body).with(etag(body))
    });
    let mirror = site.mirror("github", ALWAYS_ASKS);
    let ann = login(ANN);
    let [one, other] = ["a", "b"].map(|file| format!("/github/o/r/releases/download/1/{file}"));
    assert_eq!(mirror.text(&one, &[&ann]), secret);
    mirror.wait_for_keys("/1/a#", 3);
    assert_eq!(mirror.text(&one, &[]), "public");
    assert_eq!(mirror.text(&other, &[]), "public");
    mirror.wait_for_keys("/1/b", 1);
    assert_eq!(mirror.text(&other, &[&ann]), secret);
}

#[test]
fn a_manifest_that_a_query_has_opened_gets_no_name_by_its_digest() {
    let site = Site::start();
    let digest = |body: &str| format!("sha256:{}", sha256(body.as_bytes()));
    for (tag, body) in [("1?secret=1", "{}"), ("2", "{ }")] {
        let reply = Reply::ok(body).with(format!("docker-content-digest: {}", digest(body)));
        site.origin.answers(&format!("/v2/o/a/manifests/{tag}"), [reply]);
    }
    let mirror = site.mirror("docker", "");
    assert_eq!(mirror.text("/v2/o/a/manifests/1?secret=1", &[]), "{}");
    // A wrong name would be made at about the same time as this one.
    mirror.text("/v2/o/a/manifests/2", &[]);
    mirror.wait_for_keys(&format!("/manifests/{}", digest("{ }")), 1);
    assert_eq!(mirror.get(&format!("/v2/o/a/manifests/{}", digest("{}")), &[]).status, 404);
}

#[test]
fn an_index_is_stored_for_everybody_as_the_service_shows_it_without_a_login() {
    let service = Service::start(Kind::Go, b"zip");
    service.origin.decides(service.kind.index(), |asked| match asked.field("authorization") {
        Some(ANN) => Reply::ok("v1 v2-private"),
        Some(_) => Reply::status(503),
        None => Reply::ok("v1"),
    });
    let mirror = Mirror::of(&service);
    assert_eq!(mirror.text(&service.index(), &[&login(ANN)]), "v1 v2-private");
    wait_until("both are stored", || mirror.keys().len() == 2);
    assert_eq!(mirror.text(&service.index(), &[&login(BOB)]), "v1");
    assert_eq!(mirror.text(&service.index(), &[&login(ANN)]), "v1 v2-private");
}

#[test]
fn a_private_repository_is_asked_once_without_the_login() {
    let service = Service::private(Kind::HuggingFace, b"0");
    service.publish(b"1");
    let mirror = Mirror::with(&service, "ttl = '1h'\n");
    // The first refusal may be that of the file or of its list. Only `auth-check` is asked for each commit.
    let probes = [0, 1].map(|release| {
        mirror.text(&service.path(release), &[&login(ANN)]);
        mirror.wait_until_idle();
        service.origin.count(|asked| {
            asked.field("authorization").is_none() && !asked.target.ends_with("/auth-check")
        })
    });
    assert!(probes[0] > 0 && probes[1] == probes[0], "{probes:?}");
}

#[test]
fn a_refused_login_gets_what_is_public_and_else_its_refusal() {
    let origin = Origin::answering(|asked| match asked.field("authorization") {
        Some(EVE) => Reply::status(401),
        None if asked.target.starts_with("/token") => Reply::ok(r#"{"token":"t"}"#),
        None if asked.target.starts_with("/v2/") => {
            let host = asked.field("host").unwrap();
            Reply::status(401)
                .with(format!("www-authenticate: Bearer realm=\"http://{host}/token\""))
        }
        _ if asked.target.contains("hidden") => Reply::status(404),
        None if asked.target.contains("closed") => {
            Reply::ok("log in").with("content-type: text/html")
        }
        _ => Reply::ok("[]").with("etag: \"1\""),
    });
    let route = |kind| format!("[[route]]\nmirror = '{kind}'\norigin = '{}'\n", origin.url());
    let mirror =
        Mirror::start(&["docker", "go", "huggingface"].map(route).concat(), &["--size", "64MiB"]);
    for (target, status) in [
        ("/v2/org/open/manifests/1", 200),
        ("/go/open/@v/list", 200),
        ("/go/open/@v/v1.0.0.zip", 200),
        ("/v2/org/hidden/manifests/1", 401),
        ("/go/hidden/@v/list", 401),
        ("/go/closed/@v/v1.0.0.zip", 401),
    ] {
        assert_eq!(mirror.get(target, &[&login(EVE)]).status, status, "{target}");
    }
    let target = "/huggingface/api/models/org/open/paths-info/main";
    let info =
        mirror.node.client().request("POST", target, &[("authorization", EVE)], Some(b"paths=a"));
    assert_eq!(info.unwrap().status, 200);
}

#[test]
fn a_404_without_a_login_does_not_hide_an_image_from_a_login_in_an_outage() {
    let service = Service::start(Kind::Docker, b"layer");
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    let tag = "/v2/org/hidden/manifests/1";
    assert_eq!(mirror.get(tag, &[]).status, 404);
    wait_until("the 404 is stored", || !mirror.keys().is_empty());
    service.state().outage = Some(503);
    assert_eq!(mirror.get(tag, &[&login(ANN)]).status, 503);
}
