//! A node with one mirror, and machines that run shell scripts.
//!
//! | variable of a script | value |
//! |---|---|
//! | `PAYLOAD` | the file that the package must contain |
//! | `PORT` | where a server must listen |
//! | `SERVER`, `NODE` | host and port of the server for a script that fills it, and of the node for a client |
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use super::server::Server;
use crate::origins::Origin;
use crate::origins::site::wait_until_idle;
use crate::process::{Node, body_of};

/// Far more than all heads and indexes of a test, so that the bytes of a server count its downloads.
const PAYLOAD_BYTES: usize = 1 << 20;

/// The folders of a test.
pub(super) struct Site {
    pub(super) payload: Vec<u8>,
    /// Receives the programs' requests to all other hosts.
    outside: Origin,
    dir: TempDir,
}

/// A node in front of servers.
pub(super) struct Mirror<'a> {
    site: &'a Site,
    node: Node,
    servers: Vec<Server>,
    /// The name that selects all its artifacts, if a bundle can carry them.
    exported: Option<String>,
}

impl Site {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let payload = body_of("payload", 1, PAYLOAD_BYTES);
        fs::write(dir.path().join("payload.bin"), &payload).unwrap();
        let site = Self { payload, outside: Origin::start(), dir };
        fs::create_dir(site.server_home()).unwrap();
        site
    }

    /// Serves the files that scripts leave in the server's home.
    pub(super) fn static_server(&self) -> Server {
        Server::of_folder(self.server_home())
    }

    /// The files that scripts have left at the top of the server's home.
    pub(super) fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let entries = fs::read_dir(self.server_home()).unwrap().map(Result::unwrap);
        let read = |entry: fs::DirEntry| {
            Some((entry.file_name().into_string().ok()?, fs::read(entry.path()).ok()?))
        };
        entries.filter_map(read).collect()
    }

    /// Starts a server by a script that ends with `exec`.
    pub(super) fn real_server(&self, script: &str) -> Server {
        Server::spawn(self.shell(&self.server_home(), script), &self.dir.path().join("server.log"))
    }

    /// Runs the script that gives a server its package.
    pub(super) fn fill(&self, server: &Server, script: &str) {
        let mut shell = self.shell(&self.server_home(), script);
        let filled = self.run(shell.env("SERVER", server.address().to_string()));
        filled.unwrap_or_else(|message| panic!("the package was not made: {message}"));
        server.take_sent_bytes();
    }

    /// Starts a mirror whose origin is `path` on the first server. It may ask the others too.
    pub(super) fn mirror(&self, kind: &str, path: &str, servers: Vec<Server>) -> Mirror<'_> {
        let route = route_table(kind, path, &servers);
        let can_travel = matches!(kind, "docker" | "huggingface" | "npm" | "pypi" | "crates");
        Mirror { exported: can_travel.then(|| format!("{kind}:")), ..self.route(&route, servers) }
    }

    /// As [`Self::mirror`], with TLS and a token. Machines find `cert.pem` and `team.token` above their homes.
    pub(super) fn private_mirror(
        &self,
        kind: &str,
        path: &str,
        servers: Vec<Server>,
    ) -> Mirror<'_> {
        let mut settings = "private = '/'\n".to_owned();
        for (setting, name, content) in [
            ("tls_cert", "cert.pem", include_str!("../../fixtures/tls-cert.pem")),
            ("tls_key", "key.pem", include_str!("../../fixtures/tls-key.pem")),
            ("token_file", "admin.token", "adm1n"),
            ("read_token_file", "team.token", "s3cret+/="),
        ] {
            let file = self.dir.path().join(name);
            fs::write(&file, content).unwrap();
            settings.extend([setting, " = '", file.to_str().unwrap(), "'\n"]);
        }
        self.route(&(settings + &route_table(kind, path, &servers)), servers)
    }

    /// Starts a node with one `[[route]]` table.
    pub(super) fn route(&self, table: &str, servers: Vec<Server>) -> Mirror<'_> {
        fs::write(self.dir.path().join("straightway.toml"), table).unwrap();
        Mirror { site: self, node: self.start_node("node", &[]), servers, exported: None }
    }

    fn start_node(&self, name: &str, flags: &[&str]) -> Node {
        let config = self.dir.path().join("straightway.toml");
        let [cache, log] =
            ["cache", "log"].map(|end| self.dir.path().join(name).with_extension(end));
        let arguments = ["--size", "64MiB", "--config", config.to_str().unwrap()];
        Node::start_logged(&cache, &[&arguments[..], flags].concat(), &log)
    }

    fn server_home(&self) -> PathBuf {
        self.dir.path().join("server")
    }

    /// A shell that sees nothing of this machine's settings.
    fn shell(&self, home: &Path, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-euc", script]).current_dir(home).stdin(Stdio::null()).env_clear();
        shell.env("HOME", home).env("XDG_RUNTIME_DIR", home).env("LC_ALL", "C.UTF-8");
        // The programs of the toolchain itself come first, because they need no settings of rustup.
        let toolchain = Path::new(env!("CARGO")).parent().unwrap();
        shell.env("PATH", format!("{}:{}", toolchain.display(), std::env::var("PATH").unwrap()));
        for name in ["http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"] {
            shell.env(name, self.outside.url());
        }
        shell.env("no_proxy", "127.0.0.1").env("NO_PROXY", "127.0.0.1");
        shell.env("PAYLOAD", self.dir.path().join("payload.bin"));
        shell
    }

    /// The error has what the script, the server and the node have said.
    fn run(&self, shell: &mut Command) -> Result<(), String> {
        let output = shell.output().unwrap();
        if output.status.success() {
            return Ok(());
        }
        let [server, node, offline] = ["server.log", "node.log", "offline.log"]
            .map(|name| fs::read_to_string(self.dir.path().join(name)).unwrap_or_default());
        let printed = [output.stdout, output.stderr].concat();
        Err(format!(
            "{}\n--- server\n{server}\n--- node\n{node}\n--- offline node\n{offline}\n--- other hosts\n{:?}",
            String::from_utf8_lossy(&printed),
            self.outside.lines()
        ))
    }
}

