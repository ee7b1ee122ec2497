//! A reader of one page, who types its commands in their order: a folder, a shell with few programs, and the nodes that are running.
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process_group};
use straightway_testing::{quiet_port, wait_until};
use tempfile::TempDir;

use super::page::{self, Kind, Step};
use super::rewrite::{Addresses, CACHE_SIZE};
use super::stand_in;
use crate::origins::Origin;
use crate::process::Node;

/// All that an example can run besides `straightway` and `python3`. So no package manager or service manager runs by mistake.
const PROGRAMS: &[&str] =
    &["bash", "cat", "cp", "curl", "git", "grep", "mkdir", "mv", "openssl", "sed", "sort", "tail"];
/// The files that examples take for granted.
const FILES: &[(&str, &str)] = &[
    ("big.tar", "an archive"),
    ("notes.txt", "notes"),
    ("dist/index.html", "a page"),
    ("token", "s3cret"),
    ("list.txt", "/github/a/b/releases/download/c/d\n"),
    ("fullchain.pem", include_str!("../../fixtures/tls-cert.pem")),
    ("privkey.pem", include_str!("../../fixtures/tls-key.pem")),
    ("osv-to-deny.py", include_str!("../../../../../docs/osv-to-deny.py")),
    (".exports", ""),
    (".cargo/config.toml", ""),
    ("etc/apt/sources.list.d/debian.sources", ""),
    ("etc/apt/apt.conf.d/80proxy", ""),
    ("etc/davfs2/davfs2.conf", ""),
    // curl then exits with an error if the status is one.
    (".curlrc", "fail\n"),
];
/// A response is stored a moment after its client has it, so the command that shows the hit may be repeated this often.
const ATTEMPTS: usize = 20;
/// Stands in for `hf download MODEL`, with the same variables for the address, the token and the certificate authority.
const HF: &str = r#"hf() {
    curl -sS ${HF_TOKEN:+--oauth2-bearer $HF_TOKEN} ${SSL_CERT_FILE:+--cacert $SSL_CERT_FILE} \
        "$HF_ENDPOINT/api/models/$2/revision/main" "$HF_ENDPOINT/$2/resolve/main/config.json"
}"#;

pub(super) struct Reader {
    page: String,
    /// The first one is that of the last `serve`, and the others have joined it.
    nodes: Vec<Node>,
    addresses: Addresses,
    /// The page's `straightway.toml`, or nothing.
    settings: String,
    _stand_in: Origin,
    /// The proxy for all hosts but loopback, so that a request that the rewriting has missed ends here.
    outside: Origin,
    dir: TempDir,
}

