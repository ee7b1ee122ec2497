//! Tokens with limited rights, and paths that cannot be read without one.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use straightway::config::settings::{
    MoreSettings, NodeSettings, Secret, TokenAccess, TokenSettings,
};
use straightway::node::{Node, NodeError};

use crate::origins::{Front, Origin, Reply};
use crate::support::TestNode;

const READER: &str = "authorization: Bearer reader\r\n";
const CI: &str = "authorization: Bearer ci\r\n";
const OWNER: &str = "authorization: Bearer owner\r\n";

/// Everything below `/a/` is private; one token reads it, one writes below `/a/ci/`.
fn limit(settings: &mut NodeSettings, more: &mut MoreSettings) {
    settings.token = Some(Secret::new("owner"));
    more.private.extend("/a/".parse());
    let mut ci = TokenSettings::new(Secret::new("ci"), TokenAccess::Write);
    ci.paths.extend("/a/ci/".parse());
    more.tokens = vec![TokenSettings::new(Secret::new("reader"), TokenAccess::Read), ci];
}

#[tokio::test]
async fn each_token_does_what_it_is_for() {
    let node = TestNode::start_more(limit).await;
    let mut client = node.client().await;
    for key in ["a/1", "a/ci/1", "b"] {
        assert_eq!(client.put(key, OWNER, key.as_bytes()).await.status, 201, "{key}");
    }
    for (key, token, status) in [
        ("b", "", 200),
        ("a/1", "", 401),
        ("b/../a/1", "", 401),
        ("%61/1", "", 401),
        ("a/none", "", 401),
        ("a/1", READER, 200),
        ("a/ci/1", CI, 200),
        ("a/1", CI, 403),
        ("a/1", "authorization: Basic Y2k6cmVhZGVy\r\n", 200),
    ] {
        assert_eq!(client.get(key, token).await.status, status, "GET {key} {token}");
        assert_eq!(client.head(key, token).await.status, status, "HEAD {key} {token}");
    }
    for (key, token, status) in [
        ("a/ci/2", CI, 201),
        ("a/2", CI, 403),
        ("a/ci/../2", CI, 403),
        ("b", READER, 403),
        ("b", "", 401),
    ] {
        // The body of a refused one ends the connection.
        let put = node.client().await.put(key, token, b"2").await;
        assert_eq!(put.status, status, "PUT {key} {token}");
    }
    assert_eq!(client.delete("a/1", CI).await.status, 403);
    assert_eq!(client.delete("a/ci/2", CI).await.status, 204);
    node.stop().await;
}

#[tokio::test]
async fn a_refused_reader_is_asked_for_a_password_too() {
    let node = TestNode::start_more(limit).await;
    let refused = node.get("a/1", "").await;
    refused.assert_problem(401);
    let challenges: Vec<&str> = refused
        .headers
        .iter()
        .filter(|(name, _)| name == "www-authenticate")
        .map(|(_, value)| value.as_str())
        .collect();
    assert_eq!(challenges, ["Bearer realm=\"straightway\"", "Basic realm=\"straightway\""]);
    node.stop().await;
}

#[tokio::test]
async fn the_admin_listener_asks_for_tokens_without_a_path() {
    let node = TestNode::start_more(limit).await;
    let post = async |path: &str, token: &str| {
        let mut admin = node.admin_client().await;
        let body = r#"{"all":true}"#;
        let len = body.len();
        admin
            .send(format!(
                "POST /api/{path} HTTP/1.1\r\nhost: t\r\ncontent-length: {len}\r\n{token}\r\n{body}"
            ))
            .await;
        admin.reply().await.status
    };
    assert_eq!(post("purge", "").await, 401);
    assert_eq!(post("purge", CI).await, 403);
    assert_eq!(post("purge", READER).await, 403);
    assert_eq!(post("purge", OWNER).await, 200);
    node.stop().await;
}

#[tokio::test]
async fn private_paths_without_a_token_and_needless_read_tokens_are_refused() {
    let start = async |change: fn(&mut NodeSettings, &mut MoreSettings)| {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = crate::support::settings(&dir);
        let mut more = MoreSettings::default();
        change(&mut settings, &mut more);
        Node::start_with(settings, more).await
    };
    let unreadable = start(|_, more| more.private.extend("/a".parse())).await;
    assert!(matches!(unreadable, Err(NodeError::Unreadable)));
    let needless = start(|settings, more| {
        limit(settings, more);
        more.private.clear();
    });
    assert!(matches!(needless.await, Err(NodeError::NeedlessToken)));
}

#[tokio::test]
async fn lists_and_index_pages_hold_nothing_private() {
    let node = TestNode::start_more(|settings, more| {
        settings.token = Some(Secret::new("owner"));
        more.web = true;
        more.private.extend(["/b/secret-", "/c/index.html"].map(|path| path.parse().unwrap()));
    })
    .await;
    for key in ["b/open", "b/secret-1", "c/index.html", "c/open"] {
        assert_eq!(node.client().await.put(key, OWNER, b"text").await.status, 201, "{key}");
    }
    for (folder, hidden) in [("b/", "secret-1"), ("c/", "index.html")] {
        let list = node.get(folder, "").await;
        assert!(list.text().contains("open") && !list.text().contains(hidden), "{list:?}");
    }
    assert!(node.get("b/", OWNER).await.text().contains("secret-1"));
    assert_eq!(node.get("c/", OWNER).await.text(), "text");
    node.stop().await;
}

#[test]
fn private_paths_hold_behind_routes_and_origins_see_no_token() {
    let origin = Origin::start();
    origin.otherwise(|asked| {
        Reply::ok(asked.field("authorization").unwrap_or("none").to_owned())
            .with("cache-control: max-age=3600")
    });
    let node = Front::start_more(&origin, limit);
    assert_eq!(node.get("/b", &[]).body, b"none");
    for target in ["/a/1", "/b/../a/1", "/%61/1", "//a/1"] {
        assert_eq!(node.request("GET", target, &[]).status, 401, "{target}");
    }
    assert!(origin.asked("/a/1").is_empty());
    let reader = "authorization: Bearer reader";
    assert_eq!(node.get("/a/1", &[reader]).body, b"none");
    node.hit("/a/1", &["authorization: Basic Y2k6cmVhZGVy"]);
    assert_eq!(node.request("GET", "/a/1", &[]).status, 401, "stored responses are private too");
    assert_eq!(node.request("POST", "/a/1", &[reader]).status, 403);
    assert_eq!(node.request("POST", "/b", &[reader]).body, b"none");
    assert_eq!(node.request("POST", "/b", &[reader, reader]).body, b"none");
    assert_eq!(node.request("PURGE", "/a/1", &[reader]).status, 403);
    assert_eq!(node.request("PURGE", "/a/ci/1", &["authorization: Bearer ci"]).status, 200);
}
