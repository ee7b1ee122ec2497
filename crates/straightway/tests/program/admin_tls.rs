//! The admin listener with TLS: what each token may do there, and the commands of a machine without the node's settings.
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use http::{HeaderMap, Method};
use straightway::client::{Client as TlsClient, Reply as TlsReply};
use straightway::config::settings::Secret;
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::{HeldPort, PATIENCE, Process, random_bytes, wait_until};
use tempfile::TempDir;

use crate::process::{Client, Node};

const TOKENS: &str = "
token_file = 'admin.token'
private = ['/private/']
[[token]]
file = 'reader.token'
access = 'read'
[[token]]
file = 'writer.token'
access = 'write'
[[token]]
file = 'ci.token'
access = 'write'
path = '/huggingface/acme/m/'
";
const CERTIFICATE: &str = "tls_cert = 'cert.pem'\ntls_key = 'key.pem'\n";
const LISTENER: &str = "admin_tls = '127.0.0.1:0'\n";

pub(crate) fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

/// A folder with the certificate, and with tokens whose text is the name of their file.
fn folder() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for name in ["admin", "reader", "writer", "ci"] {
        fs::write(dir.path().join(format!("{name}.token")), name).unwrap();
    }
    fs::copy(fixture("tls-cert.pem"), dir.path().join("cert.pem")).unwrap();
    fs::copy(fixture("tls-key.pem"), dir.path().join("key.pem")).unwrap();
    dir
}

fn serve_command(dir: &Path, settings: &str) -> Command {
    fs::write(dir.join("node.toml"), settings).unwrap();
    let mut command = Node::command(&dir.join("cache"), &["--size", "64MiB"]);
    command.args(["--config", "node.toml"]).current_dir(dir);
    command
}

