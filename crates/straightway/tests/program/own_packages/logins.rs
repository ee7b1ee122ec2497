//! A token of the node that npm sends as a password, or in a path, does not reach the registry.
use serde_json::json;
use straightway_testing::http::Answer;

use super::packing::gzip;
use super::site::{Site, TOKENS};

const LOGIN: &str = "/npm/-/user/org.couchdb.user:me";

fn login_with(password: &str) -> Vec<u8> {
    format!(r#"{{"name": "me",  "password": "{password}", "roles": []}}"#).into_bytes()
}

fn send(site: &Site, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Answer {
    site.node.client().request(method, path, headers, Some(body)).unwrap()
}

#[test]
fn the_node_answers_a_login_with_its_token() {
    for private in ["/secret/", "/"] {
        let site = Site::start(&TOKENS.replace("/secret/", private));
        for (path, headers, body, token) in [
            (LOGIN, &[][..], login_with("reader"), "reader"),
            (LOGIN, &[("authorization", "Bearer admin")], login_with("writer"), "writer"),
            (LOGIN, &[("authorization", "Bearer narrow")], login_with("writer"), "writer"),
            (LOGIN, &[], login_with(r"\u0061dmin "), "admin"),
            (LOGIN, &[("content-encoding", "gzip")], gzip(&login_with("writer")), "writer"),
            ("/npm/-/user/org.couchdb.user%3Ame/-rev/1", &[], login_with("writer"), "writer"),
        ] {
            let answer = send(&site, "PUT", path, headers, &body);
            assert_eq!(
                (answer.status, answer.json()),
                (201, json!({ "ok": true, "token": token }))
            );
        }
        assert_eq!(send(&site, "DELETE", "/npm/-/user/token/reader", &[], b"").status, 200);
        let mut padded = login_with("writer");
        padded.resize(300_000, b' ');
        for (method, path, headers, body, status) in [
            ("POST", "/npm/-/npm/v1/tokens", &[][..], login_with("writer"), 403),
            ("POST", "/npm/-/npm/v1/user", &[], br#"{"password": {"old": "writer"}}"#.into(), 403),
            ("DELETE", "/npm/-/npm/v1/tokens/token/writer", &[], Vec::new(), 403),
            ("PUT", LOGIN, &[], br#"{"name": "writer", "password": "a"}"#.into(), 403),
            ("PUT", LOGIN, &[("content-encoding", "br")], login_with("writer"), 400),
            ("PUT", LOGIN, &[("content-encoding", "gzip")], gzip(&padded), 400),
            ("PUT", LOGIN, &[], padded, 413),
        ] {
            assert_eq!(send(&site, method, path, headers, &body).status, status, "{path}");
        }
        assert_eq!(site.service.lines(), [""; 0]);
    }
}

#[test]
fn another_login_goes_on_unchanged_if_the_client_may_write() {
    let site = Site::start(TOKENS);
    let plain = login_with("mine");
    assert_eq!(send(&site, "PUT", LOGIN, &[], &plain).status, 202);
    assert_eq!(
        send(&site, "PUT", LOGIN, &[("content-encoding", "gzip")], &gzip(&plain)).status,
        202
    );
    assert_eq!(send(&site, "DELETE", "/npm/-/user/token/mine", &[], b"").status, 202);
    site.edit_settings(|settings| settings.replace("/secret/", "/"));
    assert_eq!(send(&site, "PUT", LOGIN, &[], &plain).status, 401);
    let asked = site.service.asked(&LOGIN.replace("/npm/", "/node/"));
    let bodies: Vec<_> = asked.iter().map(|asked| asked.body.clone()).collect();
    assert_eq!(bodies, [plain.clone(), gzip(&plain)]);
}
