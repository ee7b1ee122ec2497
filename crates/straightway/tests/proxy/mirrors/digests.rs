//! A body with a wrong byte never reaches a client as complete and is never stored, whichever way it takes.
use straightway_testing::wait_until;

use super::node::{LEN, Mirror};
use crate::failures::assert_problem;
use crate::origins::kinds::{Item, Kind};
use crate::origins::service::Service;
use crate::origins::{PATIENCE, Reply, is_hit};
use crate::support::pattern;

/// One kind whose bodies lie behind names, and one whose bodies lie under their URL.
const BOTH_FORMS: [Kind; 2] = [Kind::HuggingFace, Kind::Npm];
/// The length of a slice in a mirror that [`with_slices`] starts. A file has two.
const SLICE: usize = 512 * 1024;

fn with_slices(service: &Service) -> Mirror {
    Mirror::start(&service.route(), &["--size", "64MiB", "--max-object", "1000KiB"])
}

/// Checks that the next clients get the right file, and that it costs one download.
#[track_caller]
fn check_recovery(mirror: &Mirror, service: &Service, body: &[u8]) {
    let before = service.downloads().len();
    for _ in 0..2 {
        mirror.check(&service.path(0), &[], body);
    }
    assert_eq!(service.downloads()[before..], ["whole"], "{:?}", service.kind);
}

#[test]
fn a_wrong_byte_cuts_the_download_whatever_promises_the_digest() {
    let body = pattern(1, LEN);
    for kind in Kind::VERIFIED {
        let service = Service::start(kind, &body);
        let mirror = Mirror::of(&service);
        service.state().wrong_downloads = 1;
        mirror.check_cut(&service.path(0));
        assert_eq!(service.downloads(), ["whole"], "{kind:?}");
        wait_until("a line in the log", || mirror.log().contains("does not have the digest"));
        check_recovery(&mirror, &service, &body);
    }
}

#[test]
fn a_file_without_its_uploaded_checksum_is_delivered_and_only_stored_if_it_arrives_twice() {
    let service = Service::start(Kind::MavenSha1File, b"jar");
    let mirror = Mirror::of(&service);
    service.state().wrong_downloads = 1;
    mirror.check(&service.path(0), &[], b"kar");
    wait_until("a warning", || mirror.log().contains("does not have the checksum in its .sha1"));
    wait_until("a hit", || is_hit(&mirror.check(&service.path(0), &[], b"jar")));

    service.publish(b"jar");
    service.state().wrong_downloads = usize::MAX;
    wait_until("a hit", || is_hit(&mirror.check(&service.path(1), &[], b"kar")));
}

#[test]
fn a_page_without_the_uploaded_checksum_is_not_taken_for_the_file() {
    let service = Service::start(Kind::MavenSha1File, b"jar");
    let mirror = Mirror::of(&service);
    for _ in 0..3 {
        service.change_download(|_| Reply::ok("<p>Log in").with("content-type: text/html"));
        drop(mirror.try_get(&service.path(0), &[]));
    }
    mirror.check(&service.path(0), &[], b"jar");
}

#[test]
fn all_clients_of_a_transfer_get_its_first_bytes_at_once_and_its_end_only_if_it_is_right() {
    let body = pattern(1, LEN);
    for kind in BOTH_FORMS {
        let service = Service::start(kind, &body);
        let mirror = Mirror::of(&service);
        for (downloads, is_wrong) in [(1, true), (2, false)] {
            service.state().wrong_downloads = is_wrong.into();
            let held = service.hold_download(LEN / 2);
            let mut clients: Vec<_> = (0..4).map(|_| mirror.open(&service.path(0), &[])).collect();
            for client in &mut clients {
                assert_eq!(client.next(1000)[1..], body[1..1000]);
            }
            held.recv_timeout(PATIENCE).unwrap().release();
            for client in clients {
                let is_right = client.rest().ok().map(|rest| rest == body[1000..]);
                assert_eq!(is_right, (!is_wrong).then_some(true), "{kind:?}");
            }
            assert_eq!(service.downloads().len(), downloads, "{kind:?}");
        }
    }
}

