//! Stops a node during a slow download.
use std::io::{BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use straightway_testing::{PATIENCE, wait_until};

use crate::process::{Client, Node};

/// Much less than the weights of any model, so that the client cannot acknowledge them before it reads.
const RECEIVE_BUFFER_BYTES: usize = 16 * 1024;

/// If the node serves `path`, it must wait for a client of that file, which must get all of it. `connection` is that client's header.
pub(super) fn stop_during_download(mut node: Node, path: &str, connection: &str) {
    let served = node.client().get(path).ok().filter(|answer| answer.status == 200);
    let Some(served) = served else {
        node.child.terminate();
        return;
    };
    let mut client = slow_client(node.data);
    client.send("GET", path, &[("connection", connection)], None).unwrap();
    let head = client.head().unwrap();
    node.child.signal("TERM").unwrap();
    wait_until("the node refuses connections", || TcpStream::connect(node.data).is_err());
    assert_eq!(node.child.exit(), None, "the node has not waited for the client of {path}");
    // A socket that the node has closed answers this with a reset, and so loses its queue as in a container.
    client.stream.get_mut().write_all(b"\r\n").unwrap();
    let mut body = Vec::new();
    client.body("GET", &head).unwrap().read_to_end(&mut body).expect("the download ends");
    assert!(body == served.body, "{path} has other bytes while the node stops");
    drop(client);
    assert!(node.child.wait().unwrap().success());
}

fn slow_client(node: SocketAddr) -> Client {
    let socket =
        net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)
            .unwrap();
    net::sockopt::set_socket_recv_buffer_size(&socket, RECEIVE_BUFFER_BYTES).unwrap();
    net::connect(&socket, &node).unwrap();
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    Client { stream: BufReader::new(stream) }
}
