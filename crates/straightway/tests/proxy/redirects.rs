//! Routes with `follow_redirects`.
use std::io::ErrorKind;
use std::net::TcpListener;

use straightway::config::settings::{HostHeader, RouteSettings};

use crate::origins::{Front, Origin, Reply, ttl};

fn following(origin: &Origin, other: &Origin, change: impl FnOnce(&mut RouteSettings)) -> Front {
    Front::start_with(origin, |_, route| {
        route.follow_redirects = true;
        route.allow_hosts.push(other.url().parse().unwrap());
        change(route);
    })
}

fn redirect(to: &str, cache_control: &str) -> Reply {
    Reply::status(302)
        .with(format!("location: {to}"))
        .with(format!("cache-control: {cache_control}"))
}

fn file() -> Reply {
    Reply::ok("bytes").with("cache-control: public, max-age=9000").with("etag: \"1\"")
}

#[test]
fn the_result_is_stored_under_the_first_url_and_credentials_stay_at_the_origin() {
    let origin = Origin::start();
    let cdn = Origin::start();
    origin.answers("/a", [redirect("/b", "max-age=900").with("set-cookie: origin=1")]);
    origin.answers("/b", [redirect(&(cdn.url() + "/c?sig=%2f"), "max-age=600")]);
    cdn.answers("/c?sig=%2f", [file().with("set-cookie: cdn=1")]);
    let node = following(&origin, &cdn, |route| {
        route.credentials = Some("Bearer own".parse().unwrap());
        route.request_headers.set.push(("x-site".parse().unwrap(), "a".parse().unwrap()));
    });
    let first = node.keep(&origin, "/a");
    assert_eq!((first.status, first.header("set-cookie")), (200, Some("origin=1")));
    let hit = node.hit("/a", &[]);
    assert!(hit.body == b"bytes" && ttl(&hit) <= 600 && hit.header("set-cookie").is_none());
    assert_eq!(origin.lines(), ["GET /a", "GET /b"]);
    assert_eq!(origin.asked("/b")[0].field("authorization"), Some("Bearer own"));
    let asked = &cdn.asked("/c?sig=%2f")[0];
    assert_eq!((asked.field("authorization"), asked.field("x-site")), (None, None));
    assert_eq!(node.request("DELETE", "/a", &[]).status, 302);
}

#[test]
fn a_redirect_for_one_user_keeps_a_public_file_from_others() {
    let origin = Origin::start();
    let cdn = Origin::start();
    origin.answers("/a", [redirect(&(cdn.url() + "/c"), "max-age=600"), Reply::status(403)]);
    cdn.answers("/c", [file()]);
    let node = following(&origin, &cdn, |route| route.immutable = true);
    assert_eq!(node.get("/a", &["cookie: user=1"]).body, b"bytes");
    assert_eq!(node.get("/a", &[]).status, 403);
    assert_eq!(cdn.asked("/c")[0].field("cookie"), None);
}

#[test]
fn a_redirect_without_a_lifetime_is_asked_for_again_and_the_body_is_spared() {
    let origin = Origin::start();
    let cdn = Origin::start();
    origin.answers("/a", [redirect(&(cdn.url() + "/c"), "no-store")]);
    cdn.answers("/c", [file(), Reply::status(304).with("etag: \"1\"")]);
    let node = following(&origin, &cdn, |_| {});
    node.keep(&origin, "/a");
    assert_eq!(node.get("/a", &[]).body, b"bytes");
    assert_eq!(cdn.asked("/c")[1].field("if-none-match"), Some("\"1\""));
}

#[test]
fn a_redirect_to_the_host_that_the_origin_was_sent_goes_to_the_origin() {
    let origin = Origin::start();
    origin.answers("/a", [redirect("http://site.example/b", "max-age=600")]);
    origin.answers("/b", [file()]);
    let node = following(&origin, &origin, |route| {
        route.host_header = HostHeader::Fixed("site.example".parse().unwrap());
    });
    assert_eq!(node.get("/a", &[]).body, b"bytes");
    assert_eq!(origin.asked("/b")[0].field("host"), Some("site.example"));
}

#[test]
fn a_redirect_to_this_machine_is_refused_without_a_connection() {
    let origin = Origin::start();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let port = listener.local_addr().unwrap().port();
    for proxy in [None, Some(format!("http://127.0.0.1:{port}"))] {
        let node = following(&origin, &origin, |route| {
            route.proxy = proxy.map(|url| std::sync::Arc::new(url.parse().unwrap()));
            route.no_proxy = Some(vec!["127.0.0.1".parse().unwrap()]);
        });
        for server in ["https://localhost", "https://127.0.0.1", "http://127.0.0.1"] {
            origin.answers("/a", [redirect(&format!("{server}:{port}/b?s3cret"), "no-store")]);
            let answer = node.get("/a", &[]);
            let text = String::from_utf8_lossy(&answer.body);
            assert_eq!(answer.status, 502, "{text}");
            assert!(text.contains(server) && text.contains("allow_hosts"), "{text}");
            assert!(!text.contains("s3cret"), "{text}");
        }
    }
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}
