//! Names and bodies: what is shared, what a probe costs, what a purge removes, and what a hit costs.
use std::sync::atomic::{AtomicBool, Ordering};

use straightway_testing::wait_until;

use super::node::{ALWAYS_ASKS, LEN, Mirror, login};
use crate::origins::kinds::{Kind, sha256};
use crate::origins::service::{ANN, SIGNED, Service};
use crate::origins::{Reply, is_hit};
use crate::support::pattern;

const BRANCH: &str = "/org/demo/resolve/main/weights";

/// Waits until the node has asked for a file without the login in `fields`, if they have one.
fn wait_for_public_name(mirror: &Mirror, fields: &[&str]) {
    wait_until("the name", || {
        fields.is_empty() || mirror.keys().iter().any(|key| key.ends_with("#name"))
    });
}

#[test]
fn one_blob_under_two_names_is_fetched_and_stored_once_for_each_origin() {
    let body = pattern(1, LEN);
    let services = [(); 2].map(|()| Service::start(Kind::HuggingFace, &body));
    let routes = format!("{}{}path = \"/other/\"\n", services[0].route(), services[1].route());
    let mirror = Mirror::start(&routes, &["--size", "64MiB"]);
    for (service, folder) in services.iter().zip(["/huggingface", "/other"]) {
        service.publish(&body);
        for path in [service.path(0), service.path(1), service.kind.at_node(BRANCH)] {
            mirror.check(&path.replace("/huggingface", folder), &[], &body);
        }
        assert_eq!(service.downloads(), ["whole"]);
    }
    let mut blobs = mirror.keys();
    blobs.retain(|key| !key.contains("#name") && !key.contains("/api/"));
    let mut expected = services
        .each_ref()
        .map(|service| format!("{}/#sha256:{}", service.origin.url(), sha256(&body)));
    blobs.sort();
    expected.sort();
    assert_eq!(blobs, expected);
}

#[test]
fn a_branch_that_moves_between_the_probe_and_the_download_gives_one_version() {
    let old = pattern(1, LEN);
    let new = pattern(2, LEN);
    for kind in [Kind::HuggingFace, Kind::HuggingFaceGit] {
        let service = Service::start(kind, &old);
        let mirror = Mirror::of(&service);
        service.publish_after(BRANCH, &new);
        let answer = mirror.check(&kind.at_node(BRANCH), &[], &old);
        assert_eq!(answer.header("x-repo-commit"), Some("0".repeat(40).as_str()));
        mirror.check(&service.path(0), &[], &old);
        mirror.check(&service.path(1), &[], &new);
    }
}

#[test]
fn a_tag_that_moves_between_the_probe_and_the_download_gives_one_version() {
    let service = Service::start(Kind::Docker, b"old");
    let mirror = Mirror::of(&service);
    // With a token at hand, the probe is the first request for the tag.
    mirror.check(&service.path(0), &[], b"old");
    service.publish_after(Kind::Docker.index(), b"new");
    let manifest = mirror.get(&service.index(), &[]);
    let digest = format!("sha256:{}", sha256(&manifest.body));
    assert_eq!((manifest.status, manifest.header("docker-content-digest")), (200, Some(&*digest)));
}

#[test]
fn a_branch_that_has_not_moved_costs_a_probe() {
    let old = pattern(1, LEN);
    let new = pattern(2, LEN);
    let service = Service::start(Kind::HuggingFace, &old);
    let mirror = Mirror::with(&service, ALWAYS_ASKS);
    let path = service.kind.at_node(BRANCH);
    for _ in 0..2 {
        mirror.check(&path, &[], &old);
    }
    let mut lines = service.origin.lines();
    lines.retain(|line| !line.contains("/api/"));
    assert_eq!(lines, ["HEAD", "GET", "HEAD"].map(|method| format!("{method} {BRANCH}")));
    service.publish(&new);
    mirror.check(&path, &[], &new);
}

#[test]
fn a_head_downloads_nothing() {
    let body = pattern(1, LEN);
    for kind in [Kind::HuggingFace, Kind::Docker, Kind::Go, Kind::Maven, Kind::Crates] {
        let service = Service::start(kind, &body);
        let mirror = Mirror::of(&service);
        for fields in [&[][..], &[login(ANN).as_str()]] {
            let head = mirror.request("HEAD", &service.path(0), fields);
            let len = head.header("content-length");
            assert_eq!((head.status, len), (200, Some(&*LEN.to_string())), "{kind:?} {fields:?}");
            if kind == Kind::HuggingFace {
                assert_eq!(head.header("x-linked-etag"), Some(&*format!("\"{}\"", sha256(&body))));
                assert_eq!(head.header("x-xet-hash"), None);
            }
        }
        assert_eq!(service.downloads(), [""; 0], "{kind:?}");
    }
}

