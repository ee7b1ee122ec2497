//! Stored objects as a web server shows files (`--web`).
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use straightway::config::settings::{MoreSettings, RouteSettings};
use straightway::node::Node;
use tempfile::TempDir;
use tokio::net::TcpStream;

use crate::support::{Client, settings};

async fn start(change: impl FnOnce(&mut MoreSettings)) -> (Node, Client<TcpStream>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut more = MoreSettings::default();
    change(&mut more);
    let node = Node::start_with(settings(&dir), more).await.unwrap();
    let client = Client::new(TcpStream::connect(node.ready().data[0]).await.unwrap());
    (node, client, dir)
}

#[tokio::test]
async fn a_folder_is_its_index_page_or_a_list() {
    let (node, mut client, _dir) = start(|more| more.web = true).await;
    for key in
        ["site/index.html", "files/b.txt", "files/a%20%3Cb%3E", "files/sub/x/1", "files/sub/x/2"]
    {
        assert_eq!(client.put(key, "", b"1234567").await.status, 201, "{key}");
    }
    let index = client.get("site/", "").await;
    assert_eq!(
        (index.text(), index.header("content-type")),
        ("1234567", Some("text/html; charset=utf-8"))
    );
    let list = client.get("files/", "").await;
    assert_eq!(list.header("content-type"), Some("text/html; charset=utf-8"));
    let links: Vec<&str> =
        list.text().split("href=\"").skip(1).map(|link| link.split('"').next().unwrap()).collect();
    assert_eq!(links, ["../", "a%20%3Cb%3E", "b.txt", "sub/"]);
    assert!(list.text().contains("a &#60;b&#62;</a>"), "{}", list.text());
    let row = list.text().lines().find(|line| line.contains("b.txt")).unwrap();
    // A link in two words, the date, the time, and the size.
    assert!(row.ends_with(" 7") && row.split_whitespace().count() == 5, "{row}");
    for link in ["files/a%20%3Cb%3E", "files/b.txt"] {
        assert_eq!(client.get(link, "").await.text(), "1234567");
    }
    let json = client.get("files/", "accept: application/json\r\n").await;
    let mut entries = json.json();
    assert!(httpdate::parse_http_date(entries[1]["mtime"].take().as_str().unwrap()).is_ok());
    assert_eq!(
        entries[1],
        serde_json::json!({"name": "b.txt", "type": "file", "mtime": null, "size": 7})
    );
    assert_eq!(entries[2], serde_json::json!({"name": "sub", "type": "directory"}));
    let top = client.get("", "accept: application/json\r\n").await.json();
    assert_eq!(top.as_array().unwrap().len(), 2, "{top}");
    // Relative links need the slash.
    let moved = client.get("files/sub", "").await;
    assert_eq!((moved.status, moved.header("location")), (302, Some("./sub/")));
    client.get("none/", "").await.assert_problem(404);
    client.get("none", "").await.assert_problem(404);
    assert_eq!(client.head("files/", "").await.status, 200);
    node.stop().await.unwrap();
}

#[tokio::test]
async fn the_ending_names_the_type_unless_one_was_sent() {
    let (node, mut client, _dir) = start(|more| more.web = true).await;
    client.put("a.js", "", b"code").await;
    client.put("b.js", "content-type: application/octet-stream\r\n", b"code").await;
    client.put("c.unknown", "", b"code").await;
    for (key, expected) in [
        ("a.js", "text/javascript"),
        ("a.js?v=7", "text/javascript"),
        ("b.js", "application/octet-stream"),
        ("c.unknown", "application/octet-stream"),
    ] {
        for reply in [client.get(key, "").await, client.head(key, "").await] {
            assert_eq!(
                (reply.status, reply.header("content-type")),
                (200, Some(expected)),
                "{key}"
            );
        }
    }
    node.stop().await.unwrap();
}

#[tokio::test]
async fn a_query_counts_only_if_the_key_has_it() {
    let (node, mut client, _dir) = start(|more| more.web = true).await;
    client.put("app.js", "", b"all").await;
    client.put("app.js?v=2", "", b"two").await;
    for (query, expected) in [("?v=7", "all"), ("?", "all"), ("?v=2", "two"), ("", "all")] {
        assert_eq!(client.get(&format!("app.js{query}"), "").await.text(), expected, "{query}");
    }
    let part = client.get("app.js?v=7", "range: bytes=1-\r\n").await;
    assert_eq!((part.status, part.text()), (206, "ll"));
    node.stop().await.unwrap();
}

#[tokio::test]
async fn a_route_switches_it_on_for_some_keys() {
    let (node, mut client, _dir) = start(|more| {
        let mut route = RouteSettings::new(Vec::new());
        route.path = "/pub/".into();
        route.web = Some(true);
        more.routes.push(route);
    })
    .await;
    for key in ["pub/a", "own/a"] {
        client.put(key, "", b"").await;
    }
    assert_eq!(client.get("pub/", "").await.status, 200);
    client.get("own/", "").await.assert_problem(404);
    client.get("own/a?v", "").await.assert_problem(404);
    client.get("", "").await.assert_problem(400);
    node.stop().await.unwrap();
}
