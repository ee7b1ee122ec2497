//! The host and the key that a request's target names.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use crate::support::TestNode;

#[tokio::test]
async fn a_target_of_another_host_is_not_this_nodes_object() {
    let node = TestNode::start().await;
    node.put("k", b"ours").await;
    let request = |method: &str, target: &str, body: &str| {
        let len = body.len();
        format!("{method} {target} HTTP/1.1\r\nhost: t\r\ncontent-length: {len}\r\n\r\n{body}")
    };
    let mut client = node.client().await;
    for host in ["other.example", "192.0.2.1:8080", "localhost.example"] {
        for (method, body) in [("GET", ""), ("PUT", "theirs"), ("DELETE", ""), ("PURGE", "")] {
            client.send(request(method, &format!("http://{host}/k"), body)).await;
            client.reply().await.assert_problem(421);
        }
    }
    let port = node.address().port();
    for host in ["localhost", "127.0.0.1", &format!("localhost:{port}")] {
        client.send(request("GET", &format!("http://{host}/k"), "")).await;
        assert_eq!(client.reply().await.text(), "ours", "{host}");
    }
    let listed = std::process::Command::new("hostname").arg("-I").output();
    let listed = listed.map_or_default(|output| String::from_utf8(output.stdout).unwrap());
    if listed.trim().is_empty() {
        println!("SKIP `hostname -I` lists no address: only that of loopback was tried");
    }
    for address in listed.split_whitespace() {
        let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
        client.send(request("GET", &format!("http://{host}/k"), "")).await;
        assert_eq!(client.reply().await.text(), "ours", "{host}");
    }
    node.stop().await;
}

#[tokio::test]
async fn a_path_is_resolved_if_it_names_nothing_as_it_stands() {
    let node = TestNode::start().await;
    node.put("apt/Release", b"resolved").await;
    for path in ["apt/./Release", "/apt//Release", "x/../apt/Release"] {
        assert_eq!(node.get(path, "").await.text(), "resolved", "{path}");
        assert_eq!(node.client().await.head(path, "").await.status, 200, "{path}");
    }
    node.put("apt/./Release", b"exact").await;
    assert_eq!(node.get("apt/./Release", "").await.text(), "exact");
    assert_eq!(node.get("apt/Release", "").await.text(), "resolved");
    assert_eq!(node.get("apt/../Release", "").await.status, 404);

    let purge = async |what: &str| {
        let mut admin = node.admin_client().await;
        let len = what.len();
        admin
            .send(format!(
                "POST /api/purge HTTP/1.1\r\nhost: t\r\ncontent-type: application/json\r\n\
                 content-length: {len}\r\n\r\n{what}"
            ))
            .await;
        admin.reply().await.json()["purged"].as_u64().unwrap()
    };
    assert_eq!(purge(r#"{"key": "/apt/./Release"}"#).await, 1, "what it names is apt/Release");
    assert_eq!(node.get("apt/./Release", "").await.text(), "exact");
    assert_eq!(purge(r#"{"prefix": "/apt/"}"#).await, 1);
    node.put("c/1", b"one").await;
    let mut client = node.client().await;
    client.send("PURGE //c/1 HTTP/1.1\r\nhost: t\r\n\r\n").await;
    assert_eq!(client.reply().await.json()["purged"], 1);
    node.stop().await;
}