#[test]
fn a_body_of_unknown_length_is_verified() {
    let body = pattern(1, LEN);
    for kind in BOTH_FORMS {
        let service = Service::start(kind, &body);
        let mirror = Mirror::of(&service);
        service.state().wrong_downloads = 1;
        service.change_download(Reply::chunked);
        service.change_download(Reply::chunked);
        mirror.check_cut(&service.path(0));
        check_recovery(&mirror, &service, &body);
    }
}

#[test]
fn an_empty_body_is_verified() {
    for kind in BOTH_FORMS {
        let service = Service::start(kind, b"");
        check_recovery(&Mirror::of(&service), &service, b"");

        let service = Service::start(kind, b"not empty");
        let mirror = Mirror::of(&service);
        service.change_download(|_| Reply::ok(""));
        assert_problem(&mirror.get(&service.path(0), &[]), 502);
        check_recovery(&mirror, &service, b"not empty");
    }
}

#[test]
fn a_body_that_is_too_large_to_store_is_delivered_and_verified() {
    let body = pattern(1, 3 * LEN);
    for kind in BOTH_FORMS {
        for is_chunked in [false, true] {
            let service = Service::start(kind, &body);
            let mirror = with_slices(&service);
            for _ in 0..if is_chunked { 8 } else { 0 } {
                service.change_download(Reply::chunked);
            }
            for _ in 0..2 {
                // A client that falls behind an unstored body asks by itself.
                service.state().wrong_downloads = usize::MAX;
                mirror.check_cut(&service.path(0));
                service.state().wrong_downloads = 0;
                mirror.check(&service.path(0), &[], &body);
            }
            assert!(service.downloads().len() >= 4, "{kind:?}");
        }
    }
}

#[test]
fn a_transfer_that_breaks_off_is_resumed_with_a_new_signature_and_verified_as_a_whole() {
    let body = pattern(1, LEN);
    for kind in [Kind::HuggingFace, Kind::Docker, Kind::Npm] {
        let service = Service::start(kind, &body);
        let mirror = Mirror::of(&service);
        service.state().wrong_downloads = 1;
        service.change_download(|reply| reply.cut_at(LEN / 2));
        mirror.check_cut(&service.path(0));
        service.change_download(|reply| reply.cut_at(LEN / 2));
        for _ in 0..2 {
            mirror.check(&service.path(0), &[], &body);
        }
        let rest = format!("bytes={}-{}", LEN / 2, LEN - 1);
        assert_eq!(service.downloads(), ["whole", &rest, "whole", &rest], "{kind:?}");
    }
}

#[test]
fn a_wrong_slice_is_no_part_of_a_whole_download() {
    let body = pattern(1, LEN);
    for kind in BOTH_FORMS {
        let service = Service::start(kind, &body);
        let mirror = with_slices(&service);
        let path = service.path(0);
        service.state().wrong_downloads = 1;
        assert_eq!(mirror.get(&path, &["range: bytes=10-19"]).body, body[10..20]);
        assert_eq!(service.downloads(), [format!("bytes=0-{}", SLICE - 1)]);
        // The check of all slices may drop the wrong one before the client reads it.
        if let Ok(answer) = mirror.try_get(&path, &[]) {
            assert!(answer.status == 200 && answer.body == body, "{kind:?}: {:?}", answer.headers);
        }
        mirror.check(&path, &[], &body);
        assert_eq!(mirror.get(&path, &["range: bytes=0-9"]).body, body[..10]);
    }
}

#[test]
fn right_slices_make_a_whole_download_a_hit() {
    let body = pattern(1, LEN);
    for kind in BOTH_FORMS {
        let service = Service::start(kind, &body);
        let mirror = with_slices(&service);
        let path = service.path(0);
        for (first, end) in [(SLICE, LEN), (0, SLICE)] {
            let part = mirror.get(&path, &[&format!("range: bytes={first}-{}", end - 1)]);
            assert!(part.status == 206 && part.body == body[first..end], "{:?}", part.headers);
        }
        wait_until("a hit", || is_hit(&mirror.check(&path, &[], &body)));
        assert_eq!(service.downloads().len(), 2, "{kind:?}: {:?}", service.downloads());
    }
}

