//! A process that mirrors services, and its clients.
use std::io;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;
use straightway_testing::origin::Hold;
use straightway_testing::wait_until;
use tempfile::TempDir;

use crate::origins::Incoming;
use crate::origins::service::Service;
use crate::process::{Answer, Client, Node};

/// The length of most files: several buffers of a transfer.
pub(super) const LEN: usize = 900 * 1024;
/// The key of a route that makes all stale at once that may change.
pub(super) const ALWAYS_ASKS: &str = "ttl = \"0s\"\n";

pub(super) struct Mirror {
    pub(super) node: Node,
    flags: Vec<String>,
    /// Removed after the node.
    dir: TempDir,
}

impl Mirror {
    pub(super) fn of(service: &Service) -> Self {
        Self::with(service, "")
    }

    /// With further keys of the route.
    pub(super) fn with(service: &Service, keys: &str) -> Self {
        Self::start(&(service.route() + keys), &["--size", "64MiB"])
    }

    pub(super) fn start(routes: &str, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("mirror.toml");
        std::fs::write(&file, routes).unwrap();
        let base_flags = ["--config", file.to_str().unwrap(), "--io", "standard", "--workers", "2"];
        let flags: Vec<_> = base_flags.iter().chain(flags).map(ToString::to_string).collect();
        Self { node: spawn(&dir, &flags), flags, dir }
    }

    pub(super) fn restart(&mut self) {
        self.restart_after(|_| ());
    }

    /// `change` gets the cache file while the node is stopped.
    pub(super) fn restart_after(&mut self, change: impl FnOnce(&std::path::Path)) {
        self.node.child.terminate();
        change(&self.dir.path().join("mirror.cache"));
        self.node = spawn(&self.dir, &self.flags);
    }

    pub(super) fn reload(&self, routes: &str) {
        std::fs::write(self.dir.path().join("mirror.toml"), routes).unwrap();
        let mut admin = Client::connect(self.node.admin).unwrap();
        assert_eq!(admin.request("POST", "/api/config", &[], None).unwrap().status, 200);
    }

    /// Makes the responses under a prefix of keys stale, and ends what the node has learned about branches and rights.
    pub(super) fn expire(&self, prefix: &str) {
        let purge = if prefix.is_empty() {
            json!({ "all": true, "soft": true })
        } else {
            json!({ "prefix": prefix, "soft": true })
        };
        let mut admin = Client::connect(self.node.admin).unwrap();
        let answer =
            admin.request("POST", "/api/purge", &[], Some(purge.to_string().as_bytes())).unwrap();
        assert!(answer.status < 300, "{}", String::from_utf8_lossy(&answer.body));
    }

    pub(super) fn kill_and_start(&mut self) {
        self.node.child.signal("KILL").unwrap();
        wait_until("the process has ended", || self.node.child.exit().is_some());
        self.node = spawn(&self.dir, &self.flags);
    }

    /// Returns when the head of the response is here.
    pub(super) fn open(&self, target: &str, fields: &[&str]) -> Incoming {
        Incoming::open(self.node.data, "GET", target, fields).unwrap()
    }

    /// An error if the response breaks off.
    pub(super) fn try_get(&self, target: &str, fields: &[&str]) -> io::Result<Answer> {
        Incoming::open(self.node.data, "GET", target, fields)?.whole()
    }

    pub(super) fn get(&self, target: &str, fields: &[&str]) -> Answer {
        self.request("GET", target, fields)
    }

    /// Returns once the node is idle too, or waits for a reply that the test holds.
    pub(super) fn request(&self, method: &str, target: &str, fields: &[&str]) -> Answer {
        let answer =
            Incoming::open(self.node.data, method, target, fields).and_then(Incoming::whole);
        let answer = answer.unwrap_or_else(|error| panic!("{method} {target} {fields:?}: {error}"));
        wait_until("the node is idle", || Hold::is_any_reached() || self.is_idle());
        answer
    }

    /// The body of a response with 200.
    #[track_caller]
    pub(super) fn text(&self, target: &str, fields: &[&str]) -> String {
        let answer = self.get(target, fields);
        let text = String::from_utf8(answer.body).unwrap();
        assert_eq!(answer.status, 200, "{target}: {text}");
        text
    }

    /// Checks that a client gets exactly this file.
    #[track_caller]
    pub(super) fn check(&self, target: &str, fields: &[&str], body: &[u8]) -> Answer {
        let answer = self.get(target, fields);
        let status = answer.status;
        let len = answer.body.len();
        let headers = &answer.headers;
        let is_right = status == 200 && answer.body == body;
        assert!(is_right, "{target} {fields:?}: {status} with {len} bytes, {headers:?}");
        answer
    }

    /// Checks that a download does not come to its end.
    #[track_caller]
    pub(super) fn check_cut(&self, target: &str) {
        let answer = self.try_get(target, &[]).map(|answer| (answer.status, answer.headers));
        assert!(answer.is_err(), "{target} ends well: {answer:?}");
    }

    /// Waits for what the node does behind its answers. A later request could join that, and get an answer from before a change.
    pub(super) fn wait_until_idle(&self) {
        wait_until("the node is idle", || self.is_idle());
    }

    fn is_idle(&self) -> bool {
        self.node.stats()["routes"]["background_tasks"] == 0
    }

    /// The descriptions of all stored objects.
    fn objects(&self) -> Vec<serde_json::Value> {
        let page = Client::connect(self.node.admin).unwrap().get("/api/objects").unwrap();
        let page: serde_json::Value = serde_json::from_slice(&page.body).unwrap();
        page["objects"].as_array().unwrap().clone()
    }

    pub(super) fn keys(&self) -> Vec<String> {
        self.objects().iter().map(|object| object["key"].as_str().unwrap().to_owned()).collect()
    }

    /// What `explain` foresees for a `GET`.
    pub(super) fn foreseen(&self, target: &str) -> serde_json::Value {
        let url = utf8_percent_encode(target, NON_ALPHANUMERIC);
        let explanation =
            Client::connect(self.node.admin).unwrap().get(&format!("/api/explain?url={url}"));
        serde_json::from_slice::<serde_json::Value>(&explanation.unwrap().body).unwrap()["result"]
            .take()
    }

    /// Waits until this many stored keys have this part.
    pub(super) fn wait_for_keys(&self, part: &str, count: usize) {
        wait_until(&format!("{count} keys with {part:?}"), || {
            self.keys().iter().filter(|key| key.contains(part)).count() >= count
        });
    }

    /// Waits until the only version of a name is listed with a counted download.
    pub(super) fn wait_for_pull(&self, name: &str) {
        let target = format!("/api/artifacts?name={name}");
        wait_until("a pull", || {
            let listed = Client::connect(self.node.admin).unwrap().get(&target).unwrap().json();
            listed["artifacts"][0]["pulls"].as_u64() > Some(0)
        });
    }

    pub(super) fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap()
    }
}

/// The field with these credentials.
pub(super) fn login(user: &str) -> String {
    format!("authorization: {user}")
}

fn spawn(dir: &TempDir, flags: &[String]) -> Node {
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    Node::start_logged(&dir.path().join("mirror.cache"), &flags, &dir.path().join("log"))
}
