//! A hub's newer repositories: those with Git's SHA-256, and those whose large files have only a Xet hash.
use std::fs;
use std::path::Path;

use bytes::Bytes;
use serde_json::{Value, json};
use straightway_testing::Node;

use super::sample::sha256;
use super::{assert_refused, done, folder, git_sha1, run, start};
use crate::origins::{Origin, Reply};
use crate::support::pattern;

const CONFIG: &[u8] = b"{}";
const MODEL: &str = "huggingface:org/m";

/// A repository with the files `config` and `weights`.
#[derive(Clone)]
struct Repository {
    name: &'static str,
    commit: String,
    weights: Bytes,
    /// The fields of the weights in the list.
    entry: Value,
    /// The headers that identify the weights.
    headers: Vec<String>,
}

impl Repository {
    fn with_sha256(name: &'static str, digits: usize, weights: &[u8]) -> Self {
        let oid = sha256(weights);
        Self {
            name,
            commit: "c".repeat(digits),
            weights: Bytes::copy_from_slice(weights),
            entry: json!({ "oid": "d".repeat(digits), "lfs": { "oid": oid, "size": weights.len() } }),
            headers: vec![format!("x-linked-etag: \"{oid}\"")],
        }
    }

    fn config_id(&self) -> String {
        if self.commit.len() == 40 { git_sha1(CONFIG) } else { sha256(b"blob 2\0{}") }
    }

    fn list(&self) -> Value {
        let mut weights = self.entry.clone();
        weights["type"] = "file".into();
        weights["path"] = "weights".into();
        weights["size"] = self.weights.len().into();
        json!([{ "type": "file", "path": "config", "oid": self.config_id(), "size": 2 }, weights])
    }

    fn answer(&self, target: &str, range: Option<&str>) -> Reply {
        let commit = format!("x-repo-commit: {}", self.commit);
        let json =
            |value: Value| Reply::ok(value.to_string()).with("content-type: application/json");
        match target.rsplit('/').next().unwrap() {
            "stored" => Reply::ranged(range, self.weights.len(), |part| self.weights.slice(part))
                .with("accept-ranges: bytes"),
            "config" => {
                Reply::ok(CONFIG).with(commit).with(format!("etag: \"{}\"", self.config_id()))
            }
            "weights" => {
                let redirect = Reply::status(302)
                    .with(format!("location: /{}/stored", self.name))
                    .with(commit)
                    .with(format!("x-linked-size: {}", self.weights.len()));
                self.headers.iter().fold(redirect, Reply::with)
            }
            _ if target.contains("/tree/") => json(self.list()),
            _ => json(json!({ "sha": self.commit })),
        }
    }

    /// Asserts that `node` has both files under `revision`, with the headers that `hf` needs.
    #[track_caller]
    fn assert_served(&self, node: &Node, revision: &str) {
        for (name, bytes) in [("config", CONFIG), ("weights", &self.weights)] {
            let path = self.path(revision, name);
            let head = node.client().request("HEAD", &path, &[], None).unwrap();
            assert_eq!(head.header("x-repo-commit"), Some(&*self.commit), "{path}");
            assert_eq!(head.header("content-length"), Some(&*bytes.len().to_string()), "{path}");
            assert!(head.header("etag").is_some(), "{path}");
            assert!(node.client().get(&path).unwrap().body == bytes, "{path}");
            let part = node.client().request("GET", &path, &[("range", "bytes=1-1")], None);
            assert_eq!(part.unwrap().body, bytes[1..2], "{path}");
        }
    }

    fn path(&self, revision: &str, name: &str) -> String {
        format!("/huggingface/{}/resolve/{revision}/{name}", self.name)
    }
}

fn hub(repositories: &[&Repository]) -> Origin {
    let repositories: Vec<_> = repositories.iter().copied().cloned().collect();
    Origin::answering(move |asked| {
        match repositories.iter().find(|repository| asked.target.contains(repository.name)) {
            Some(repository) => repository.answer(&asked.target, asked.field("range")),
            None => Reply::status(404),
        }
    })
}

fn mirror(dir: &Path, hub: &Origin) -> Node {
    start(dir, "mirror", "96MiB", &["--mirror".into(), format!("huggingface={}", hub.url())])
}

fn offline_site(dir: &Path, hub: &Origin) -> Node {
    let flags = ["--offline".into(), "--mirror".into(), format!("huggingface={}", hub.url())];
    start(dir, "offline", "96MiB", &flags)
}

fn json_of(node: &Node, dir: &Path, args: &[&str]) -> Value {
    serde_json::from_slice(&done(run(node, dir, &[args, &["--json"]].concat(), b""))).unwrap()
}