#[test]
fn internal_fields_signatures_and_credentials_reach_neither_clients_nor_keys_nor_the_log() {
    let body = pattern(1, LEN);
    let secrets = [SIGNED, "token-", &ANN["Basic ".len()..], "session=1"];
    for kind in [Kind::HuggingFace, Kind::Docker, Kind::Go, Kind::Npm] {
        let service = Service::start(kind, &body);
        let mirror = Mirror::of(&service);
        let user = login(ANN);
        // The log names the URL of a file with a wrong digest. Go promises none.
        if !matches!(kind, Kind::Go) {
            service.state().wrong_downloads = 1;
            mirror.check_cut(&service.path(0));
        }
        let mut seen = Vec::new();
        for fields in [&[user.as_str()][..], &[], &[], &["range: bytes=0-0"], &["if-none-match: *"]]
        {
            for method in ["HEAD", "GET"] {
                let answer = mirror.request(method, &service.path(0), fields);
                assert!(matches!(answer.status, 200 | 206 | 304), "{kind:?}: {:?}", answer.headers);
                for (name, value) in answer.headers {
                    assert!(!name.starts_with("straightway-"), "{kind:?} {method}: {name}");
                    seen.push(value);
                }
            }
        }
        seen.extend(mirror.keys());
        seen.push(mirror.log());
        for text in seen {
            assert!(!secrets.iter().any(|secret| text.contains(secret)), "{kind:?}: {text}");
        }
    }
}

#[test]
fn a_purge_of_a_path_removes_all_its_forms() {
    let body = pattern(1, LEN);
    let service = Service::start(Kind::Npm, &body);
    let mirror = Mirror::of(&service);
    let user = login(ANN);
    let forms = [&[][..], &[user.as_str()], &["accept: application/vnd.npm.install-v1+json"]];
    let have_new_release =
        || forms.map(|fields| mirror.text(&service.index(), fields).contains("demo-1.0.1.tgz"));
    for _ in 0..2 {
        assert_eq!(have_new_release(), [false; 3]);
    }
    service.publish(b"new");
    assert_eq!(mirror.request("PURGE", &service.index(), &[]).status, 200);
    assert_eq!(have_new_release(), [true; 3]);

    for (round, fields) in [forms[1], forms[0]].into_iter().enumerate() {
        for _ in 0..2 {
            mirror.check(&service.path(0), fields, &body);
        }
        assert_eq!(service.downloads().len(), round + 1);
        wait_for_public_name(&mirror, fields);
        assert_eq!(mirror.request("PURGE", &service.path(0), &[]).status, 200);
        let url = format!("{}/demo/-/", service.origin.url());
        assert!(!mirror.keys().iter().any(|key| key.starts_with(&url)), "{:?}", mirror.keys());
    }
}

#[test]
fn a_write_removes_all_forms_of_its_document() {
    let service = Service::start(Kind::Npm, b"tarball");
    let mirror = Mirror::of(&service);
    let user = login(ANN);
    let is_written = AtomicBool::new(false);
    service.origin.decides("/written", move |asked| {
        let was_written = is_written.fetch_or(asked.method == "PUT", Ordering::Relaxed);
        Reply::ok(if was_written { "2" } else { "1" }).with("content-type: application/json")
    });
    let read = || [&[][..], &[user.as_str()]].map(|fields| mirror.text("/npm/written", fields));
    for _ in 0..2 {
        assert_eq!(read(), ["1", "1"]);
    }
    assert_eq!(mirror.request("PUT", "/npm/written", &["content-length: 0"]).status, 200);
    assert_eq!(read(), ["2", "2"]);
}

#[test]
fn a_purge_of_a_name_leaves_the_blob_that_others_share() {
    let old = pattern(1, LEN);
    let new = pattern(2, LEN);
    let service = Service::start(Kind::HuggingFace, &old);
    let mirror = Mirror::of(&service);
    let path = service.kind.at_node(BRANCH);
    for _ in 0..2 {
        mirror.check(&path, &[], &old);
    }
    service.publish(&new);
    for purged in [path.as_str(), "/huggingface/"] {
        assert_eq!(mirror.request("PURGE", purged, &[]).status, 200);
    }
    mirror.check(&path, &[], &new);
    mirror.check(&service.path(0), &[], &old);
    assert_eq!(service.downloads(), ["whole"; 2]);
}

#[test]
fn a_hit_is_sent_without_a_copy() {
    let body = pattern(1, 3 << 20);
    let user = login(ANN);
    for (kind, fields) in
        [(Kind::HuggingFace, &[][..]), (Kind::Npm, &[]), (Kind::Npm, &[user.as_str()])]
    {
        let service = Service::start(kind, &body);
        let mirror = Mirror::of(&service);
        let count = |group: &str, name: &str| mirror.node.stats()[group][name].as_u64().unwrap();
        let uncopied = || count("zero_copy", "sendfile_bytes") + count("zero_copy", "writev_bytes");
        wait_until("a hit", || is_hit(&mirror.check(&service.path(0), fields, &body)));
        wait_for_public_name(&mirror, fields);
        let copied = count("zero_copy", "pread_bytes");
        let sent = uncopied();
        for _ in 0..3 {
            assert!(is_hit(&mirror.check(&service.path(0), fields, &body)));
        }
        wait_until("the bytes are counted", || uncopied() - sent >= 3 * body.len() as u64);
        assert_eq!(count("zero_copy", "pread_bytes"), copied, "{kind:?} {fields:?}");
        assert_eq!(count("http", "flattened_bytes"), 0, "{kind:?} {fields:?}");
    }
}
