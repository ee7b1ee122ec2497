//! An index in a bucket answers 403 for a project that it lacks. That becomes a 404 only if nothing suggests a refusal.
use serde_json::json;
use straightway_testing::wait_until;

use super::keeps::{purge, wanted, warm};
use super::node::{ALWAYS_ASKS, Mirror, login};
use crate::origins::service::ANN;
use crate::origins::{Origin, Reply};

const JSON: &str = "accept: application/vnd.pypi.simple.v1+json";

fn error(code: &str) -> Reply {
    let body = format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code></Error>");
    Reply::ok(body).with_status(403).with("content-type: application/xml").chunked()
}

fn mirror_of(origin: &str, keys: &str) -> Mirror {
    let route = format!("[[route]]\nmirror = 'pypi'\norigin = '{origin}'\n{ALWAYS_ASKS}{keys}");
    Mirror::start(&route, &["--size", "64MiB"])
}

#[test]
fn only_the_denial_of_an_anonymous_request_for_a_project_becomes_a_404() {
    let bucket = Origin::answering(|_| error("AccessDenied"));
    bucket.answers("/simple/other-code/", [error("InvalidAccessKeyId")]);
    bucket.answers("/simple/no-xml/", [Reply::ok("AccessDenied").with_status(403)]);
    bucket.answers("/simple/moved/", [Reply::status(302).with("location: /login/")]);
    let mirror = mirror_of(&bucket.url(), "");
    assert_eq!(mirror.get("/pypi/simple/absent/", &[&login(ANN)]).status, 403);
    for (path, status) in [
        ("absent/", 404),
        ("absent/", 404),
        ("absent/?key=1", 403),
        ("absent/absent-1.0.tar.gz", 403),
        ("", 403),
        ("other-code/", 403),
        ("no-xml/", 403),
        ("moved/", 403),
    ] {
        assert_eq!(mirror.get(&format!("/pypi/simple/{path}"), &[]).status, status, "{path}");
    }
}

#[test]
fn the_denial_of_a_routes_credentials_stays_also_at_an_office() {
    let bucket = Origin::answering(|_| error("AccessDenied"));
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "secret").unwrap();
    let centre =
        mirror_of(&bucket.url(), &format!("credentials_file = '{}'", token.path().display()));
    let office = mirror_of(&format!("http://{}/pypi/", centre.node.data), "");
    for mirror in [&centre, &office] {
        assert_eq!(mirror.get("/pypi/simple/absent/", &[]).status, 403);
    }
}

#[test]
fn the_denial_of_a_project_that_was_seen_stays_in_each_form_and_after_a_restart() {
    let ann = login(ANN);
    for (reader, first_status) in [(&[][..], 403), (&[][..], 401), (&[ann.as_str()][..], 403)] {
        let bucket = Origin::answering(|_| error("AccessDenied"));
        let page = Reply::ok("<a href='demo-1.0.tar.gz'>demo</a>").with("content-type: text/html");
        bucket.answers("/simple/demo/", [page, error("AccessDenied")]);
        let mut mirror = mirror_of(&bucket.url(), "");
        mirror.text("/pypi/simple/demo/", reader);
        mirror.wait_for_keys("/demo/", 1);
        mirror.kill_and_start();
        bucket.answers("/simple/demo/", [Reply::status(first_status), error("AccessDenied")]);
        assert_eq!(mirror.get("/pypi/simple/demo/", reader).status, first_status);
        for _ in 0..2 {
            for fields in [reader, &[], &[JSON], &[]] {
                assert_eq!(mirror.get("/pypi/simple/demo/", fields).status, 403, "{fields:?}");
            }
            mirror.restart();
        }
        purge(&mirror, &json!({ "prefix": format!("{}/simple/demo/", bucket.url()) }));
        wait_until("the keys are listed", || mirror.get("/pypi/simple/demo/", &[]).status == 404);
    }
}

#[test]
fn the_denial_of_a_kept_project_stays_after_a_purge_of_its_page() {
    let bucket = Origin::answering(|_| error("AccessDenied"));
    let wheel = "/files/demo-1.0-py3-none-any.whl";
    let page = Reply::ok(format!("<a href='{wheel}'>demo</a>")).with("content-type: text/html");
    bucket.decides("/simple/demo/", move |_| page.clone());
    bucket.decides(wheel, |_| Reply::ok("wheel"));
    let mirror = mirror_of(&bucket.url(), "");
    mirror.text("/pypi/simple/demo/", &[]);
    warm(&mirror, &wanted("pypi:demo@1.0", &[format!("/pypi{wheel}")]), &[]);
    mirror.wait_until_idle();
    bucket.decides("/simple/demo/", |_| error("AccessDenied"));
    purge(&mirror, &json!({ "prefix": format!("{}/simple/demo/", bucket.url()) }));
    wait_until("the keys are listed", || mirror.get("/pypi/simple/absent/", &[]).status == 404);
    assert_eq!(mirror.get("/pypi/simple/demo/", &[]).status, 403);
}
