//! Links and the clients' settings behind a reverse proxy with a prefix.
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use crate::mirrors::Setup;
use crate::origins::{Origin, Reply};
use crate::process::Client;

const PROXIED: &str = "x-forwarded-for: 192.0.2.1\r\n";

fn start(settings: &str) -> (Origin, Setup) {
    let origin = Origin::answering(|asked| {
        if asked.target.starts_with("/simple/") {
            Reply::ok("<a href=\"/files/a-1.zip\">a-1.zip</a>").with("content-type: text/html")
        } else if asked.target == "/config.json" {
            Reply::ok(r#"{"dl":"/files"}"#).with("content-type: application/json")
        } else {
            Reply::ok(r#"{"versions":{"1.0.0":{"dist":{"tarball":"/a/-/a-1.0.0.tgz"}}}}"#)
                .with("content-type: application/json")
        }
    });
    let url = origin.url();
    let setup =
        Setup::start(settings, &["--mirror", &format!("pypi={url},npm={url},crates={url}")]);
    (origin, setup)
}

/// Asks by HTTP/1.0, as nginx does.
#[track_caller]
fn assert_shows(setup: &Setup, request: &str, fields: &str, expected: &str) {
    let mut stream = TcpStream::connect(setup.node.data).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(100))).unwrap();
    write!(stream, "{request} HTTP/1.0\r\nhost: node\r\n{fields}\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    assert!(answer.contains(expected), "{request} {fields}: {answer}");
}

#[test]
fn each_client_gets_links_with_the_prefix_of_its_proxy() {
    let (_origin, setup) = start("trust_proxy = '127.0.0.1'");
    for (sent, prefix) in [("/one", "/one"), ("", ""), ("/\"><b", ""), ("", ""), ("/two/", "/two")]
    {
        let field = format!("x-forwarded-prefix: {sent}\r\n");
        assert_shows(
            &setup,
            "GET /pypi/simple/a/",
            &field,
            &format!("\"{prefix}/pypi/files/a-1.zip\""),
        );
        assert_shows(&setup, "GET /npm/a", &field, &format!("\"http://node{prefix}/npm/a/-/"));
        assert_shows(&setup, "GET /", &field, &format!("=http://node{prefix}/npm/"));
        assert_shows(
            &setup,
            "PROPFIND /",
            &format!("{field}depth: 0\r\n"),
            &format!("href>{prefix}/<"),
        );
    }
    let range = "x-forwarded-prefix: /one\r\nrange: bytes=0-3\r\n";
    assert_shows(&setup, "GET /npm/a", range, "\"http://node/one/npm/a/-/");
}

#[test]
fn the_public_url_is_for_all_but_members_and_warm() {
    let (_origin, setup) = start("public_url = 'HTTPS://Mirror.Example:443/team/'");
    let public = "https://mirror.example/team/npm/";
    assert_shows(&setup, "GET /npm/a", PROXIED, public);
    assert_shows(&setup, "GET /team/npm/a", "", public);
    assert_shows(&setup, "GET /npm/a", "", public);
    assert_shows(&setup, "GET /crates/config.json", "", "\"https://mirror.example/team/crates/");
    let warming = "straightway-warm: ?1\r\n";
    assert_shows(&setup, "GET /npm/a", warming, "\"http://node/npm/a/-/");
    assert_shows(&setup, "GET /npm/a", warming, "straightway-member, straightway-warm\r\n");
    assert_shows(&setup, "GET /npm/a", &format!("{warming}via: 1.1 office\r\n"), public);
    let of_member = format!("{PROXIED}{}: 1\r\n", straightway_proxy::MEMBER_AUTH_HEADER);
    assert_shows(&setup, "GET /npm/a", &of_member, "\"http://node/npm/a/-/");
    assert_shows(&setup, "GET /team/", "", public);
    assert!(setup.node.lines.iter().any(|line| line.ends_with(public)));
    let listed = Client::connect(setup.node.admin).unwrap().get("/api/mirrors?host=b").unwrap();
    assert!(listed.text().contains(public));
}

#[test]
fn a_redirect_of_a_plain_route_gets_the_prefix_once() {
    let origin = Origin::answering(|asked| {
        Reply::status(302)
            .with(format!("location: {}/next", asked.target.trim_start_matches("/to")))
    });
    let setup = Setup::start("public_url = 'http://node/team'", &["--origin", &origin.url()]);
    for request in ["GET /to", "GET /to/team"] {
        assert_shows(&setup, request, "", "ocation: /team/next\r\n");
    }
}
