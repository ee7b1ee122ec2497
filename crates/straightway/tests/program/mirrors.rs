//! `--mirror` and `--offline`: their routes, the lines and warnings of the start, and reloads.
use std::fs;
use std::process::Command;

use tempfile::TempDir;

use crate::origins::{Origin, Reply};
use crate::process::{Client, Node};

/// A node with a configuration file and a log.
pub(crate) struct Setup {
    pub(crate) node: Node,
    pub(crate) dir: TempDir,
}

impl Setup {
    pub(crate) fn start(text: &str, flags: &[&str]) -> Self {
        let dir = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let file = dir.path().join("node.toml");
        fs::write(&file, text).unwrap();
        let args = [&["--size", "64MiB", "--config", file.to_str().unwrap()], flags].concat();
        let node = Node::start_logged(&dir.path().join("cache"), &args, &dir.path().join("log"));
        Self { node, dir }
    }

    /// Replaces the file, and returns the settings that have changed.
    pub(crate) fn reload(&self, text: &str) -> serde_json::Value {
        fs::write(self.dir.path().join("node.toml"), text).unwrap();
        let mut admin = Client::connect(self.node.admin).unwrap();
        let answer = admin.request("POST", "/api/config", &[], None).unwrap();
        assert_eq!(answer.status, 200);
        serde_json::from_slice::<serde_json::Value>(&answer.body).unwrap()["changed"].take()
    }

    pub(crate) fn get(&self, path: &str) -> (u16, String) {
        let answer = self.node.client().get(path).unwrap();
        (answer.status, String::from_utf8_lossy(&answer.body).into_owned())
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }
}

/// Answers every request with its name and the target.
fn named(name: &'static str) -> Origin {
    let origin = Origin::start();
    origin.otherwise(move |asked| Reply::ok(format!("{name} {}", asked.target)));
    origin
}

#[test]
fn tables_go_before_mirrors_and_those_before_the_origin() {
    let table = named("table");
    let mirror = named("mirror");
    let last = named("last");
    let text = format!("[[route]]\npath = '/go/own/'\norigin = '{}'", table.url());
    let go = format!("go={}/base", mirror.url());
    let flags = ["--origin", &last.url(), "--host-header", "other.example", "--mirror", &go];
    let setup = Setup::start(&text, &flags);
    assert_eq!(setup.get("/go/own/@v/list").1, "table /go/own/@v/list");
    assert_eq!(setup.get("/go/a/@v/list").1, "mirror /base/a/@v/list");
    assert_eq!(setup.get("/other").1, "last /other");
    assert_eq!(last.asked("/other")[0].field("host"), Some("other.example"));
    let own_host = mirror.address.to_string();
    assert_eq!(mirror.asked("/base/a/@v/list")[0].field("host"), Some(&*own_host));
}

#[test]
fn the_same_kind_twice_fails_over() {
    let mut first = named("first");
    let second = named("second");
    let setup = Setup::start("", &["--mirror", &format!("go={},go={}", first.url(), second.url())]);
    assert_eq!(setup.get("/go/a/@v/list").1, "first /a/@v/list");
    first.stop();
    assert_eq!(setup.get("/go/b/@v/list").1, "second /b/@v/list");
}

#[test]
fn the_same_kind_twice_is_warned_of_unless_a_route_lists_the_urls() {
    let origin = Origin::start();
    let url = origin.url();
    let [main, security] = ["debian", "security"].map(|path| format!("apt={url}/{path}"));
    let by_flags = Setup::start("", &["--mirror", &main, "--mirror", &security]);
    assert_eq!(by_flags.log().matches("for failover").count(), 1, "{}", by_flags.log());
    for (text, count) in [
        (format!("mirror = ['{main}', '{security}']"), 1),
        (format!("[[route]]\nmirror = 'apt'\norigin = ['{url}/a', '{url}/b']"), 0),
    ] {
        let setup = Setup::start(&text, &[]);
        let mut check = Command::new(env!("CARGO_BIN_EXE_straightway"));
        let checked = check.arg("check").arg(setup.dir.path().join("node.toml")).output().unwrap();
        for said in [setup.log(), String::from_utf8(checked.stdout).unwrap()] {
            assert_eq!(said.matches("for failover").count(), count, "{said}");
        }
    }
}

#[test]
fn the_start_prints_the_line_of_each_client_and_warns_of_a_small_cache() {
    let origin = Origin::start();
    let url = origin.url();
    let text = format!(
        "mirror = ['huggingface={url}/hub', 'go={url}/go']\n\
         [[route]]\nmirror = 'npm'\norigin = '{url}/npm'\nhost = 'npm.example'\npath = '/js'"
    );
    let setup = Setup::start(&text, &[]);
    let lines = &setup.node.lines;
    let data = setup.node.data;
    let expected = [
        format!("mirror npm of {url}/npm/"),
        format!("  npm_config_registry=http://npm.example:{}/js/", data.port()),
        format!("mirror huggingface of {url}/hub/"),
        format!("  HF_ENDPOINT=http://{data}/huggingface"),
        format!("mirror go of {url}/go/"),
        format!("  GOPROXY=http://{data}/go"),
    ];
    assert!(lines.ends_with(&expected), "{lines:#?}");
    let log = setup.log();
    assert_eq!(log.matches("stores files of up to").count(), 1, "{log}");
    assert!(log.contains("mirror huggingface stores") && log.contains("--size 12GiB"), "{log}");
    assert!(origin.lines().is_empty(), "the start needs no origin");
}