fn is_refused(node: &Node, path: &str) -> bool {
    !node.client().get(path).is_ok_and(|answer| answer.status == 200)
}

/// Downloads, keeps, verifies and exports `org/m`, and serves it at a second site. Returns the digests that `stat` shows there.
fn carry(repository: &Repository) -> [Value; 2] {
    let dir = folder();
    let dir = dir.path();
    let hub = hub(&[repository]);
    let source = mirror(dir, &hub);
    let commit = &repository.commit;
    repository.assert_served(&source, "main");
    done(run(&source, dir, &["warm", MODEL, "--keep", "forever"], b""));
    let downloads =
        || hub.count(|asked| asked.target.ends_with("/stored") && asked.method == "GET");
    let downloads_before = downloads();
    repository.assert_served(&source, commit);
    assert_eq!(downloads(), downloads_before);
    done(run(&source, dir, &["verify", MODEL], b""));
    let bundle = done(run(&source, dir, &["export", "--kept", "-o", "-"], b""));

    let site = offline_site(dir, &hub);
    done(run(&site, dir, &["import", "-", "--keep", "forever"], &bundle));
    repository.assert_served(&site, "main");
    repository.assert_served(&site, commit);
    let list = site.client().get(&format!("/huggingface/api/models/org/m/tree/{commit}")).unwrap();
    assert_eq!(list.json()[0], repository.list()[0]);
    assert_eq!(list.json()[1]["oid"], repository.entry["oid"]);
    done(run(&site, dir, &["verify", MODEL], b""));
    assert!(done(run(&site, dir, &["export", "--kept", "-o", "-"], b"")) == bundle);
    let mut stat = json_of(&site, dir, &["stat", &format!("{MODEL}@{}", &commit[..8])]);
    done(run(&site, dir, &["rm", &format!("{MODEL}@{}", &commit[..commit.len() - 1])], b""));
    assert!(is_refused(&site, &repository.path(commit, "weights")));
    [0, 1].map(|index| stat["files"][index]["digest"].take())
}

#[test]
fn a_repository_with_sha256_travels() {
    let repository = Repository::with_sha256("org/m", 64, &pattern(1, 100_000));
    let small = format!("git-sha256:{}", repository.config_id());
    assert_eq!(carry(&repository), [small, format!("sha256:{}", sha256(&repository.weights))]);
}

#[test]
fn wrong_bytes_in_a_repository_with_sha256_are_caught_each_time() {
    let dir = folder();
    let repository = Repository::with_sha256("org/m", 64, b"right");
    let hub = hub(&[&repository]);
    let node = mirror(dir.path(), &hub);
    hub.decides("/org/m/stored", |_| Reply::ok("wrong"));
    let commit = repository.commit.clone();
    let headers =
        [format!("x-repo-commit: {commit}"), format!("etag: \"{}\"", repository.config_id())];
    hub.decides(&format!("/org/m/resolve/{commit}/config"), move |_| {
        headers.iter().fold(Reply::ok("[]"), Reply::with)
    });
    for name in ["config", "weights", "config", "weights"] {
        assert!(is_refused(&node, &repository.path(&commit, name)), "{name}");
    }
    assert_refused(&run(&node, dir.path(), &["warm", MODEL], b""), "digest");
}

/// Writes the cache of a client in which the weights are named `tag`.
#[cfg(unix)]
fn write_client_cache(dir: &Path, repository: &Repository, tag: &str) {
    let root = dir.join("home/hub/models--org--m");
    let snapshot = root.join("snapshots").join(&repository.commit);
    fs::create_dir_all(root.join("blobs")).and_then(|()| fs::create_dir_all(&snapshot)).unwrap();
    let config_id = repository.config_id();
    for (name, bytes, tag) in
        [("config", CONFIG, &*config_id), ("weights", &repository.weights, tag)]
    {
        fs::write(root.join("blobs").join(tag), bytes).unwrap();
        std::os::unix::fs::symlink(format!("../../blobs/{tag}"), snapshot.join(name)).unwrap();
    }
}

#[test]
#[cfg(unix)]
fn the_cache_of_a_client_with_sha256_spares_the_downloads() {
    let dir = folder();
    let dir = dir.path();
    let repository = Repository::with_sha256("org/m", 64, b"weights");
    write_client_cache(dir, &repository, &sha256(b"weights"));
    let hub = hub(&[&repository]);
    let node = mirror(dir, &hub);
    done(run(&node, dir, &["import", "home"], b""));
    repository.assert_served(&node, &repository.commit);
    assert_eq!(hub.count(|asked| asked.method == "GET" && !asked.target.contains("/api/")), 0);
}
