//! WebDAV as sccache, rclone and file managers speak it.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use straightway::config::settings::Secret;
use tokio::net::TcpStream;

use crate::support::{Client, Reply, TestNode};

async fn ask(
    client: &mut Client<TcpStream>,
    method: &str,
    path: &str,
    headers: &str,
    body: &str,
) -> Reply {
    let length = body.len();
    client
        .send(format!(
            "{method} {path} HTTP/1.1\r\nhost: t\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
        ))
        .await;
    client.reply().await
}

fn hrefs(reply: &Reply) -> Vec<&str> {
    assert_eq!(reply.status, 207, "{reply:?}");
    assert_eq!(reply.header("content-type"), Some("application/xml; charset=utf-8"));
    reply.text().split("<D:href>").skip(1).map(|rest| rest.split('<').next().unwrap()).collect()
}

/// The body that rclone sends with every PROPFIND.
const PROPERTIES: &str = r#"<?xml version="1.0"?>
<d:propfind xmlns:d="DAV:"><d:prop><d:displayname/><d:getlastmodified/><d:getcontentlength/><d:resourcetype/></d:prop></d:propfind>"#;

#[tokio::test]
async fn folders_are_there_while_they_have_objects() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    let depth = ["depth: 0\r\n", "depth: 1\r\n"];
    // As sccache begins: nothing, a folder, an object.
    ask(&mut client, "PROPFIND", "/cache/a/", depth[0], PROPERTIES).await.assert_problem(404);
    assert_eq!(ask(&mut client, "MKCOL", "/cache/a/", "", "").await.status, 201);
    client.put("cache/a/x%20%26y", "content-type: text/x-test\r\n", b"1234567").await;
    client.put("cache/b/1", "", b"").await;
    client.put("cache/b/2", "", b"").await;
    let folder = ask(&mut client, "PROPFIND", "/cache/a", depth[0], PROPERTIES).await;
    assert_eq!(hrefs(&folder), ["/cache/a/"]);
    assert!(folder.text().contains("<D:collection/>"));
    // sccache reads no answer without it.
    assert!(folder.text().contains("<D:getlastmodified>"));
    // As sccache asks if its settings have a slash too many.
    client.put("/twice/1", "", b"").await;
    let twice = ask(&mut client, "PROPFIND", "//twice/", depth[0], "").await;
    assert_eq!(hrefs(&twice), ["//twice/"]);
    assert_eq!(
        hrefs(&ask(&mut client, "PROPFIND", "//cache/b/", depth[0], "").await),
        ["/cache/b/"]
    );
    client.delete("/twice/1", "").await;
    let all = ask(&mut client, "PROPFIND", "/cache/", depth[1], "").await;
    assert_eq!(hrefs(&all), ["/cache/", "/cache/a/", "/cache/b/"]);
    let object = ask(&mut client, "PROPFIND", "/cache/a/x%20%26y", depth[1], PROPERTIES).await;
    assert_eq!(hrefs(&object), ["/cache/a/x%20%26y"]);
    for property in
        ["<D:getcontentlength>7<", "<D:getcontenttype>text/x-test<", "<D:resourcetype/>", " GMT<"]
    {
        assert!(object.text().contains(property), "{property}: {}", object.text());
    }
    assert_eq!(hrefs(&ask(&mut client, "PROPFIND", "/", depth[1], "").await), ["/", "/cache/"]);
    for existing in ["/", "/cache/a/", "/cache/b", "/cache/b/1"] {
        ask(&mut client, "MKCOL", existing, "", "").await.assert_problem(405);
    }
    ask(&mut client, "MKCOL", "/new/", "", "<x/>").await.assert_problem(415);
    for refused in ["", "depth: infinity\r\n"] {
        ask(&mut client, "PROPFIND", "/cache/", refused, "").await.assert_problem(403);
    }
    node.stop().await;
}

#[tokio::test]
async fn options_name_the_class_that_file_managers_look_for() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    for target in ["/", "/k", "*"] {
        let reply = ask(&mut client, "OPTIONS", target, "", "").await;
        assert_eq!((reply.status, reply.header("dav")), (200, Some("1")));
        assert_eq!(reply.header("ms-author-via"), Some("DAV"));
        assert!(reply.header("allow").unwrap().contains("PROPFIND"));
    }
    node.stop().await;
}

#[tokio::test]
async fn names_and_changes_need_the_token() {
    let node = TestNode::start_with(|settings| settings.token = Some(Secret::new("secret"))).await;
    let mut client = node.client().await;
    let token = "authorization: Bearer secret\r\n";
    assert_eq!(client.put("d/1", token, b"").await.status, 201);
    ask(&mut client, "MKCOL", "/e/", "", "").await.assert_problem(401);
    ask(&mut client, "PROPFIND", "/d/", "depth: 1\r\n", "").await.assert_problem(401);
    let with_token = format!("depth: 1\r\n{token}");
    assert_eq!(hrefs(&ask(&mut client, "PROPFIND", "/d/", &with_token, "").await), ["/d/", "/d/1"]);
    // An object whose key is known can be read without it.
    assert_eq!(hrefs(&ask(&mut client, "PROPFIND", "/d/1", "depth: 0\r\n", "").await), ["/d/1"]);
    node.stop().await;
}

#[tokio::test]
async fn a_file_has_no_depth_and_a_folder_no_links_that_leave_it() {
    let node = TestNode::start().await;
    let mut client = node.client().await;
    for key in ["d/file", "d/../odd", "d/./odd", "/odd"] {
        client.put(key, "", b"").await;
    }
    for depth in ["", "depth: infinity\r\n"] {
        assert_eq!(hrefs(&ask(&mut client, "PROPFIND", "/d/file", depth, "").await), ["/d/file"]);
    }
    for (folder, links) in [("/d/", ["/d/", "/d/file"]), ("/", ["/", "/d/"])] {
        assert_eq!(hrefs(&ask(&mut client, "PROPFIND", folder, "depth: 1\r\n", "").await), links);
    }
    client.delete("d/", "").await.assert_problem(409);
    client.delete("e/", "").await.assert_problem(404);
    node.stop().await;
}