#[test]
fn a_client_that_resumes_after_a_wrong_digest_gets_the_whole_file() {
    let body = pattern(1, LEN);
    for kind in BOTH_FORMS {
        let service = Service::start(kind, &body);
        let mirror = Mirror::of(&service);
        service.state().wrong_downloads = 1;
        mirror.check_cut(&service.path(0));
        for range in ["1000-", &format!("1000-{}", LEN - 1), "1000-1999", "-1000"] {
            mirror.check(&service.path(0), &[&format!("range: bytes={range}")], &body);
        }
        assert_eq!(mirror.get(&service.path(0), &["range: bytes=0-9"]).body, body[..10]);
    }
}

#[test]
fn a_client_that_resumes_under_another_name_gets_the_whole_file() {
    let body = pattern(1, LEN);
    let service = Service::start(Kind::HuggingFace, &body);
    let mirror = Mirror::of(&service);
    service.state().wrong_downloads = 1;
    mirror.check_cut(&service.path(0));
    mirror.check("/huggingface/org/demo/resolve/main/weights", &["range: bytes=1000-"], &body);
}

#[test]
fn a_file_is_verified_if_its_index_has_changed_within_the_second_of_its_date() {
    let body = pattern(1, LEN);
    let service = Service::start(Kind::PyPiOneHost, b"old");
    let mirror = Mirror::of(&service);
    let index = service.kind.index();
    let serve = |release| {
        let page = Reply::ok(service.mention(release).replace("/pypi/", "/"))
            .with("content-type: text/html")
            .with("last-modified: Mon, 01 Jan 2024 00:00:00 GMT");
        service.origin.decides(index, move |asked| match asked.field("if-modified-since") {
            Some(_) => Reply::status(304),
            None => page.clone(),
        });
    };
    serve(0);
    wait_until("a hit", || is_hit(&mirror.get(&service.index(), &[])));
    service.publish(&body);
    serve(1);
    service.state().wrong_downloads = 1;
    mirror.check_cut(&service.path(1));
    mirror.check(&service.path(1), &[], &body);
}

#[test]
fn a_file_is_not_stored_while_an_older_index_stands_in() {
    let service = Service::start(Kind::PyPiOneHost, b"old");
    let mirror = Mirror::of(&service);
    wait_until("a hit", || is_hit(&mirror.get(&service.index(), &[])));
    service.publish(b"new");
    service.origin.answers(service.kind.index(), [Reply::status(503)]);
    service.state().wrong_downloads = 1;
    drop(mirror.try_get(&service.path(1), &[]));
    mirror.check(&service.path(1), &[], b"new");
}

#[test]
fn several_ranges_are_a_whole_file_or_a_multipart_body_that_says_so() {
    let body = pattern(1, LEN);
    let service = Service::start(Kind::HuggingFace, &body);
    let mirror = Mirror::of(&service);
    mirror.check(&service.path(0), &[], &body);
    let answer = mirror.get(&service.path(0), &["range: bytes=0-9,500000-500009"]);
    let media_type = answer.header("content-type").unwrap_or_default();
    let is_multipart = answer.status == 206 && media_type.starts_with("multipart/byteranges");
    assert!(is_multipart || answer.status == 200 && answer.body == body, "{:?}", answer.headers);
}

#[test]
fn a_manifest_that_does_not_have_its_digest_is_not_delivered() {
    let service = Service::start(Kind::Docker, b"layer");
    let mirror = Mirror::of(&service);
    let right = service.state().items.clone();
    for item in service.state().items.values_mut() {
        if let Item::Document(body, _) = item {
            *body = body.to_ascii_uppercase().into();
        }
    }
    let wrong = mirror.try_get(&service.index(), &[]);
    assert!(!wrong.as_ref().is_ok_and(|answer| answer.status == 200), "{wrong:?}");
    service.state().items = right;
    assert!(mirror.text(&service.index(), &[]).contains(&service.mention(0)));
}