#[test]
fn a_hidden_mirror_is_warned_of() {
    let origin = Origin::start();
    let go = format!("go={}", origin.url());
    let all = "[[route]]\nweb = true";
    let by_flag = Setup::start(all, &["--mirror", &go]);
    assert!(by_flag.log().contains("--mirror go: no request gets here"), "{}", by_flag.log());
    assert!(!by_flag.node.lines.concat().contains("GOPROXY"));
    let log = Setup::start(&format!("mirror = '{go}'\n{all}"), &[]).log();
    assert!(log.contains("no request gets here, because the route on line 2"), "{log}");
}

#[test]
fn mirrors_of_different_kinds_with_one_url_are_warned_of() {
    let origin = Origin::start();
    for (npm_path, is_warned_of) in [("", true), ("/npm", false)] {
        let mirrors = format!("mirror = ['pypi={0}/simple/', 'npm={0}{npm_path}']", origin.url());
        let log = Setup::start(&mirrors, &[]).log();
        assert_eq!(log.contains("different kinds but have one URL"), is_warned_of, "{log}");
    }
}

#[test]
fn a_registry_without_its_url_is_a_usage_error() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    let output = command.args(["serve", "--print-config"]).env("STRAIGHTWAY_MIRROR", "npm");
    let output = output.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(2) && stderr.contains("npm config get registry"),
        "{stderr}"
    );
}

#[test]
fn build_tools_keep_their_paths_beside_a_docker_mirror() {
    let origin = Origin::start();
    let docker = format!("docker={}", origin.url());
    let setup = Setup::start("", &["--mirror", &docker, "--protocol", "nx"]);
    for path in ["/v1/cache/abc", "/v8/artifacts/abc", "/v2x"] {
        assert!(matches!(setup.node.client().put(path, b"bytes").unwrap(), 200..=202), "{path}");
        assert_eq!(setup.get(path), (200, "bytes".to_owned()), "{path}");
    }
    assert_eq!(setup.get("/v2/").0, 401);
    assert!(origin.lines().is_empty());
}

#[test]
fn a_reload_adds_and_removes_a_mirror() {
    let origin = named("mirror");
    let setup = Setup::start("", &[]);
    assert_eq!(setup.reload(&format!("mirror = 'go={}'", origin.url()))[0], "mirror");
    assert_eq!(setup.get("/go/a/@v/list").0, 200);
    assert_eq!(setup.reload("")[0], "mirror");
    assert_eq!(setup.get("/go/a/@v/list").0, 404);
}

#[test]
fn an_offline_node_asks_no_origin_and_serves_what_it_may() {
    let origin = Origin::start();
    for (path, directives) in [("/old", "max-age=60"), ("/strict", "max-age=60, must-revalidate")] {
        origin.decides(path, move |_| {
            let reply = Reply::ok("stored").with("etag: \"1\"").with("age: 100");
            reply.with(format!("cache-control: {directives}"))
        });
    }
    let route = format!("[[route]]\norigin = '{}'\nserve_stale = '1s'", origin.url());
    let setup = Setup::start(&route, &[]);
    for path in ["/old", "/strict"] {
        assert_eq!(setup.get(path).0, 200);
    }
    assert_eq!(setup.reload(&format!("offline = true\n{route}"))[0], "offline");
    let asked = origin.lines();
    straightway_testing::wait_until("the stale response", || setup.get("/old").1 == "stored");
    assert_eq!(setup.get("/strict").0, 504);
    let (status, body) = setup.get("/new");
    assert!(status == 504 && body.contains("offline"), "{body}");
    assert_eq!(origin.lines(), asked);
    setup.reload(&route);
    assert_eq!(setup.get("/strict").0, 200);
    let started = Setup::start(&route, &["--offline"]);
    assert!(started.node.lines.last().unwrap().starts_with("offline: "));
}

#[test]
fn a_wrong_digest_is_counted() {
    let origin = named("wrong");
    let setup = Setup::start("", &["--mirror", &format!("apt={}", origin.url())]);
    let answer = setup.node.client().get(&format!("/apt/dists/by-hash/SHA256/{}", "0".repeat(64)));
    assert!(!answer.is_ok_and(|answer| answer.status == 200));
    assert_ne!(setup.node.stats()["routes"]["wrong_digests"].as_u64().unwrap(), 0);
}
