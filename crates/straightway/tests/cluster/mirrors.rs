//! Three members that mirror a service: a file is fetched once for all of them, and private files stay private on each.
use crate::nodes::Nodes;
use crate::scripted::Reply;
use crate::scripted::kinds::{Kind, sha256};
use crate::scripted::service::{ANN, BOB, EVE, Service};
use crate::support::pattern;

/// Three members with a mirror of each service.
fn start(services: &[Service]) -> Nodes {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, services.iter().map(Service::route).collect::<String>()).unwrap();
    let nodes = Nodes::start_with(3, &["--config", file.path().to_str().unwrap()]);
    // A member without a lease trusts nothing that it has stored.
    nodes.wait_for("all are ready", |nodes| (0..3).all(|at| nodes.ready(at) == Some(200)));
    nodes
}

#[test]
fn a_file_is_fetched_once_for_all_members() {
    let body = pattern(1, 2 << 20);
    let kinds = [Kind::HuggingFace, Kind::Docker, Kind::PyPi, Kind::Crates, Kind::Go];
    let services = kinds.map(|kind| Service::start(kind, &body));
    let nodes = start(&services);
    for service in &services {
        for at in [0, 1, 2, 0] {
            let what = format!("{:?} at member {at}", service.kind);
            let index = nodes.get(at, &service.index(), &[]);
            let text = String::from_utf8_lossy(&index.body);
            assert!(text.contains(&service.mention(0)), "{what}: {text}");
            let file = nodes.get(at, &service.path(0), &[]);
            assert!(file.status == 200 && file.body == body, "{what}: {:?}", file.headers);
            let is_internal = |(name, _): &(String, String)| name.starts_with("straightway-");
            assert!(!file.headers.iter().any(is_internal), "{what}: {:?}", file.headers);
        }
        assert_eq!(service.downloads(), ["whole"], "{:?}", service.kind);
    }
}

#[test]
fn a_private_file_is_fetched_once_for_all_users_and_no_member_gives_it_to_strangers() {
    let body = pattern(1, 2 << 20);
    let kinds = [Kind::HuggingFace, Kind::Docker, Kind::PyPiOneHost, Kind::Crates, Kind::Go];
    let services = kinds.map(|kind| Service::private(kind, &body));
    let nodes = start(&services);
    for service in &services {
        let kind = service.kind;
        let path = service.path(0);
        for (at, user) in [(0, ANN), (1, BOB), (2, ANN), (0, BOB), (1, ANN), (2, BOB)] {
            let file = nodes.get(at, &path, &[("authorization", user)]);
            assert!(
                file.status == 200 && file.body == body,
                "{kind:?} at {at}: {:?}",
                file.headers
            );
        }
        // The fields by which members ask each other for a body mean nothing from a client.
        let as_member = [("straightway-step", "body"), ("straightway-version", "\"1\"")];
        for at in 0..3 {
            for fields in [&[][..], &[("authorization", EVE)], &as_member] {
                assert_eq!(nodes.get(at, &path, fields).status, 401, "{kind:?} at {at} {fields:?}");
            }
        }
        assert_eq!(service.downloads(), ["whole"], "{kind:?}");
    }
}

#[test]
fn after_an_upload_each_member_has_the_new_page_and_the_file_that_it_names() {
    let services = [Service::start(Kind::PyPiOneHost, b"")];
    let nodes = start(&services);
    let [service] = &services;
    let wheel = "/files/demo-1.0.0-py3-none-any.whl";
    service.origin.answers("/legacy/", [Reply::status(200)]);
    for body in ["first", "second"] {
        let link = format!("<a href=\"{wheel}#sha256={}\">", sha256(body.as_bytes()));
        service.origin.answers(wheel, [Reply::ok(body)]);
        service
            .origin
            .answers(service.kind.index(), [Reply::ok(link).with(format!("etag: \"{body}\""))]);
        nodes.wait_for("all members follow the upload", |nodes| {
            nodes.client(0).request("POST", "/pypi/legacy/", &[], Some(b"")).unwrap();
            (0..3).all(|at| {
                nodes.get(at, &service.index(), &[]).text().contains(&sha256(body.as_bytes()))
            })
        });
        for at in 0..3 {
            assert_eq!(nodes.get(at, &service.path(0), &[]).text(), body, "at member {at}");
        }
    }
    a_page_at_one_member_counts_at_the_others(&nodes, service);
}

/// Only a member that knows of the page finds the stored file behind a signed link that has expired.
fn a_page_at_one_member_counts_at_the_others(nodes: &Nodes, service: &Service) {
    let mut number = 0;
    // A stalled member may miss the note, or give the file another owner.
    nodes.wait_for("all members serve the link that the origin refuses", |nodes| {
        number += 1;
        let wheel = format!("/files/p{number}-1-py3-none-any.whl?Signature=1");
        let link = format!("<a href=\"{wheel}#sha256={}\">", sha256(b"wheel"));
        service.origin.answers(&format!("/simple/p{number}/"), [Reply::ok(link)]);
        service.origin.answers(&wheel, [Reply::ok("wheel"), Reply::status(403)]);
        assert_eq!(nodes.get(0, &format!("/pypi/simple/p{number}/"), &[]).status, 200);
        (0..3).all(|at| nodes.get(at, &format!("/pypi{wheel}"), &[]).body == b"wheel")
    });
}

#[test]
fn warm_checks_each_file_on_the_member_that_has_it() {
    let services = [Kind::HuggingFace, Kind::Docker, Kind::PyPi]
        .map(|kind| Service::start(kind, &pattern(1, 64 << 10)));
    let nodes = start(&services);
    let paths = services.each_ref().map(|service| service.path(0));
    let is_stored = |at: usize, path: &str| {
        let fields = [("straightway-command", "check")];
        let answer = nodes.client(at).request("OPTIONS", path, &fields, None).unwrap();
        let report: serde_json::Value = serde_json::from_slice(&answer.body).unwrap();
        assert_eq!(report["members"], 3);
        !report["stored"].is_null()
    };
    assert!(!(0..3).any(|at| is_stored(at, &paths[0])) && services[0].origin.lines().is_empty());
    let ran = nodes.cli(0, &["warm", &paths[0], &paths[1], &paths[2]]);
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    nodes.wait_for("all members find all files", |_| {
        (0..3).all(|at| paths.iter().all(|path| is_stored(at, path)))
    });
    for (at, time, words) in [(1, "forever", "is kept forever"), (2, "0", "3 keeps released")] {
        let ran = nodes.cli(at, &["warm", "--keep", time, &paths[0], &paths[1], &paths[2]]);
        assert!(String::from_utf8_lossy(&ran.stdout).contains(words), "{ran:?}");
    }
}
