//! How routes connect to origins and log in: credentials, TLS, tunnels, and who must not get them.
use std::io::{self, BufReader, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::{fs, thread};

use straightway_testing::http::read_head;

use crate::mirrors::Setup;
use crate::origins::{Origin, Reply};

/// For `localhost` and `127.0.0.1`.
const CERT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/tls-cert.pem");
const KEY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/tls-key.pem");

/// Answers with the `Authorization` of the request.
fn echo() -> Origin {
    let origin = Origin::start();
    origin.otherwise(|asked| {
        let credentials = asked.field("authorization").unwrap_or("none").to_owned();
        Reply::ok(credentials).with("cache-control: no-store")
    });
    origin
}

/// A node that adds TLS to an origin.
fn with_tls(origin: &Origin) -> Setup {
    Setup::start("", &["--origin", &origin.url(), "--tls-cert", CERT, "--tls-key", KEY])
}

#[test]
fn a_reload_reads_the_credentials_again() {
    let origin = echo();
    let file = tempfile::NamedTempFile::new().unwrap();
    let url = origin.url();
    let path = file.path().display();
    let route = format!("[[route]]\norigin = '{url}'\ncredentials_file = '{path}'");
    fs::write(&file, "old\n").unwrap();
    let setup = Setup::start(&route, &[]);
    assert_eq!(setup.get("/a").1, "Bearer old");
    fs::write(&file, "new\n").unwrap();
    setup.reload(&route);
    assert_eq!(setup.get("/a").1, "Bearer new");
}

#[test]
fn an_origin_is_trusted_by_the_authority_and_the_name_of_its_route() {
    let origin = echo();
    let server = with_tls(&origin);
    let route = format!("[[route]]\norigin = 'https://{}'", server.node.data);
    for (keys, status) in [
        (format!("ca_file = '{CERT}'\ntls_name = 'localhost'"), 200),
        (format!("ca_file = '{CERT}'\ntls_name = 'other.example'"), 502),
        ("tls_name = 'localhost'".to_owned(), 502),
    ] {
        let answer = Setup::start(&format!("{route}\n{keys}"), &[]).get("/a");
        assert_eq!(answer.0, status, "{keys}: {}", answer.1);
    }
    assert_eq!(origin.lines(), ["GET /a"]);
}

#[test]
fn the_authority_of_the_node_is_for_routes_that_name_none() {
    let origin = echo();
    let server = with_tls(&origin);
    let url = format!("https://{}", server.node.data);
    let route = format!("[[route]]\norigin = '{url}'");
    let other = CERT.replace("tls-cert.pem", "tls-self-signed.pem");
    for (file, flags, status) in [
        (String::new(), vec!["--origin", &url], 502),
        (String::new(), vec!["--origin", &url, "--ca-file", CERT], 200),
        (format!("origin_ca_file = '{CERT}'\n{route}"), vec![], 200),
        (format!("{route}\ntls_name = 'localhost'"), vec!["--origin-ca-file", CERT], 200),
        (format!("{route}\ntls_name = 'other.example'"), vec!["--origin-ca-file", CERT], 502),
        (format!("{route}\nca_file = '{other}'"), vec!["--origin-ca-file", CERT], 502),
    ] {
        let answer = Setup::start(&file, &flags).get("/a");
        assert_eq!(answer.0, status, "{file} {flags:?}: {}", answer.1);
    }
}

#[test]
fn a_node_ignores_the_authority_in_the_variable_of_client_commands() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["serve", "--print-config"]).env("STRAIGHTWAY_CA_FILE", CERT);
    let printed = String::from_utf8(command.output().unwrap().stdout).unwrap();
    assert!(printed.contains("\n# origin_ca_file = ") && !printed.contains(CERT), "{printed}");
}

#[test]
fn an_origin_with_tls_is_reached_through_a_tunnel_of_the_proxy() {
    let origin = echo();
    let server = with_tls(&origin);
    let address = server.node.data;
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let route = format!(
        "[[route]]\norigin = 'https://{address}'\nca_file = '{CERT}'\nproxy = 'http://me:pw@{}'\nno_proxy = ['other.example']",
        proxy.local_addr().unwrap()
    );
    let (sender, heads) = std::sync::mpsc::channel();
    thread::spawn(move || {
        let (mut to_node, _) = proxy.accept().unwrap();
        let mut from_node = BufReader::new(to_node.try_clone().unwrap());
        sender.send(read_head(&mut from_node).unwrap()).unwrap();
        let mut to_server = TcpStream::connect(address).unwrap();
        let mut from_server = to_server.try_clone().unwrap();
        to_node.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        thread::spawn(move || io::copy(&mut from_server, &mut to_node));
        drop(io::copy(&mut from_node, &mut to_server));
        drop(to_server.shutdown(Shutdown::Both));
    });
    assert_eq!(Setup::start(&route, &[]).get("/a"), (200, "none".to_owned()));
    let (line, fields) = heads.try_recv().unwrap();
    assert!(line.starts_with(&format!("CONNECT {address} ")), "{line}");
    assert!(fields.iter().any(|(_, value)| value == "Basic bWU6cHc="), "{fields:?}");
    assert_eq!(origin.asked("/a")[0].field("proxy-authorization"), None);
}

#[test]
fn another_server_cannot_have_the_client_certificate_shown() {
    let origin = echo();
    let other = Origin::start();
    let server = with_tls(&origin);
    let url = format!("https://{}", server.node.data);
    let host = other.address;
    origin.answers("/a", [Reply::status(302).with(format!("location: http://{host}/b"))]);
    other.answers("/b", [Reply::status(302).with(format!("location: {url}/secret"))]);
    let route = format!(
        "[[route]]\norigin = '{url}'\nfollow_redirects = true\nallow_hosts = ['http://{host}']\n\
         ca_file = '{CERT}'\nclient_cert = '{CERT}'\nclient_key = '{KEY}'"
    );
    let (status, body) = Setup::start(&route, &[]).get("/a");
    assert!(status == 502 && body.contains("client_cert"), "{status}: {body}");
    assert_eq!(origin.lines(), ["GET /a"]);
}

#[test]
fn keys_without_an_effect_are_warned_of() {
    let origin = Origin::start();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "t0ken").unwrap();
    let url = origin.url();
    let path = file.path().display();
    let route = format!(
        "[[route]]\norigin = '{url}'\nallow_hosts = ['{url}']\nnext_origin = ['5xx']\n\
         credentials_file = '{path}'\nrequest_headers = {{ authorization = 'Bearer other' }}"
    );
    let setup = Setup::start(&route, &[]);
    let log = fs::read_to_string(setup.dir.path().join("log")).unwrap();
    for key in ["allow_hosts", "next_origin", "credentials_file"] {
        assert!(log.contains(&format!("{key} has no effect")), "{key}: {log}");
    }
}

#[test]
fn warm_keeps_the_token_from_an_origin_that_asks_for_a_login() {
    let origin = Origin::start();
    origin.otherwise(|_| Reply::status(401).with("www-authenticate: Basic realm=\"origin\""));
    let setup = Setup::start("", &["--origin", &origin.url()]);
    let mut warm = Command::new(env!("CARGO_BIN_EXE_straightway"));
    warm.args(["warm", "/a", "--url", &setup.node.data.to_string()]);
    let token = setup.dir.path().join("token");
    fs::write(&token, "s3cret").unwrap();
    assert_eq!(warm.arg("--token-file").arg(&token).output().unwrap().status.code(), Some(1));
    let asked = origin.asked("/a");
    assert!(
        !asked.is_empty() && asked.iter().all(|request| request.field("authorization").is_none())
    );
}
