//! A login page with status 200 is never stored as a file, and opens no stored one.
use straightway_testing::wait_until;

use super::node::{Mirror, login};
use crate::origins::kinds::Kind;
use crate::origins::service::{ANN, EVE, Service};
use crate::origins::{Reply, is_hit};

const ZIP: &str = "/demo/@v/v1.0.0.zip";

fn page(media_type: &str) -> Reply {
    Reply::ok("log in").with(format!("content-type: {media_type}"))
}

#[test]
fn a_page_does_not_take_the_place_of_a_file() {
    for media_type in ["text/html; charset=utf-8", "text/plain", "application/json"] {
        for is_redirected in [false, true] {
            let service = Service::start(Kind::Go, b"zip");
            service.origin.answers("/login", [page(media_type)]);
            service.origin.decides(ZIP, move |asked| match asked.field("authorization") {
                Some(_) => Reply::ok("zip"),
                None if is_redirected => Reply::status(302).with("location: /login"),
                None => page(media_type),
            });
            let mirror = Mirror::of(&service);
            let path = service.path(0);
            assert_eq!(mirror.request("HEAD", &path, &[]).status, 200);
            mirror.check(&path, &[], b"log in");
            mirror.check(&path, &[&login(ANN)], b"zip");
            service.origin.answers(ZIP, [Reply::ok("zip")]);
            assert_eq!(mirror.request("HEAD", &path, &[]).header("content-length"), Some("3"));
            mirror.check(&path, &[], b"zip");
        }
    }
}

#[test]
fn a_file_with_a_wrong_type_is_stored_if_it_has_a_date_or_its_digest() {
    let dated = "last-modified: Mon, 01 Jan 2024 00:00:00 GMT";
    for (kind, fields) in [
        (Kind::Conda, ["content-type: text/plain", dated]),
        (Kind::Npm, ["content-type: text/html", dated]),
    ] {
        let service = Service::start(kind, b"file");
        service.change_download(move |reply| fields.into_iter().fold(reply, Reply::with));
        let mirror = Mirror::of(&service);
        wait_until("a hit", || is_hit(&mirror.check(&service.path(0), &[], b"file")));
        assert_eq!(service.downloads(), ["whole"], "{kind:?}");
    }
}

#[test]
fn a_status_of_200_opens_no_stored_body() {
    // As long as the file, and without a type that would give it away.
    let pages = [Reply::ok("log in"), Reply::ok("log in").with("etag: \"page\"")];
    for kind in [Kind::Docker, Kind::AptByHash] {
        for page in pages.iter().cloned().chain([page("application/json")]) {
            let service = Service::private(kind, b"secret");
            let mirror = Mirror::of(&service);
            let path = service.path(0);
            wait_until("a hit", || is_hit(&mirror.check(&path, &[&login(ANN)], b"secret")));
            service.origin.answers(path.trim_start_matches("/apt"), [page]);
            let eve = login(EVE);
            for fields in [&[eve.as_str()][..], &[&eve, "range: bytes=0-5"], &[]] {
                let answer = mirror.try_get(&path, fields);
                assert!(
                    !answer.is_ok_and(|answer| answer.body == b"secret"),
                    "{kind:?} {fields:?}"
                );
            }
        }
    }
}
