//! Requests of build tools and git-lfs, as their programs send them.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};
use straightway::config::settings::{MoreSettings, Protocol, RouteSettings, Secret};
use straightway::node::Node;
use straightway_testing::skips_long_test;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::support::{Client, Reply, TestNode, pattern, settings};

async fn start(protocol: Protocol) -> (Node, Client<TcpStream>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut more = MoreSettings::default();
    let mut route = RouteSettings::new(Vec::new());
    route.path = "/own/".into();
    route.protocol = Some(protocol);
    more.routes.push(route);
    let node = Node::start_with(settings(&dir), more).await.unwrap();
    let client = Client::new(TcpStream::connect(node.ready().data[0]).await.unwrap());
    (node, client, dir)
}

fn sha256(body: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(body))
}

async fn post(client: &mut Client<TcpStream>, path: &str, headers: &str, body: &str) -> Reply {
    let length = body.len();
    client.send(format!("POST /{path} HTTP/1.1\r\nhost: node.example:80\r\ncontent-length: {length}\r\n{headers}\r\n{body}")).await;
    client.reply().await
}

#[tokio::test]
async fn git_lfs_gets_the_urls_of_its_objects() {
    let node = TestNode::start_with(|settings| settings.token = Some(Secret::new("secret"))).await;
    let mut client = node.client().await;
    let token = "authorization: Bearer secret\r\n";
    let oid = sha256(b"hello");
    let batch = |operation: &str| {
        let objects = [
            serde_json::json!({ "oid": oid, "size": 5 }),
            serde_json::json!({ "oid": "x", "size": 1 }),
        ];
        serde_json::json!({ "operation": operation, "transfers": ["basic"], "ref": { "name": "refs/heads/main" }, "objects": objects, "hash_algo": "sha256" }).to_string()
    };
    let refused = post(&mut client, "lfs/objects/batch", "", &batch("upload")).await;
    refused.assert_problem(401);
    assert!(refused.header("lfs-authenticate").unwrap().starts_with("Basic"));
    let upload = post(&mut client, "lfs/objects/batch", token, &batch("upload")).await;
    assert_eq!(
        (upload.status, upload.header("content-type")),
        (200, Some("application/vnd.git-lfs+json"))
    );
    let upload = upload.json();
    assert_eq!(upload["objects"][1]["error"]["code"], 422);
    let action = &upload["objects"][0]["actions"]["upload"];
    assert_eq!(action["href"], format!("http://node.example:80/lfs/{oid}"));
    let headers: Vec<String> = action["header"]
        .as_object()
        .unwrap()
        .iter()
        .map(|(name, value)| format!("{name}: {}\r\n", value.as_str().unwrap()))
        .collect();
    let headers = headers.concat() + token;
    // The name must be that of the bytes.
    let path = format!("lfs/{oid}");
    client.put(&path, &headers, b"other").await.assert_problem(400);
    let missing = post(&mut client, "lfs/objects/batch", "", &batch("download")).await.json();
    assert_eq!(missing["objects"][0]["error"]["code"], 404);
    assert_eq!(client.put(&path, &headers, b"hello").await.status, 201);
    let found = post(&mut client, "lfs/objects/batch", "", &batch("download")).await.json();
    assert_eq!(found["objects"][0]["actions"]["download"]["href"], action["href"]);
    let again = post(&mut client, "lfs/objects/batch", token, &batch("upload")).await.json();
    assert!(again["objects"][0].get("actions").is_none(), "{again}");
    post(&mut client, "lfs/objects/batch", token, "{}").await.assert_problem(422);
    post(&mut client, "lfs/locks/verify", token, "{}").await.assert_problem(404);
    node.stop().await;
}

#[tokio::test]
async fn turborepo_finds_its_cache_enabled_and_its_tags_kept() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    let status = client.get("v8/artifacts/status?slug=team", "").await;
    assert_eq!((status.status, status.json()), (200, serde_json::json!({ "status": "enabled" })));
    let sent = "x-artifact-duration: 12\r\nx-artifact-tag: abc=\r\ncontent-type: application/octet-stream\r\n";
    assert_eq!(client.put("v8/artifacts/0123?slug=team", sent, b"zst").await.status, 201);
    let artifact = client.get("v8/artifacts/0123?slug=team", "").await;
    assert_eq!((artifact.status, artifact.text()), (200, "zst"));
    assert_eq!(artifact.header("x-artifact-tag"), Some("abc="));
    assert_eq!(artifact.header("x-artifact-duration"), Some("12"));
    let events =
        r#"[{"sessionId":"1","source":"REMOTE","event":"HIT","hash":"0123","duration":12}]"#;
    let reply = post(&mut client, "v8/artifacts/events?slug=team", "", events).await;
    assert_eq!(reply.status, 200);
    node.stop().await;
}

#[tokio::test]
async fn nx_stores_an_entry_once() {
    let (node, mut client, _dir) = start(Protocol::Nx).await;
    client.get("own/v1/cache/1", "").await.assert_problem(404);
    assert_eq!(client.put("own/v1/cache/1", "", b"first").await.status, 200);
    client.put("own/v1/cache/1", "", b"second").await.assert_problem(409);
    let mut client = Client::new(TcpStream::connect(node.ready().data[0]).await.unwrap());
    assert_eq!(client.get("own/v1/cache/1", "").await.text(), "first");
    // Other keys are as always.
    assert_eq!(client.put("v1/cache/1", "", b"first").await.status, 201);
    assert_eq!(client.put("v1/cache/1", "", b"second").await.status, 204);
    node.stop().await.unwrap();
}

