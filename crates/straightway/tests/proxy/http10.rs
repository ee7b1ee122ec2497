//! Clients of HTTP/1.0, for which a body without a length ends with the connection.
use std::io::{ErrorKind, Read as _, Write as _};

use crate::origins::{Front, Origin, Reply};
use crate::process::Client;

#[test]
fn a_body_that_breaks_off_ends_with_a_reset_and_a_whole_one_does_not() {
    let origin = Origin::start();
    let whole = Reply::ok(vec![b'x'; 200_000]).chunked().with("cache-control: no-store");
    let (broken, hold) = whole.clone().held_at(100_000);
    origin.answers("/broken", [broken.cut_at(100_000)]);
    origin.answers("/whole", [whole]);
    let node = Front::start(&origin);
    assert_eq!(node.raw("GET /whole HTTP/1.0\r\nhost: t\r\n\r\n").body.len(), 200_000);

    let mut client = Client::connect(node.address()).unwrap();
    client.stream.get_mut().write_all(b"GET /broken HTTP/1.0\r\nhost: t\r\n\r\n").unwrap();
    assert_eq!(client.head().unwrap().status, 200);
    hold.release();
    let end = client.stream.read_to_end(&mut Vec::new());
    assert_eq!(end.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}

#[test]
fn a_body_that_the_end_of_the_node_cuts_ends_with_a_reset() {
    let origin = Origin::start();
    let whole = Reply::ok(vec![b'x'; 2000]).chunked().with("cache-control: no-store");
    let (held, _hold) = whole.held_at(1000);
    origin.answers("/held", [held]);
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--size", "16MiB", "--origin", &origin.url()];
    let node = crate::process::Node::start(&dir.path().join("cache"), &flags);
    let mut client = node.client();
    client.stream.get_mut().write_all(b"GET /held HTTP/1.0\r\nhost: t\r\n\r\n").unwrap();
    assert_eq!(client.head().unwrap().status, 200);
    node.kill();
    let end = client.stream.read_to_end(&mut Vec::new());
    assert_eq!(end.map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
}
