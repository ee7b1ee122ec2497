//! The answer to a `HEAD` binds the download that follows, although the branch moves.
use straightway_testing::wait_until;

use super::node::{ALWAYS_ASKS, Mirror};
use crate::origins::is_hit;
use crate::origins::kinds::Kind;
use crate::origins::service::Service;

const BRANCH: &str = "/huggingface/org/demo/resolve/main/weights";
const KINDS: [Kind; 2] = [Kind::HuggingFace, Kind::HuggingFaceGit];

/// The target that the hub's client downloads after its `HEAD`.
fn download_target(mirror: &Mirror) -> String {
    let head = mirror.request("HEAD", BRANCH, &[]);
    assert_eq!(head.status, 200);
    head.header("location").unwrap().strip_prefix("http://node.example").unwrap().to_owned()
}

#[test]
fn a_stored_head_gets_the_body_of_its_commit() {
    for kind in KINDS {
        let service = Service::start(kind, b"old");
        let mirror = Mirror::of(&service);
        wait_until("a hit", || is_hit(&mirror.request("HEAD", BRANCH, &[])));
        service.publish(b"new");
        let answer = mirror.check(BRANCH, &[], b"old");
        assert_eq!(answer.header("x-repo-commit"), Some("0".repeat(40).as_str()));
    }
}

#[test]
fn the_location_of_a_head_leads_to_its_commit_after_the_branch_has_moved() {
    for kind in KINDS {
        let service = Service::start(kind, b"old");
        let mirror = Mirror::with(&service, ALWAYS_ASKS);
        let target = download_target(&mirror);
        service.publish(b"new");
        let moved = mirror.get(&target, &[]);
        assert_eq!((moved.status, moved.header("location")), (307, Some(&*service.path(0))));
        mirror.check(&service.path(0), &[], b"old");
        mirror.check(&download_target(&mirror), &[], b"new");
    }
}

#[test]
fn the_location_of_a_head_needs_no_origin_if_the_branch_is_stored() {
    for kind in KINDS {
        let service = Service::start(kind, b"file");
        let mirror = Mirror::of(&service);
        wait_until("a hit", || is_hit(&mirror.check(BRANCH, &[], b"file")));
        service.state().outage = Some(503);
        mirror.check(&download_target(&mirror), &[], b"file");
    }
}
