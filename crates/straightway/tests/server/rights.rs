//! Which clients may change and list which objects, whatever name and protocol they use.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use http::uri::{Authority, Scheme};
use straightway::config::settings::{
    OriginAddress, RouteSettings, Secret, ServedHost, TokenAccess, TokenSettings,
};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use crate::support::{Client, Reply, TestNode, within};

async fn ask(node: &TestNode, request: &str, headers: &str, body: &str) -> Reply {
    let mut client = node.client().await;
    let len = body.len();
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
        let (mut stream, _) = within(origin.accept()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(within(stream.read_u8()).await.unwrap());
        }
        assert!(head.starts_with(b"POST "));
        let mut server = Client::new(stream);
        server.send("HTTP/1.1 204 No Content\r\n\r\n").await;
        server
    };
    let (posted, _server) = tokio::join!(ask(&node, "POST /app/login", &rebound, ""), answer);
    assert_eq!(posted.status, 204, "{}", posted.text());
    node.stop().await;
}

const TOKEN: &str = "authorization: Bearer secret\r\n";

#[tokio::test]
async fn a_list_has_the_rights_of_the_keys_that_it_shows() {
    let node = TestNode::start_more(|settings, more| {
        settings.token = Some(Secret::new("secret"));
        more.web = true;
        for path in ["/nx/", "/pub/own-"] {
            let mut route = RouteSettings::new(Vec::new());
            route.path = path.into();
            route.web = Some(false);
            more.routes.push(route);
        }
    })
    .await;
    for key in ["nx/hidden", "pub/own-hidden", "pub/shown"] {
        node.client().await.put(key, TOKEN, b"").await;
    }
    let list = "host: t\r\ndepth: 1\r\n";
    for request in ["PROPFIND /nx", "PROPFIND /nx/", "PROPFIND /pub/../nx", "PROPFIND //nx"] {
        ask(&node, request, list, "").await.assert_problem(401);
        assert!(ask(&node, request, &format!("{list}{TOKEN}"), "").await.text().contains("hidden"));
    }
    node.get("nx", "").await.assert_problem(404);
    for request in ["PROPFIND /pub/", "GET /pub/"] {
        let reply = ask(&node, request, list, "").await;
        assert!(reply.text().contains("shown") && !reply.text().contains("hidden"), "{request}");
    }
    node.stop().await;
}

#[tokio::test]
async fn a_private_object_is_not_reached_under_another_name() {
    let node = TestNode::start_more(|settings, more| {
        settings.token = Some(Secret::new("secret"));
        more.private.extend("/private/".parse());
        let mut token = TokenSettings::new(Secret::new("narrow"), TokenAccess::Read);
        token.paths.extend("/private/objects/".parse());
        more.tokens.push(token);
    })
    .await;
    node.client().await.put("private/a?/../../b", TOKEN, b"").await;
    node.get("./private/a%3F/../../b", "").await.assert_problem(401);
    assert_eq!(node.get("./private/a%3F/../../b", TOKEN).await.status, 200);

    let oid = "0".repeat(64);
    let batch =
        format!(r#"{{"operation": "download", "objects": [{{"oid": "{oid}", "size": 0}}]}}"#);
    for (token, status) in [("narrow", 403), ("secret", 200)] {
        let headers = format!("host: t\r\nauthorization: Bearer {token}\r\n");
        let reply = ask(&node, "POST /private/objects/batch", &headers, &batch).await;
        assert_eq!(reply.status, status, "{token}");
    }
    node.stop().await;
}
