//! [`Site`]: a node with mirrors, and the commands that carry its artifacts to another one.
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use straightway_testing::http::{Answer, Client};
use straightway_testing::{Node, wait_until};
use tempfile::TempDir;

use super::pulls::{Pulled, Puller};
use super::releases::Release;

pub struct Site {
    pub node: Node,
    host: &'static str,
    /// Removed after the node.
    dir: TempDir,
}

impl Site {
    pub fn connected(settings: &str) -> Self {
        Self::start("first.example", settings)
    }

    /// Its clients know it by another name than a connected one.
    pub fn offline(settings: &str) -> Self {
        Self::start("second.example:8000", &format!("offline = true\n{settings}"))
    }

    pub fn restart(&mut self) {
        self.node.child.terminate();
        self.node = spawn(self.dir.path());
    }

    pub fn kill_and_start(&mut self) {
        self.node.child.signal("KILL").unwrap();
        wait_until("the process has ended", || self.node.child.exit().is_some());
        self.node = spawn(self.dir.path());
    }

    /// Stops the node, changes the bytes of its cache file, and starts it again.
    pub fn restart_with_cache(&mut self, change: impl FnOnce(&mut [u8])) {
        self.restart_with_cache_file(|file| {
            let mut bytes = fs::read(file).unwrap();
            change(&mut bytes);
            fs::write(file, bytes).unwrap();
        });
    }

    /// As [`Self::restart_with_cache`], with the path of the file.
    pub fn restart_with_cache_file(&mut self, change: impl FnOnce(&Path)) {
        self.node.child.terminate();
        change(&self.dir.path().join("cache"));
        self.node = spawn(self.dir.path());
    }

    pub fn go_offline(&mut self) {
        wait_until_idle(&self.node);
        self.edit_settings(|settings| format!("offline = true\n{settings}"));
        self.restart();
    }

    /// Takes effect at the next reload or start.
    pub fn edit_settings(&self, edit: impl FnOnce(&str) -> String) {
        let file = self.dir.path().join("node.toml");
        fs::write(&file, edit(&fs::read_to_string(&file).unwrap())).unwrap();
    }

    /// A client that begins after the node has finished its work for earlier ones.
    pub fn client(&self) -> Puller {
        wait_until_idle(&self.node);
        Puller { host: self.host, ..Puller::new(self.node.data) }
    }

    pub fn get(&self, path: &str) -> Answer {
        self.client().get(path).unwrap()
    }

    /// Checks that a client gets this release by its version.
    #[track_caller]
    pub fn serves(&self, release: &Release) -> Pulled {
        checked(self.client().pull(release), release)
    }

    /// Checks that a client gets this release if it names no version.
    #[track_caller]
    pub fn serves_as_newest(&self, release: &Release) -> Pulled {
        checked(self.client().pull_newest(release), release)
    }

    /// A command for this node, which runs in the site's folder.
    pub fn command(&self, words: &[&str]) -> Command {
        wait_until_idle(&self.node);
        let mut command = Command::new(Node::command(self.dir.path(), &[]).get_program());
        command.args(["--url", &format!("http://{}", self.node.data)]);
        command.args(["--admin-url", &format!("http://{}", self.node.admin)]);
        command.args(words).current_dir(&self.dir).env_remove("HF_TOKEN");
        command
    }

    pub fn try_run(&self, words: &[&str]) -> Output {
        self.command(words).output().unwrap()
    }

    /// The standard output of a command that must succeed.
    #[track_caller]
    pub fn run(&self, words: &[&str]) -> String {
        let output = self.try_run(words);
        let [out, error] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        assert!(output.status.success(), "{words:?}: {out}{error}");
        out
    }

    /// Warms a name for the platform that [`Puller`] asks for.
    #[track_caller]
    pub fn warm(&self, name: &str, flags: &[&str]) {
        self.run(&[&["warm", name, "--platform", "linux/amd64"], flags].concat());
    }

    /// Returns the path of the bundle, which replaces the last one.
    #[track_caller]
    pub fn export(&self, names: &[&str]) -> String {
        let bundle = self.dir.path().join("bundle.tar").display().to_string();
        self.run(&[&["export", "-o", &bundle], names].concat());
        bundle
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    fn start(host: &'static str, settings: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("node.toml"), settings).unwrap();
        Self { node: spawn(dir.path()), host, dir }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("--- the log of {}\n{}", self.host, self.log());
        }
    }
}

/// Waits for the node's own requests, and until it has stored the responses that clients have received.
pub fn wait_until_idle(node: &Node) {
    wait_until("the node is idle", || node.stats()["routes"]["background_tasks"] == 0);
    // A request for keeps waits for those stores, even if it has no keeps.
    let mut admin = Client::connect(node.admin).unwrap();
    let answer = admin.request("POST", "/api/keeps", &[], Some(br#"{"keeps": []}"#)).unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
}

fn spawn(dir: &Path) -> Node {
    let settings = dir.join("node.toml");
    let flags = ["--size", "64MiB", "--workers", "2", "--config", settings.to_str().unwrap()];
    Node::start_logged(&dir.join("cache"), &flags, &dir.join("log"))
}

#[track_caller]
fn checked(pulled: Result<Pulled, String>, release: &Release) -> Pulled {
    assert!(pulled.as_ref().is_ok_and(|pull| pull.is_of(release)), "{release:?}: {pulled:?}");
    pulled.unwrap()
}
