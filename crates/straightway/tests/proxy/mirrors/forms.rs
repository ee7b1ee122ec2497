//! A document that its service has in two forms.
use super::node::{ALWAYS_ASKS, Mirror, login};
use super::site::Site;
use crate::origins::service::{ANN, BOB};
use crate::origins::{Asked, Reply};

const SHORT: &str = "accept: application/vnd.npm.install-v1+json; q=1.0, application/json; q=0.8";
const FULL: &str = "accept: application/json";
const PIP: &str = "accept: application/vnd.pypi.simple.v1+json, text/html; q=0.01";
const ONLY_JSON: &str = "accept: application/vnd.pypi.simple.v1+json";
const HTML: &str = "accept: text/html";

/// The first type that the request accepts, also as the body.
fn first_type(asked: &Asked) -> Reply {
    let first = asked.field("accept").unwrap().split([',', ';']).next().unwrap().to_owned();
    Reply::ok(first.clone()).with(format!("content-type: {first}")).with("etag: \"1\"")
}

#[test]
fn in_an_outage_a_client_gets_the_other_form_if_it_can_read_that() {
    let site = Site::start();
    site.origin.otherwise(first_type);
    site.origin.decides("/simple/static/", |_| Reply::ok("<a>").with("content-type: text/html"));
    site.origin.decides("/absent", |_| Reply::status(404));
    let mirror = Mirror::start(&(site.route("npm") + &site.route("pypi")), &["--size", "64MiB"]);
    let cases = [
        ("/npm/a", FULL, SHORT, 200),
        // This body is no document, so the node cannot add the dates that the short form lacks.
        ("/npm/@s%2fb", SHORT, FULL, 503),
        ("/npm/absent", FULL, SHORT, 404),
        ("/pypi/simple/a/", HTML, PIP, 200),
        ("/pypi/simple/static/", PIP, HTML, 200),
        ("/pypi/simple/b/", PIP, HTML, 503),
        ("/pypi/simple/c/", HTML, ONLY_JSON, 503),
    ];
    let bodies = cases.map(|(path, first, ..)| mirror.get(path, &[first]).body);
    mirror.wait_for_keys("", cases.len());
    site.fail();
    for path in ["/simple/static/", "/absent"] {
        site.origin.decides(path, |_| Reply::status(503));
    }
    for ((path, _, second, status), body) in cases.into_iter().zip(bodies) {
        let answer = mirror.get(path, &[second]);
        assert_eq!((answer.status, answer.header("etag")), (status, None), "{path}");
        assert!(status == 503 || answer.body == body, "{path}");
    }
    site.origin.otherwise(first_type);
    assert_eq!(mirror.text("/npm/@s%2fb", &[FULL]), "application/json");
}

#[test]
fn the_other_form_is_closed_to_other_logins_and_after_a_refusal() {
    let site = Site::start();
    site.origin.otherwise(|asked| match asked.field("authorization") {
        Some(_) => first_type(asked),
        None => Reply::status(401),
    });
    let mirror = site.mirror("npm", ALWAYS_ASKS);
    let ann = login(ANN);
    mirror.text("/npm/a", &[FULL, &ann]);
    mirror.wait_for_keys("", 1);
    site.fail();
    assert_eq!(mirror.get("/npm/a", &[SHORT, &ann]).status, 200);
    assert_eq!(mirror.get("/npm/a", &[SHORT, &login(BOB)]).status, 503);
    assert_eq!(mirror.get("/npm/a", &[SHORT]).status, 503);
    for status in [401, 503] {
        site.origin.otherwise(move |_| Reply::status(status));
        assert_eq!(mirror.get("/npm/a", &[SHORT, &ann]).status, status);
    }
}

#[test]
fn a_client_that_accepts_anything_gets_the_only_form() {
    let site = Site::start();
    site.origin.otherwise(|asked| match asked.field("accept") {
        Some("text/html") => Reply::status(406),
        _ => first_type(asked),
    });
    let mirror = site.mirror("pypi", "");
    assert!(mirror.text("/pypi/simple/a/", &["accept: */*"]).ends_with("+json"));
    assert_eq!(mirror.get("/pypi/simple/a/", &[HTML]).status, 406);
}
