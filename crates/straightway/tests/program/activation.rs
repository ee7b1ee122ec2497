//! A node under a service manager: sockets that it is given, and what it reports.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::process::{Client, Node};

/// Starts a node with these two sockets, as systemd would.
fn start_with(data: &TcpListener, admin: &TcpListener, cache: &Path) -> Node {
    let fd = |socket: &TcpListener| Stdio::from(OwnedFd::from(socket.try_clone().unwrap()));
    // The shell moves the sockets to where they belong, and becomes the node.
    let script = "exec 3<&0 4<&2 2>/dev/null </dev/null; \
         export LISTEN_FDS=2 LISTEN_PID=$$ LISTEN_FDNAMES=web:admin; exec \"$@\"";
    let mut command = Command::new("sh");
    command.args([
        "-c",
        script,
        "sh",
        env!("CARGO_BIN_EXE_straightway"),
        "serve",
        "--size",
        "64MiB",
    ]);
    command.arg("--cache").arg(cache).stderr(fd(admin));
    Node::spawn_with_stdin(command, fd(data)).unwrap()
}

#[test]
fn clients_wait_while_a_node_with_inherited_sockets_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let cache = dir.path().join("cache");
    let open = || TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let data = open();
    let admin = open();
    let mut first = start_with(&data, &admin, &cache);
    assert_eq!(
        (first.data, first.admin),
        (data.local_addr().unwrap(), admin.local_addr().unwrap())
    );
    assert_eq!(first.client().put("/k", b"body").unwrap(), 201);
    first.child.terminate();

    let mut waiting = Client::connect(data.local_addr().unwrap()).expect("nothing is refused");
    let waiter = std::thread::spawn(move || waiting.get("/k").unwrap().body);
    let mut second = start_with(&data, &admin, &cache);
    assert_eq!(waiter.join().unwrap(), b"body");
    second.child.terminate();
}

#[test]
fn the_service_manager_is_notified_of_the_node_state() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    manager.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    // The next message with this text. Others say that a step goes on.
    let hear = |wanted: &str| {
        let mut buffer = [0; 1024];
        loop {
            let len = manager.recv(&mut buffer).expect(wanted);
            let message = String::from_utf8_lossy(&buffer[..len]).into_owned();
            if message.contains(wanted) {
                return message;
            }
        }
    };
    let mut command = Node::command(&dir.path().join("cache"), &["--size", "64MiB"]);
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "3000000");
    let mut node = Node::spawn(command).unwrap();
    hear("READY=1");
    hear("WATCHDOG=1");
    node.child.signal("HUP").unwrap();
    let reloading = hear("RELOADING=1");
    assert!(reloading.contains("\nMONOTONIC_USEC="), "{reloading}");
    hear("READY=1");
    node.child.terminate();
    hear("STOPPING=1");
}