#[tokio::test]
async fn nx_gets_401_as_plain_text() {
    let node = TestNode::start_more(|settings, more| {
        settings.token = Some(Secret::new("secret"));
        more.protocol = Some(Protocol::Nx);
        more.private.extend("/private/".parse());
    })
    .await;
    for reply in [node.get("private/v1/cache/1", "").await, node.put("v1/cache/1", b"a").await] {
        assert_eq!((reply.status, reply.header("content-type")), (401, Some("text/plain")));
        assert!(reply.text().starts_with("this "), "{reply:?}");
    }
    node.stop().await;
}

#[tokio::test]
async fn only_maven_gets_a_404_as_plain_json() {
    let node = TestNode::start_more(|settings, more| {
        settings.token = Some(Secret::new("secret"));
        more.private.extend("/private/".parse());
    })
    .await;
    let missing = "com/example/a/maven-metadata.xml";
    let maven = "user-agent: Apache-Maven/3.9.16 (Java 17.0.15; Linux 6.1)\r\n";
    let reply = node.get(missing, maven).await;
    assert_eq!((reply.status, reply.header("content-type")), (404, Some("application/json")));
    node.get("private/a.jar", maven).await.assert_problem(401);
    node.get(missing, "user-agent: Gradle/9.1\r\n").await.assert_problem(404);
    node.stop().await;
}

/// Fields of a protobuf message, all of them bytes shorter than 16 KiB.
fn message(fields: &[(u8, &[u8])]) -> Vec<u8> {
    let mut message = Vec::new();
    for (number, value) in fields {
        let len = u16::try_from(value.len()).unwrap();
        message.extend([
            number << 3 | 2,
            u8::try_from(len & 0x7f).unwrap() | 0x80,
            u8::try_from(len >> 7).unwrap(),
        ]);
        message.extend_from_slice(value);
    }
    message
}

fn digest(body: &[u8]) -> Vec<u8> {
    let mut digest = message(&[(1, sha256(body).as_bytes())]);
    digest.extend([2 << 3, u8::try_from(body.len()).unwrap()]);
    digest
}

#[tokio::test]
async fn bazel_gets_a_result_only_with_all_its_outputs() {
    let (node, mut client, _dir) = start(Protocol::Bazel).await;
    let tree =
        message(&[(1, &message(&[(1, &message(&[(1, b"in-tree"), (2, &digest(b"leaf"))]))]))]);
    let file = message(&[(1, b"a.o"), (2, &digest(b"object"))]);
    let directory = message(&[(1, b"out"), (3, &digest(&tree))]);
    let result = message(&[(2, &file), (3, &directory), (6, &digest(b""))]);
    let action = format!("own/ac/{}", "1".repeat(64));
    assert_eq!(client.put(&action, "", &result).await.status, 201);
    for output in [&tree[..], b"leaf", b"object"] {
        client.get(&action, "").await.assert_problem(404);
        assert_eq!(client.head(&action, "").await.status, 404);
        assert_eq!(
            client.put(&format!("own/cas/{}", sha256(output)), "", output).await.status,
            201
        );
    }
    assert_eq!(client.get(&action, "").await.body, result);
    assert_eq!(client.delete(&format!("own/cas/{}", sha256(b"leaf")), "").await.status, 204);
    client.get(&action, "").await.assert_problem(404);
    client.get(&action.replace("/ac/", "/ac//"), "").await.assert_problem(404);
    // The output without bytes is never stored.
    let empty = client.get(&format!("own/cas/{}", sha256(b"")), "").await;
    assert_eq!((empty.status, empty.body.len()), (200, 0));
    // Entries of other programs, and of the plain cache, are served as they are.
    for key in ["own/ac/0123", "ac/0123"] {
        let body = if key.starts_with("own") { &b"ccac\x00\x01"[..] } else { &result[..] };
        client.put(key, "", body).await;
        assert_eq!(client.get(key, "").await.body, body);
    }
    node.stop().await.unwrap();
}

#[tokio::test]
async fn bazel_keeps_the_outputs_of_results_that_are_read() {
    if skips_long_test() {
        return;
    }
    let (node, mut client, _dir) = start(Protocol::Bazel).await;
    let action = format!("own/ac/{}", "1".repeat(64));
    let output = format!("own/cas/{}", sha256(b"object"));
    let result = message(&[(2, &message(&[(1, b"a.o"), (2, &digest(b"object"))]))]);
    assert_eq!(client.put(&output, "", b"object").await.status, 201);
    assert_eq!(client.put(&action, "", &result).await.status, 201);
    // More than twice the size of the cache.
    for other in 1..=150 {
        let stored = client.put(&format!("own/{other}"), "", &pattern(other, 1 << 20)).await;
        assert_eq!(stored.status, 201);
        assert_eq!(client.get(&action, "").await.status, 200, "after {other} MiB");
    }
    client.get("own/1", "").await.assert_problem(404);
    assert_eq!(client.get(&output, "").await.text(), "object");
    node.stop().await.unwrap();
}