/// Whether the command succeeds, and all that it prints.
fn outcome_of(command: &mut Command) -> (bool, String) {
    let output = command.stderr(Stdio::piped()).output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

struct Site {
    node: Node,
    address: SocketAddr,
    hub: Origin,
    dir: TempDir,
    /// The folder of another machine, with the model `m`.
    runner: TempDir,
    weights: Vec<u8>,
}

impl Site {
    fn start(more_settings: &str) -> Self {
        let hub = Origin::start();
        let route = format!(
            "[[route]]\nmirror = 'huggingface'\norigin = '{0}'\nown_names = ['acme/*']\n\
             [[route]]\npath = '/files/'\norigin = '{0}'\n",
            hub.url()
        );
        let settings = [LISTENER, CERTIFICATE, "listen_plain = '127.0.0.1:0'\n", more_settings];
        let dir = folder();
        let settings = settings.concat() + TOKENS + &route;
        let node = Node::spawn(serve_command(dir.path(), &settings)).unwrap();
        let address = listener(&node, "admin-tls https");
        let runner = folder();
        let weights = random_bytes(1, (3 << 20) + 5);
        fs::create_dir(runner.path().join("m")).unwrap();
        fs::write(runner.path().join("m/weights"), &weights).unwrap();
        Self { node, address, hub, dir, runner, weights }
    }

    fn bare_command(&self, token: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        command.current_dir(&self.runner).env("STRAIGHTWAY_CA_FILE", "cert.pem");
        command.env("STRAIGHTWAY_TOKEN_FILE", format!("{token}.token"));
        command
    }

    fn command(&self, token: &str, line: &str) -> Command {
        let mut command = self.bare_command(token);
        command.args(["--url", &format!("https://{}", self.node.data)]);
        command.args(["--admin-url", &format!("https://{}", self.address)]).args(line.split(' '));
        command
    }

    #[track_caller]
    fn run(&self, token: &str, line: &str) -> String {
        let (is_done, text) = outcome_of(&mut self.command(token, line));
        assert!(is_done, "{line}: {text}");
        text
    }

    #[track_caller]
    fn forbids(&self, token: &str, line: &str) {
        let (is_done, text) = outcome_of(&mut self.command(token, line));
        assert!(!is_done && text.contains("403"), "{token} {line}: {text}");
    }

    fn data(&self) -> Client {
        Client::connect(listener(&self.node, "data http")).unwrap()
    }

    fn serves(&self, model: &str) -> bool {
        let path = format!("/huggingface/{model}/resolve/main/weights");
        self.data().get(&path).unwrap().body == self.weights
    }

    async fn ask(&self, token: Option<&str>, method: &Method, path: &str) -> TlsReply {
        let url = format!("https://{}", self.address);
        let client = TlsClient::new(&url, token.map(Secret::new), Some(&fixture("tls-cert.pem")));
        client.unwrap().send(method.clone(), path, HeaderMap::new(), None).await.unwrap()
    }
}

pub(crate) fn listener(node: &Node, kind: &str) -> SocketAddr {
    let prefix = format!("listening {kind}://");
    node.lines.iter().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
}

#[tokio::test]
async fn each_endpoint_needs_an_admin_token_but_the_catalogue_and_the_import() {
    let site = Site::start("");
    let index = Client::connect(site.node.admin).unwrap().get("/api").unwrap();
    let listed = index.text().lines().filter(|line| line.starts_with('/'));
    let unlisted = "/api /api/catalogue/version /api/catalogue/versions /api/catalogue/description \
                    /api/catalogue/setup /api/cluster/ticket /api/cluster/add /api/cluster/remove \
                    /api/cluster/transfer /dashboard.js /nothing";
    let paths: Vec<_> =
        listed.filter_map(|line| line.split(' ').next()).chain(unlisted.split(' ')).collect();
    assert!(paths.len() > 35, "{paths:?}");
    for path in paths {
        for method in [Method::GET, Method::HEAD, Method::POST, Method::PATCH, Method::DELETE] {
            let is_import = path == "/api/import" && method == Method::POST;
            let is_catalogue = method.is_safe()
                && (["/", "/dashboard.js", "/api/artifacts"].contains(&path)
                    || path.starts_with("/api/catalogue"));
            let admin_status = site.ask(Some("admin"), &method, path).await.status.as_u16();
            let reader_status = if is_catalogue { admin_status } else { 403 };
            for (token, status) in [
                (None, 401),
                (Some("wrong"), 401),
                (Some("reader"), reader_status),
                (Some("writer"), if is_import { 400 } else { reader_status }),
            ] {
                let reply = site.ask(token, &method, path).await;
                assert_eq!(reply.status, status, "{token:?} {method} {path}");
            }
            let mut plain = Client::connect(site.node.admin).unwrap();
            let fields = [("authorization", "Bearer admin")];
            let expected = plain.request(method.as_str(), path, &fields, None).unwrap();
            let reply = site.ask(Some("admin"), &method, path).await;
            assert_eq!(reply.status, expected.status, "{method} {path}");
            assert_eq!(reply.header("allow"), expected.header("allow"), "{method} {path}");
        }
    }
    let refusal = site.ask(None, &Method::GET, "/").await;
    assert_eq!(refusal.header("connection"), Some("close"));
    let mut challenges = refusal.headers.get_all("www-authenticate").iter();
    assert!(challenges.any(|value| value.as_bytes().starts_with(b"Basic")), "for browsers");
}

#[test]
fn a_token_that_may_write_imports_only_reserved_names_below_its_paths() {
    let site = Site::start("");
    site.forbids("reader", "import m --as huggingface:acme/m");
    site.forbids("ci", "import m --as huggingface:acme/other");
    site.forbids("writer", "import m --as huggingface:public/m");
    site.run("ci", "import m --as huggingface:acme/m --dry-run");
    assert!(!site.run("admin", "ls huggingface:").contains("/m"));

    site.run("ci", "import m --as huggingface:acme/m --keep forever");
    assert!(site.serves("acme/m") && site.hub.lines().is_empty());
    let history = site.run("admin", "history --json");
    assert!(history.contains("\"ci\""), "{history}");
    for line in ["ls /files/", "rm huggingface:acme/m", "export huggingface:acme/m -o m.tar"] {
        site.forbids("writer", line);
    }
    site.forbids("ci", "import m --as huggingface:acme/m --repair");
    let fields = [("authorization", "Bearer writer")];
    let purge =
        site.data().request("PURGE", "/huggingface/acme/m/resolve/main/weights", &fields, None);
    assert_eq!(purge.unwrap().status, 403);
    site.run("ci", "import m --as huggingface:acme/m --keep 1h");
    assert!(site.run("admin", "ls huggingface:acme/m").contains("forever"));

    let mut plain = Client::connect(site.node.admin).unwrap();
    let answer = plain.request("POST", "/api/import", &[("authorization", "Bearer writer")], None);
    assert_eq!(answer.unwrap().status, 403, "without TLS, an import needs an admin");
}

#[test]
fn an_admin_runs_the_commands_from_another_machine() {
    let site = Site::start("");
    site.run("admin", "import m --as huggingface:acme/m --keep forever");
    assert!(site.run("admin", "ls huggingface:").contains("acme/m"));
    site.run("admin", "export huggingface:acme/m -o m.tar");
    site.run("admin", "rm huggingface:acme/m");
    assert!(!site.serves("acme/m"));

    let piped_import = |token| {
        let bundle = fs::File::open(site.runner.path().join("m.tar")).unwrap();
        outcome_of(site.command(token, "import - --keep 1h").stdin(bundle))
    };
    let (is_done, text) = piped_import("reader");
    assert!(!is_done && text.contains("403"), "{text}");
    let (is_done, text) = piped_import("ci");
    assert!(is_done && site.serves("acme/m"), "{text}");
    site.run("admin", "verify huggingface:acme/m");

    site.hub.otherwise(|_| Reply::ok("tool").with("cache-control: max-age=1000"));
    assert!(site.run("admin", "warm --keep forever /files/tool").contains("kept forever"));

    let mut watch = site.command("admin", "watch --kind stored --count 1");
    let mut watch = Process::spawn(watch.stdout(Stdio::null())).unwrap();
    wait_until("watch has shown an event", || {
        let fields = [("authorization", "Bearer admin")];
        site.data().request("PUT", "/key", &fields, Some(b"body")).unwrap();
        watch.exit().is_some()
    });
    assert!(watch.wait().unwrap().success());
}

#[test]
fn a_command_finds_the_listener_or_says_what_to_set() {
    let site = Site::start("");
    let beside = format!("https://127.0.0.1:{}", site.address.port() - 1);
    let (is_done, text) = outcome_of(site.bare_command("admin").args(["--url", &beside, "du"]));
    assert!(is_done, "{text}");

    let closed = HeldPort::any();
    let url = format!("https://{}", closed.address);
    let (is_done, text) = outcome_of(site.bare_command("admin").args(["--admin-url", &url, "du"]));
    assert!(!is_done && text.contains("admin_tls = "), "{text}");
}

#[test]
fn a_reload_renews_the_certificate_and_cannot_remove_the_tokens() {
    let site = Site::start("");
    for name in ["cert.pem", "key.pem"] {
        fs::copy(fixture(&format!("tls-renewed-{name}")), site.dir.path().join(name)).unwrap();
    }
    let reload = || {
        let mut plain = Client::connect(site.node.admin).unwrap();
        plain.request("POST", "/api/config", &[("authorization", "Bearer admin")], None).unwrap()
    };
    assert_eq!(reload().status, 200);
    assert!(!outcome_of(&mut site.command("admin", "du")).0);
    fs::copy(fixture("tls-renewed-cert.pem"), site.runner.path().join("cert.pem")).unwrap();
    site.run("admin", "du");

    fs::write(site.dir.path().join("node.toml"), CERTIFICATE).unwrap();
    let refusal = reload();
    assert!(refusal.status == 409 && refusal.text().contains("--admin-tls"), "{}", refusal.text());
}

#[test]
fn a_handshake_that_stalls_is_ended() {
    let site = Site::start("header_timeout = '200ms'\n");
    let mut stalled = TcpStream::connect(site.address).unwrap();
    stalled.set_read_timeout(Some(PATIENCE)).unwrap();
    stalled.write_all(&[0x16, 3, 1]).unwrap();
    assert_eq!(stalled.read(&mut [0; 64]).unwrap(), 0);
}

#[test]
fn the_listener_needs_a_certificate_and_a_token() {
    let dir = folder();
    for (settings, advice) in [
        ([LISTENER, TOKENS].concat(), "--admin-tls needs a certificate"),
        ([LISTENER, CERTIFICATE, "insecure = true"].concat(), "--admin-tls needs a token"),
    ] {
        let (has_run, text) = outcome_of(&mut serve_command(dir.path(), &settings));
        assert!(!has_run && text.contains(advice), "{text}");
        let mut check = Command::new(env!("CARGO_BIN_EXE_straightway"));
        let (_, text) = outcome_of(check.args(["check", "node.toml"]).current_dir(&dir));
        assert!(text.contains(advice), "{text}");
    }
}
