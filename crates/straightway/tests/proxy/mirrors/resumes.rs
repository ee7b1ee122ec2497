//! A download that resumes ends with the right file or with an error. The proxy's model test has the clusters and the long waits.
use straightway_testing::{random_bytes, wait_until};

use super::node::Mirror;
use crate::origins::is_hit;
use crate::origins::kinds::Kind;
use crate::origins::service::Service;

const KINDS: [Kind; 3] = [Kind::HuggingFace, Kind::Docker, Kind::Npm];
const LEN: usize = 3 << 20;
/// Leaves out the second slice, after a download that has stored only the first.
const REST: &str = "range: bytes=1048576-";

/// A mirror whose slices have 512 KiB, and whose cache lacks the file.
fn start(kind: Kind) -> (Service, Mirror, Vec<u8>) {
    let body = random_bytes(1, LEN);
    let service = Service::start(kind, &body);
    let route = service.route() + "max_object = '16MiB'\n";
    let mirror = Mirror::start(&route, &["--size", "64MiB", "--max-object", "1000KiB"]);
    (service, mirror, body)
}

#[test]
fn a_wrong_start_from_before_a_restart_cannot_be_completed() {
    let by_aria2 = ["user-agent: aria2/1.36.0", "range: bytes=3000000-3145727"];
    for (kind, fields) in KINDS.into_iter().zip([&[REST][..], &by_aria2, &[REST]]) {
        let (service, mut mirror, body) = start(kind);
        let path = service.path(0);
        service.state().wrong_downloads = 1;
        assert_ne!(mirror.get(&path, &["range: bytes=0-524287"]).body[0], body[0]);
        mirror.restart();
        assert!(mirror.try_get(&path, fields).is_err(), "{kind:?}");
    }
}

#[test]
fn a_wrong_rest_that_is_never_stored_is_cut() {
    let service = Service::start(Kind::HuggingFace, &random_bytes(1, LEN));
    let mirror = Mirror::with(&service, "max_object = '1KiB'");
    // After this, ranges go to the origin as they are.
    mirror.get(&service.path(0), &["range: bytes=0-9"]);
    service.state().wrong_downloads = 1;
    assert!(mirror.try_get(&service.path(0), &[REST]).is_err());
}

#[test]
fn a_wrong_digest_outlasts_a_restart_and_wget_gets_no_whole_file() {
    for kind in KINDS {
        let (service, mut mirror, body) = start(kind);
        let path = service.path(0);
        service.state().wrong_downloads = 1;
        mirror.check_cut(&path);
        mirror.restart();
        mirror.check(&path, &["range: bytes=3145000-"], &body);
        let disguised = [
            REST,
            "user-agent: Mozilla/5.0",
            "accept: */*",
            "accept-encoding: identity",
            "connection: Keep-Alive",
        ];
        for wget in [&[REST, "user-agent: Wget/1.21.3"][..], &disguised] {
            assert_eq!(mirror.get(&path, wget).status, 412, "{kind:?} {wget:?}");
            mirror.check(&path, &wget[1..], &body);
        }
    }
}

#[test]
fn a_complete_file_gets_416_after_a_wrong_digest() {
    for kind in KINDS {
        let (service, mirror, body) = start(kind);
        let path = service.path(0);
        let resume = |agent: &str, offset: usize| {
            let range = format!("range: bytes={offset}-");
            mirror.get(&path, &[&range, &format!("user-agent: {agent}")]).status
        };
        service.state().wrong_downloads = 1;
        mirror.check_cut(&path);
        mirror.wait_until_idle();
        for state in ["cold", "stored"] {
            for agent in ["Wget/1.21.3", "curl/7.88.1"] {
                assert_eq!(resume(agent, LEN), 416, "{kind:?} {state} {agent}");
            }
            mirror.check(&path, &[], &body);
        }
        assert_eq!(resume("Wget/1.21.3", LEN - 1), 412, "{kind:?}");
        // No index tells the length of a package, so the wrong file may have been longer.
        assert!(kind != Kind::Npm || resume("Wget/1.21.3", LEN + 1) == 412);
    }
}

#[test]
fn a_right_rest_fetches_each_slice_once_and_is_then_sent_without_a_copy() {
    for kind in KINDS {
        let (service, mirror, body) = start(kind);
        let resume = || {
            let answer = mirror.get(&service.path(0), &[REST]);
            assert!(answer.status == 206 && answer.body == body[1 << 20..], "{kind:?}");
            answer
        };
        resume();
        assert_eq!(service.downloads().len(), 6, "{kind:?}: {:?}", service.downloads());
        let copied = || mirror.node.stats()["zero_copy"]["bytes_copied"].as_u64().unwrap();
        wait_until("a hit without a copy", || {
            let before = copied();
            is_hit(&resume()) && copied() - before < 64 << 10
        });
    }
}

#[test]
fn a_footer_fetches_only_its_slices() {
    for kind in KINDS {
        let (service, mirror, body) = start(kind);
        assert!(mirror.get(&service.path(0), &["range: bytes=2097152-"]).body == body[2 << 20..]);
        assert!(mirror.get(&service.path(0), &["range: bytes=-2097152"]).body == body[1 << 20..]);
        let downloads = service.downloads();
        assert!(
            !downloads.iter().any(|range| range == "whole" || range.starts_with("bytes=0-")),
            "{downloads:?}"
        );
    }
}

#[test]
fn a_short_range_of_aria2c_does_not_go_past_the_cache() {
    let service = Service::start(Kind::HuggingFace, &random_bytes(1, 12 << 20));
    let mirror = Mirror::start(&service.route(), &["--size", "512MiB"]);
    for range in ["range: bytes=0-9", "range: bytes=11000000-11000009"] {
        assert_eq!(mirror.get(&service.path(0), &[range, "user-agent: aria2/1.36.0"]).status, 206);
    }
    assert_eq!(service.downloads(), ["bytes=0-8388607", "bytes=8388608-12582911"]);
}
