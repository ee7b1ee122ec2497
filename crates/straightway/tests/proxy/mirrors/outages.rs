//! What a mirror keeps for the time when its service fails or throttles.
use straightway_testing::wait_until;

use super::node::{ALWAYS_ASKS, Mirror};
use crate::origins::kinds::{Item, Kind, sha256};
use crate::origins::service::Service;
use crate::origins::{Reply, is_hit};

#[test]
fn a_response_without_a_lifetime_or_a_validator_serves_in_an_outage() {
    let service = Service::start(Kind::Go, b"zip");
    service.origin.answers(service.kind.index(), [Reply::ok("v1.0.0"), Reply::status(503)]);
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    mirror.check(&service.index(), &[], b"v1.0.0");
    wait_until("the list is stored", || !mirror.keys().is_empty());
    mirror.check(&service.index(), &[], b"v1.0.0");
}

#[test]
fn a_failure_on_a_condition_is_no_outage() {
    let service = Service::start(Kind::Go, b"zip");
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    let index = service.kind.index();
    for list in ["v1", "v1 v2"] {
        service.origin.decides(index, move |asked| match asked.field("if-none-match") {
            Some(_) => Reply::status(500),
            None => Reply::ok(list).with(format!("etag: \"{}\"", list.len())),
        });
        assert_eq!(mirror.text(&service.index(), &[]), list);
        mirror.wait_for_keys("", 1);
    }
    service
        .origin
        .decides(index, |asked| Reply::status(asked.field("if-none-match").map_or(401, |_| 500)));
    assert_eq!(mirror.get(&service.index(), &[]).status, 401);
}

#[test]
fn after_a_soft_purge_the_service_is_asked_again_and_no_shared_body_is_fetched() {
    for kind in [Kind::HuggingFace, Kind::Docker, Kind::Maven] {
        let service = Service::start(kind, b"file");
        let mirror = Mirror::of(&service);
        let path = service.path(0);
        wait_until("a hit", || is_hit(&mirror.check(&path, &[], b"file")));
        for outage in [Some(503), None] {
            assert_eq!(mirror.request("PURGE", &path, &["soft-purge: 1"]).status, 200);
            service.state().outage = outage;
            let asked = service.origin.lines().len();
            mirror.check(&path, &[], b"file");
            assert!(service.origin.lines().len() > asked, "{kind:?}");
        }
        assert!(kind == Kind::Maven || service.downloads() == ["whole"], "{kind:?}");
        wait_until("a hit", || is_hit(&mirror.check(&path, &[], b"file")));
    }
}

#[test]
fn a_head_is_answered_in_an_outage_without_a_get_before() {
    for kind in [Kind::Go, Kind::Maven, Kind::Apt] {
        let service = Service::start(kind, b"file");
        let mirror = Mirror::of(&service);
        assert_eq!(mirror.request("HEAD", &service.path(0), &[]).status, 200, "{kind:?}");
        wait_until("the head is stored", || !mirror.keys().is_empty());
        service.state().outage = Some(503);
        let head = mirror.request("HEAD", &service.path(0), &[]);
        assert_eq!((head.status, head.header("content-length")), (200, Some("4")), "{kind:?}");
    }
}

#[test]
fn a_moved_tag_keeps_its_former_version_while_the_registry_throttles() {
    let service = Service::start(Kind::Docker, b"old");
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    let tag = service.index();
    let old = mirror.text(&tag, &[]);
    wait_until("both names and the body are stored", || mirror.keys().len() >= 3);
    service.publish(b"new");
    let Item::Document(new, _) = service.state().items[&tag].clone() else {
        panic!("{tag} is no document");
    };
    let by_digest = tag.replace("latest", &format!("sha256:{}", sha256(&new)));
    service.origin.answers(&by_digest, [Reply::status(429)]);
    for _ in 0..2 {
        assert_eq!(mirror.text(&tag, &[]), old);
    }
    service.origin.answers(&by_digest, [Reply::ok(new.clone())]);
    mirror.check(&tag, &[], &new);
}

#[test]
fn an_attestation_serves_in_an_outage_and_is_absent_offline() {
    const PATH: &str = "/-/npm/v1/attestations/@team/demo@1.0.0";
    let service = Service::start(Kind::Npm, b"tarball");
    service.origin.answers(PATH, [Reply::ok("{}"), Reply::status(503)]);
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    mirror.check(&format!("/npm{PATH}"), &[], b"{}");
    mirror.wait_for_keys("attestations", 1);
    mirror.check(&format!("/npm{PATH}"), &[], b"{}");
    assert_eq!(service.origin.asked(PATH).len(), 2);
    let offline = Mirror::start(&service.route(), &["--size", "64MiB", "--offline"]);
    assert_eq!(offline.get(&format!("/npm{PATH}"), &[]).status, 404);
}

#[test]
fn after_a_429_for_the_document_of_a_version_the_digests_come_from_that_of_the_package() {
    let service = Service::start(Kind::Npm, b"file");
    for version in 0..4 {
        service.origin.answers(&format!("/demo/1.0.{version}"), [Reply::status(429)]);
    }
    (1..4).for_each(|_| service.publish(b"file"));
    let mirror = Mirror::of(&service);
    (0..3).for_each(|release| drop(mirror.check(&service.path(release), &[], b"file")));
    service.state().wrong_downloads = 1;
    mirror.check_cut(&service.path(3));
    assert_eq!(service.origin.count(|asked| asked.target.starts_with("/demo/1.0.")), 1);
}