impl Reader {
    pub(super) fn new(page: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        for (path, content) in FILES {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        let bin = dir.path().join("bin");
        fs::create_dir(&bin).unwrap();
        symlink(env!("CARGO_BIN_EXE_straightway"), bin.join("straightway")).unwrap();
        for (name, path) in PROGRAMS.iter().filter_map(|name| Some((name, installed(name)?))) {
            symlink(path, bin.join(name)).unwrap();
        }
        if let Some(path) = python() {
            symlink(path, bin.join("python3")).unwrap();
        }
        let stand_in = stand_in::start();
        let addresses = Addresses {
            port: quiet_port(),
            tls_port: quiet_port(),
            stand_in: stand_in.address.to_string(),
        };
        let page = page.to_owned();
        Self {
            page,
            nodes: Vec::new(),
            addresses,
            settings: String::new(),
            _stand_in: stand_in,
            outside: Origin::start(),
            dir,
        }
    }

    pub(super) fn run(&mut self, step: &Step) {
        let place = format!("{}:{}", self.page, step.line);
        println!("{place}: {}", step.script);
        let kind = page::kind(&step.script);
        let script = self.addresses.script(&step.script);
        if kind != Kind::Serve && self.nodes.is_empty() {
            self.serve("straightway serve", &place);
        }
        let shown: Vec<_> = step.shown.iter().map(|line| self.addresses.text(line)).collect();
        for attempt in 1..=ATTEMPTS {
            let output = match kind {
                Kind::Serve => self.serve(&script, &place),
                Kind::Settings => {
                    fs::write(self.dir.path().join("straightway.toml"), &script).unwrap();
                    self.settings.clone_from(&script);
                    String::new()
                }
                Kind::Endless | Kind::Script => self.execute(kind, &script, &place),
            };
            let Some(missing) = page::first_missing(&shown, &output) else { break };
            let may_repeat = kind == Kind::Script && attempt < ATTEMPTS;
            assert!(may_repeat, "{place} does not print\n{missing}\nbut\n{output}");
        }
        assert_eq!(self.outside.lines(), [""; 0], "{place} tried to leave this machine");
    }

    /// Starts a node, and returns its start lines. It replaces the running ones unless it joins them.
    fn serve(&mut self, script: &str, place: &str) -> String {
        let mut script = script.to_owned();
        let joins = script.contains("--join TICKET");
        let ports = if joins {
            let mut words = self.nodes[0].lines.iter().flat_map(|line| line.split(' '));
            script =
                script.replace("TICKET", words.find(|word| word.starts_with("swjoin")).unwrap());
            [0, 0]
        } else {
            self.nodes.clear();
            [self.addresses.port, self.addresses.port + 1]
        };
        let mut shell = self.shell(&format!("exec {script}"));
        for (name, port) in ["STRAIGHTWAY_LISTEN", "STRAIGHTWAY_ADMIN"].into_iter().zip(ports) {
            shell.env(name, format!("127.0.0.1:{port}"));
        }
        let is_member = joins || script.contains("--cluster");
        if is_member {
            shell.env("STRAIGHTWAY_CLUSTER_LISTEN", "127.0.0.1:0");
        }
        let folder = tempfile::tempdir_in(&self.dir).unwrap().keep();
        // Single nodes keep the objects of the last one, as they do for a user.
        let cache = if is_member { &folder } else { self.dir.path() }.join("cache");
        shell.env("STRAIGHTWAY_CACHE", cache).env("STRAIGHTWAY_SIZE", CACHE_SIZE);
        // Variables would override the file. A node that joins shares the file, but needs ports of its own.
        for key in ["listen", "admin", "cache"] {
            if !joins && self.settings.contains(&format!("\n{key} = ")) {
                shell.env_remove(format!("STRAIGHTWAY_{}", key.to_uppercase()));
            }
        }
        let log = folder.join("log");
        shell.stderr(File::create(&log).unwrap());
        let node = Node::spawn(shell).unwrap_or_else(|error| {
            panic!("{place} failed: {error}\n{}", fs::read_to_string(&log).unwrap())
        });
        let output = node.lines.join("\n") + "\nREADY";
        self.nodes.push(node);
        output
    }

    /// Returns what the script prints. An endless one is stopped once it has printed something or has subscribed to the feed.
    fn execute(&self, kind: Kind, script: &str, place: &str) -> String {
        let path = self.dir.path().join("output");
        let file = File::create(&path).unwrap();
        let output = || String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
        let subscribers = || -> u64 {
            let feed = self.nodes[0].stats()["feed"].take();
            ["subscribers", "request_watchers"].iter().map(|of| feed[of].as_u64().unwrap()).sum()
        };
        if kind == Kind::Endless {
            wait_until("earlier subscribers to be gone", || subscribers() == 0);
        }
        let errors = self.dir.path().join("errors");
        // Each step has a shell of its own, which takes over the variables of the last one. An endless
        // step could be killed while it writes them.
        let save = if kind == Kind::Endless { "" } else { "export -p > ~/.exports" };
        let mut shell = self.shell(&format!(". ~/.exports\n{HF}\n{script}\n{save}"));
        shell.stdin(Stdio::null()).stdout(file).stderr(File::create(&errors).unwrap());
        let mut job = Job { shell: shell.process_group(0).spawn().unwrap(), status: None };
        wait_until(&format!("{place} to end"), || {
            job.status = job.shell.try_wait().unwrap();
            job.status.is_some()
                || (kind == Kind::Endless && (!output().is_empty() || subscribers() > 0))
        });
        let printed = output() + &fs::read_to_string(errors).unwrap();
        assert!(
            job.status.is_none_or(|status| status.success()),
            "{place} failed:\n{script}\n{printed}"
        );
        printed
    }

    fn shell(&self, script: &str) -> Command {
        let home = self.dir.path();
        let mut shell = Command::new(home.join("bin/bash"));
        shell.args(["-euo", "pipefail", "-c", script]).current_dir(home).env_clear();
        shell.env("HOME", home).env("PATH", home.join("bin"));
        for name in ["STRAIGHTWAY_PROXY", "http_proxy", "https_proxy"] {
            shell.env(name, self.outside.url());
        }
        shell.env("STRAIGHTWAY_NO_PROXY", "127.0.0.1").env("no_proxy", "127.0.0.1");
        shell.env("STRAIGHTWAY_URL", format!("http://127.0.0.1:{}", self.addresses.port));
        shell.env("STRAIGHTWAY_ADMIN_URL", format!("http://127.0.0.1:{}", self.addresses.port + 1));
        // Commands send the token of a page's settings only to the addresses of that node.
        shell.env("STRAIGHTWAY_ADMIN", format!("127.0.0.1:{}", self.addresses.port + 1));
        shell.env("STRAIGHTWAY_CA_FILE", "fullchain.pem");
        shell
    }
}

/// A shell in a process group of its own, which is killed if the shell has not ended.
struct Job {
    shell: Child,
    status: Option<ExitStatus>,
}

impl Drop for Job {
    fn drop(&mut self) {
        if self.status.is_none() {
            kill_process_group(Pid::from_child(&self.shell), Signal::KILL).ok();
            drop(self.shell.wait());
        }
    }
}

/// The interpreter itself, because the `python3` on the `PATH` may be a script that needs other programs.
fn python() -> Option<PathBuf> {
    let asked = Command::new("python3").args(["-c", "import sys; print(sys.executable)"]).output();
    Some(String::from_utf8(asked.ok()?.stdout).ok()?.lines().next()?.into())
}

fn installed(program: &str) -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    let mut paths = std::env::split_paths(&folders).map(|folder| folder.join(program));
    paths.find(|path| Path::is_file(path))
}
