//! [`TeamSite`]: a node with the admin listener with TLS, and tokens whose text is the name of their file.
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use http::{HeaderMap, Method};
use serde_json::Value;
use straightway::client::Client as TlsClient;
use straightway::config::settings::Secret;
use tempfile::TempDir;

use crate::origins::pulls::Puller;
use crate::process::{Client, Node};

const SETTINGS: &str = "
admin_tls = '127.0.0.1:0'
listen_plain = '127.0.0.1:0'
tls_cert = 'cert.pem'
tls_key = 'key.pem'
token_file = 'admin.token'
read_token_file = 'team.token'
";

pub(super) struct TeamSite {
    pub(super) node: Node,
    pub(super) dir: TempDir,
}

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

fn write_settings(dir: &Path, settings: &str) {
    // A token that only reads needs a private path.
    let private = if settings.contains("private =") { "" } else { "private = ['/other/']\n" };
    fs::write(dir.join("node.toml"), [SETTINGS, private, settings].concat()).unwrap();
}

impl TeamSite {
    /// The settings may name `guest.token`.
    pub(super) fn start(settings: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        for name in ["admin", "team", "guest"] {
            fs::write(dir.path().join(format!("{name}.token")), name).unwrap();
        }
        fs::write(dir.path().join("ann.login"), "ann:a").unwrap();
        fs::copy(fixture("tls-cert.pem"), dir.path().join("cert.pem")).unwrap();
        fs::copy(fixture("tls-key.pem"), dir.path().join("key.pem")).unwrap();
        write_settings(dir.path(), settings);
        let mut serve = Node::command(&dir.path().join("cache"), &["--size", "64MiB"]);
        serve.args(["--config", "node.toml"]).current_dir(&dir);
        Self { node: Node::spawn(serve).unwrap(), dir }
    }

    pub(super) fn reload(&self, settings: &str) {
        write_settings(self.dir.path(), settings);
        self.run("admin", "reload");
    }

    pub(super) fn listener(&self, kind: &str) -> SocketAddr {
        let prefix = format!("listening {kind}://");
        self.node.lines.iter().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
    }

    pub(super) fn client(&self, login: Option<&'static str>) -> Puller {
        Puller { login, ..Puller::new(self.listener("data http")) }
    }

    /// Waits until the node has stored the responses that clients have received, as a request for keeps does.
    pub(super) fn settle(&self) {
        let mut admin = Client::connect(self.node.admin).unwrap();
        let token = [("authorization", "Bearer admin")];
        let answer = admin.request("POST", "/api/keeps", &token, Some(br#"{"keeps": []}"#));
        assert_eq!(answer.unwrap().status, 200);
    }

    /// The output of a command that must succeed.
    #[track_caller]
    pub(super) fn run(&self, token: &str, line: &str) -> String {
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        command
            .current_dir(&self.dir)
            .env_remove("HF_TOKEN")
            .env("XDG_CACHE_HOME", self.dir.path());
        command.args(["--ca-file", "cert.pem", "--url", &format!("https://{}", self.node.data)]);
        command.args(["--admin-url", &format!("https://{}", self.listener("admin-tls https"))]);
        command.args(line.split(' ')).args(["--token-file", &format!("{token}.token")]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    pub(super) fn import(&self, (name, bytes): (String, Vec<u8>), flags: &str) {
        fs::write(self.dir.path().join(&name), bytes).unwrap();
        self.run("admin", format!("import {name} {flags}").trim_end());
    }

    pub(super) fn import_model(&self, name: &str, card: &str) {
        fs::create_dir_all(self.dir.path().join("model")).unwrap();
        fs::write(self.dir.path().join("model/README.md"), card).unwrap();
        self.run("admin", &format!("import model --as huggingface:{name} --keep forever"));
    }

    /// The status and the body of the answer.
    pub(super) async fn ask(&self, token: &str, path: &str) -> (u16, String) {
        let url = format!("https://{}", self.listener("admin-tls https"));
        let client = TlsClient::new(&url, Some(Secret::new(token)), Some(&fixture("tls-cert.pem")));
        let reply = client.unwrap().send(Method::GET, path, HeaderMap::new(), None).await.unwrap();
        (reply.status.as_u16(), reply.text(4 << 20).await)
    }

    pub(super) async fn json(&self, token: &str, path: &str) -> Value {
        let (status, text) = self.ask(token, path).await;
        assert_eq!(status, 200, "{path}: {text}");
        serde_json::from_str(&text).unwrap()
    }

    /// The names in the catalogue, with a space between them.
    pub(super) async fn names(&self, token: &str, query: &str) -> String {
        let page = self.json(token, &format!("/api/catalogue?{query}")).await;
        let rows = page["names"].as_array().unwrap();
        assert_eq!(page["total"], rows.len());
        rows.iter().map(|row| row["name"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
    }
}
