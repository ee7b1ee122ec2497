//! The rotation of a token, in each way in which clients show it.
use std::io::Read as _;

use data_encoding::BASE64;
use straightway_testing::wait_until;
use tempfile::NamedTempFile;

use super::node::Mirror;
use crate::origins::is_hit;
use crate::origins::publisher::Publisher;
use crate::origins::s3::S3Client;
use crate::process::Client;

const FILE: &str = "/huggingface/org/m/resolve/main/a";
const EVENT_STREAM: [(&str, &str); 1] = [("accept", "text/event-stream")];
const WEBSOCKET: [(&str, &str); 4] = [
    ("connection", "upgrade"),
    ("upgrade", "websocket"),
    ("sec-websocket-version", "13"),
    ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
];
const OLD: [(&str, &str); 1] = [("authorization", "Bearer old")];

/// A private mirror with the tokens `old` and `new`, and their file.
fn start(routes: &str) -> (Mirror, NamedTempFile) {
    let tokens = NamedTempFile::new().unwrap();
    std::fs::write(&tokens, "old\nnew\n").unwrap();
    let file = tokens.path().display();
    let settings = format!("s3 = '127.0.0.1:0'\nprivate = ['/']\ntoken_file = '{file}'\n{routes}");
    (Mirror::start(&settings, &["--size", "64MiB"]), tokens)
}

fn withdraw_old(mirror: &Mirror, tokens: &NamedTempFile) {
    std::fs::write(tokens, "new\n").unwrap();
    let mut admin = Client::connect(mirror.node.admin).unwrap();
    assert_eq!(admin.request("POST", "/api/config", &OLD, None).unwrap().status, 200);
}

/// Whether the hub, the registry and the S3 listener take a token.
fn accepted(mirror: &Mirror, token: &'static str) -> [bool; 3] {
    let login = BASE64.encode(format!("me:{token}").as_bytes());
    [
        mirror.get(FILE, &[&format!("authorization: Bearer {token}")]).status == 200,
        mirror.get("/v2/", &[&format!("authorization: Basic {login}")]).status == 200,
        S3Client::signing(&mirror.node, "admin", token).read("org/m/a") == "text",
    ]
}

#[test]
fn two_tokens_are_valid_after_a_restart_until_one_is_withdrawn() {
    let hub = Publisher::start();
    hub.push_model("org/m", &[("a", b"text")]);
    let (mut mirror, tokens) = start(&hub.routes());
    mirror.restart();
    assert_eq!(["old", "new"].map(|token| accepted(&mirror, token)), [[true; 3]; 2]);

    // A connection stays on one thread, whose hot table has the file after some hits.
    let mut client = Client::connect(mirror.node.data).unwrap();
    for _ in 0..4 {
        wait_until("a hit", || is_hit(&client.request("GET", FILE, &OLD, None).unwrap()));
    }
    withdraw_old(&mirror, &tokens);
    assert_eq!(client.request("GET", FILE, &OLD, None).unwrap().status, 401);
    assert_eq!(["old", "new"].map(|token| accepted(&mirror, token)), [[false; 3], [true; 3]]);
}

#[test]
fn the_feeds_of_a_withdrawn_token_are_closed() {
    let (mirror, tokens) = start("");
    let open = |fields: &[(&'static str, &'static str)], status: u16| {
        let mut client = Client::connect(mirror.node.admin).unwrap();
        client.send("GET", "/events", &[fields, OLD.as_slice()].concat(), None).unwrap();
        assert_eq!(client.head().unwrap().status, status);
        client
    };
    let stream = open(&EVENT_STREAM, 200);
    let socket = open(&WEBSOCKET, 101);
    withdraw_old(&mirror, &tokens);
    for (mut client, end) in [(stream, "0\r\n\r\n"), (socket, "the token was withdrawn")] {
        let mut received = Vec::new();
        wait_until("the feed ends", || {
            let mut piece = [0; 8192];
            let len = client.stream.read(&mut piece).unwrap();
            received.extend_from_slice(&piece[..len]);
            received.ends_with(end.as_bytes())
        });
    }
}
