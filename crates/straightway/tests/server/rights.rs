//! Which clients may change and list which objects, whatever name and protocol they use.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use http::uri::{Authority, Scheme};
use straightway::config::settings::{OriginAddress, RouteSettings, ServedHost};
use tokio::net::TcpListener;

use crate::support::{Client, Reply, TestNode, within};

async fn ask(node: &TestNode, request: &str, headers: &str, body: &str) -> Reply {
    let (mut client, len) = (node.client().await, body.len());
    client
        .send(format!("{request} HTTP/1.1\r\ncontent-length: {len}\r\n{headers}\r\n{body}"))
        .await;
    client.reply().await
}

fn page(host: &str) -> String {
    format!("host: {host}\r\norigin: http://{host}\r\n")
}

#[tokio::test]
async fn a_rebound_page_changes_nothing_but_reaches_the_origin() {
    let origin = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let authority = Authority::try_from(origin.local_addr().unwrap().to_string()).unwrap();
    let address = OriginAddress::Server { scheme: Scheme::HTTP, authority, path: None };
    let node = TestNode::start_more(|_, more| {
        let mut route = RouteSettings::new(vec![address]);
        route.path = "/app/".into();
        more.routes.push(route);
        more.hosts.push(ServedHost::new("cache.example").unwrap());
    })
    .await;
    node.put("k", b"ours").await;
    let rebound = page("page.example:8080");
    for headers in [&rebound, "host: localhost\r\norigin: http://page.example\r\n"] {
        for request in ["PUT /k", "DELETE /k", "PURGE /k", "MKCOL /d/", "PURGE /app/k"] {
            ask(&node, request, headers, "").await.assert_problem(403);
        }
    }
    assert_eq!(node.get("k", "").await.text(), "ours");
    for host in ["localhost:8080", "127.0.0.1:8080", "[::1]", "cache.example:8080"] {
        assert_eq!(ask(&node, "PUT /k", &page(host), "").await.status, 204, "{host}");
    }
    let answer = async {
        let (stream, _) = within(origin.accept()).await.unwrap();
        within(stream.readable()).await.unwrap();
        let mut server = Client::new(stream);
        server.send("HTTP/1.1 204 No Content\r\n\r\n").await;
        server
    };
    let (posted, _server) = tokio::join!(ask(&node, "POST /app/login", &rebound, ""), answer);
    assert_eq!(posted.status, 204);
    node.stop().await;
}