impl Mirror<'_> {
    /// Has each machine run a script that leaves the payload in the file `got`. Only the first may cause a download.
    pub(super) fn serves(&mut self, client: &str) {
        self.downloads_once(client);
        self.serves_without_servers(client);
    }

    /// Has a client fetch the payload without the servers, after another one has fetched it with them.
    pub(super) fn serves_after(&mut self, other: &str, client: &str) {
        assert_eq!(self.downloads("other", other), 1, "downloads for the other client");
        self.serves_without_servers(client);
    }

    /// Likewise after `warm` of this name.
    pub(super) fn serves_after_warm(&mut self, name: &str, client: &str) {
        let program = env!("CARGO_BIN_EXE_straightway");
        let warm = format!("'{program}' warm --url http://$NODE {name}; cp \"$PAYLOAD\" got");
        self.serves_after(&warm, client);
    }

    /// Has a client fetch the payload through this node, and then at a second site.
    pub(super) fn serves_at_both_sites(&mut self, client: &str) {
        self.check("first", client);
        self.serves_at_second_site(client);
    }

    /// The first two machines of [`Self::serves`].
    pub(super) fn downloads_once(&self, client: &str) {
        assert_eq!(self.downloads("first", client), 1, "downloads for the first machine");
        assert_eq!(self.downloads("second", client), 0, "downloads for the second machine");
    }

    /// Adds a line to the route's table, and has the node read it.
    pub(super) fn add_to_route(&self, line: &str) {
        let config = self.site.dir.path().join("straightway.toml");
        fs::write(&config, fs::read_to_string(&config).unwrap() + "\n" + line).unwrap();
        self.command(&["reload"]);
    }

    pub(super) fn stop_servers(&mut self) {
        self.servers.iter_mut().for_each(Server::stop);
    }

    /// Runs a client on a new machine, checks its bytes, and returns how often the servers have sent them.
    pub(super) fn downloads(&self, machine: &str, client: &str) -> usize {
        self.check(machine, client);
        let sent_bytes: usize = self.servers.iter().map(Server::take_sent_bytes).sum();
        let rest = sent_bytes % PAYLOAD_BYTES;
        assert!(rest < PAYLOAD_BYTES / 8, "{machine} caused a part of a download: {rest} bytes");
        sent_bytes / PAYLOAD_BYTES
    }

    /// Runs a client on a new machine. Returns the file `got`, or what was said about the failure.
    pub(super) fn fetch(&self, machine: &str, client: &str) -> Result<Vec<u8>, String> {
        let home = self.site.dir.path().join(machine);
        fs::create_dir(&home).unwrap();
        self.site.run(self.site.shell(&home, client).env("NODE", self.node.data.to_string()))?;
        Ok(fs::read(home.join("got")).unwrap())
    }

    /// Runs a client on a new machine, and checks its bytes.
    pub(super) fn check(&self, machine: &str, client: &str) {
        let got =
            self.fetch(machine, client).unwrap_or_else(|message| panic!("{machine}: {message}"));
        assert!(got == self.site.payload, "{machine} got other bytes");
    }

    fn serves_without_servers(&mut self, client: &str) {
        self.stop_servers();
        assert_eq!(self.downloads("without-server", client), 0);
        if self.exported.is_some() {
            self.serves_at_second_site(client);
        }
    }

    /// Replaces the node by an offline one at another address, which imports all its artifacts.
    fn serves_at_second_site(&mut self, client: &str) {
        wait_until_idle(&self.node);
        self.stop_servers();
        self.command(&["export", self.exported.as_deref().unwrap(), "-o", "bundle.tar"]);
        self.node = self.site.start_node("offline", &["--offline"]);
        self.command(&["import", "bundle.tar", "--keep", "forever"]);
        self.check("second-site", client);
    }

    fn command(&self, words: &[&str]) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        command.args(["--url", &format!("http://{}", self.node.data)]);
        command.args(["--admin-url", &format!("http://{}", self.node.admin)]);
        let done = self.site.run(command.args(words).current_dir(&self.site.dir));
        done.unwrap_or_else(|message| panic!("{words:?}: {message}"));
    }
}

fn route_table(kind: &str, path: &str, servers: &[Server]) -> String {
    let origin = servers[0].url() + path;
    let others: Vec<_> = servers[1..].iter().map(|server| server.address().to_string()).collect();
    // Without a lifetime, each later client makes the node ask the server, or fail to.
    format!(
        "[[route]]\nmirror = '{kind}'\norigin = '{origin}'\nallow_hosts = {others:?}\nttl = '0s'\nnot_found_ttl = '0s'"
    )
}
