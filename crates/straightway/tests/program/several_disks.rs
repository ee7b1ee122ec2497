//! A node with several `--cache`: disks are added, vanish and return.
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use serde_json::{Value, json};
use straightway_testing::origin::{Origin, Reply};
use straightway_testing::{random_bytes, skips_long_test, wait_until};

use crate::origins::public_hub::PublicHub;
use crate::process::{Client, Node, body_of};

const OBJECTS: u64 = 48;
/// Few enough for one disk, because any disk may get all of them.
const SLICES: u64 = 5;

/// Each disk lies in a folder of its own, which stands for its mount point.
struct Site(tempfile::TempDir);

impl Site {
    fn new() -> Self {
        let site = Self(tempfile::tempdir().unwrap());
        for name in ["a", "b", "c"] {
            fs::create_dir(site.path(name)).unwrap();
        }
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn disk(&self, name: char) -> String {
        self.path(&format!("{name}/cache")).to_str().unwrap().to_owned()
    }

    /// Each letter names a disk.
    fn start(&self, names: &str, more: &[&str]) -> Node {
        let disks: Vec<String> = names.chars().map(|name| self.disk(name)).collect();
        let mut flags = vec!["--size", "64MiB"];
        flags.extend(disks[1..].iter().flat_map(|disk| ["--cache", disk]));
        flags.extend(more);
        Node::start(disks[0].as_ref(), &flags)
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).unwrap();
    }
}

fn admin(node: &Node, method: &str, path: &str, body: Option<&str>) -> (u16, Value) {
    let mut admin = Client::connect(node.admin).unwrap();
    let json = [("content-type", "application/json")];
    let answer = admin.request(method, path, &json, body.map(str::as_bytes)).unwrap();
    (answer.status, serde_json::from_slice(&answer.body).unwrap_or_default())
}

/// Some bodies are copied, and others are sent from the mapping.
fn body(path: &str, version: u64, number: u64) -> Vec<u8> {
    body_of(path, version, if number.is_multiple_of(4) { 300_000 } else { 100 })
}

fn put_all(node: &Node, folder: &str, version: u64) {
    let mut client = node.client();
    for number in 0..OBJECTS {
        let path = format!("/{folder}/{number}");
        assert!(matches!(client.put(&path, &body(&path, version, number)).unwrap(), 201 | 204));
    }
}

/// The objects that are there. All must have this version.
fn count(node: &Node, folder: &str, version: u64) -> u64 {
    let mut client = node.client();
    let mut count = 0;
    for number in 0..OBJECTS {
        let path = format!("/{folder}/{number}");
        let answer = client.get(&path).unwrap();
        assert!(answer.status == 404 || answer.body == body(&path, version, number), "{path}");
        count += u64::from(answer.status == 200);
    }
    count
}

/// A statistic of each disk in use.
fn of_each(node: &Node, name: &str) -> Vec<u64> {
    let stats = node.stats();
    let disks = stats["disks"].as_array().unwrap().iter().filter(|disk| disk["in_use"] == true);
    disks.map(|disk| disk[name].as_u64().unwrap()).collect()
}

#[test]
fn a_disk_that_vanishes_costs_its_share_and_brings_back_nothing_that_was_purged_or_replaced() {
    for gone in ["a", "b"] {
        let site = Site::new();
        let node = site.start("abc", &[]);
        for folder in ["purged", "replaced", "deleted", "left"] {
            put_all(&node, folder, 1);
        }
        let mut shares = of_each(&node, "objects");
        shares.remove(usize::from(gone == "b"));
        node.kill();
        site.rename(gone, "away");

        let node = site.start("abc", &[]);
        let health = &node.stats()["health"];
        assert_eq!(health["status"], "degraded", "{health}");
        assert_eq!(health["reasons"][0]["subject"], site.disk(gone.chars().next().unwrap()));
        assert_eq!(admin(&node, "GET", "/health/ready", None).0, 200);
        assert_eq!(of_each(&node, "objects"), shares);
        let left = count(&node, "left", 1);
        assert!((1..OBJECTS).contains(&left), "{left}");
        assert_eq!(admin(&node, "POST", "/api/purge", Some(r#"{"prefix":"purged/"}"#)).0, 200);
        put_all(&node, "replaced", 2);
        for number in 0..OBJECTS {
            node.client().delete(&format!("/deleted/{number}")).unwrap();
        }
        node.kill();
        assert!(!site.path(gone).exists(), "the next start would create a cache file there");
        site.rename("away", gone);

        let node = site.start("abc", &[]);
        assert_eq!(node.stats()["health"]["status"], "ok");
        let found = [("purged", 1), ("deleted", 1), ("replaced", 2), ("left", 1)];
        assert_eq!(found.map(|(name, version)| count(&node, name, version)), [0, 0, OBJECTS, left]);
    }
}

#[test]
fn a_disk_from_a_backup_retains_its_objects() {
    let site = Site::new();
    let node = site.start("ab", &[]);
    put_all(&node, "stored", 1);
    node.kill();
    fs::copy(site.disk('b'), site.path("backup")).unwrap();
    site.start("ab", &[]).kill();
    site.rename("backup", "b/cache");
    assert_eq!(count(&site.start("ab", &[]), "stored", 1), OBJECTS);
}

#[test]
fn a_member_does_not_start_without_the_disk_of_its_data_folder() {
    let site = Site::new();
    let second_disk = site.disk('b');
    let flags = ["--size", "32MiB", "--cache", &second_disk, "--cluster"];
    let start = || {
        let mut command = Node::command(&site.path("a/cache"), &flags);
        command.stderr(fs::File::create(site.path("log")).unwrap());
        Node::spawn(command)
    };
    site.rename("a", "away");
    assert!(start().is_err(), "it has founded a cluster");
    let log = fs::read_to_string(site.path("log")).unwrap();
    assert!(log.contains("mount its disk"), "{log}");
    assert!(!site.path("a").exists() && !site.path("b/cache").exists());

    site.rename("away", "a");
    site.rename("b", "away");
    assert_eq!(of_each(&start().unwrap(), "objects").len(), 1, "another disk may be missing");
}

#[test]
fn a_single_node_does_not_start_without_the_disk_of_the_data_folder_that_it_names() {
    let site = Site::new();
    let second_disk = site.disk('b');
    let start = |data_dir: &str| {
        let flags = ["--size", "64MiB", "--cache", &second_disk, "--data-dir", data_dir];
        let mut command = Node::command(&PathBuf::from("a/cache"), &flags);
        command.current_dir(site.0.path()).stderr(fs::File::create(site.path("log")).unwrap());
        Node::spawn(command)
    };
    let mut node = start("a/data").unwrap();
    put_all(&node, "stored", 1);
    node.child.terminate();

    site.rename("a", "away");
    let absolute_dir = site.0.path().canonicalize().unwrap().join("a/data");
    std::os::unix::fs::symlink(".", site.path("link")).unwrap();
    for data_dir in
        ["a/data", "./a/data", "b/../a/data", "link/a/data", absolute_dir.to_str().unwrap()]
    {
        assert!(start(data_dir).is_err(), "it runs without the records in {data_dir}");
        let log = fs::read_to_string(site.path("log")).unwrap();
        assert!(log.contains("mount its disk"), "{log}");
        assert!(!site.path("a").exists());
    }
    site.rename("away", "a");
    node = start("a/data").unwrap();
    assert_eq!(count(&node, "stored", 1), OBJECTS, "a refused start outdates no disk");
    node.kill();

    site.rename("a", "away");
    let disks_in_use = |data_dir: &str| of_each(&start(data_dir).unwrap(), "objects").len();
    assert_eq!(disks_in_use("b/data"), 1, "with another data folder");
    fs::create_dir(site.path("a")).unwrap();
    assert_eq!(disks_in_use("a/data"), 2, "with a new disk");
}

#[test]
fn unusable_files_in_the_data_folder_are_reported_and_absent_ones_are_not() {
    let site = Site::new();
    let paths = ["key-secrets", "centres"].map(|name| site.path("a/cache.data").join(name));
    let reported = || {
        Node::start_logged(&site.path("a/cache"), &["--size", "32MiB"], &site.path("log")).kill();
        let log = fs::read_to_string(site.path("log")).unwrap();
        paths.each_ref().map(|path| log.contains(path.to_str().unwrap()))
    };
    assert_eq!(reported(), [false; 2]);
    fs::create_dir_all(&paths[0]).unwrap();
    fs::write(&paths[1], "{").unwrap();
    assert_eq!(reported(), [true; 2]);
}

#[test]
fn a_reload_adds_a_larger_disk_and_lists_du_purges_and_fsck_cover_all() {
    let site = Site::new();
    let file = site.path("node.toml");
    let [a, b, c] = ['a', 'b', 'c'].map(|name| site.disk(name));
    fs::write(&file, format!("size = \"32MiB\"\ncache = {a:?}")).unwrap();
    let program = || Command::new(env!("CARGO_BIN_EXE_straightway"));
    let mut serve = program();
    serve
        .args(["serve", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--config"])
        .arg(&file);
    let node = Node::spawn(serve).unwrap();
    put_all(&node, "old", 1);
    let reload = |disks: &[&str]| {
        fs::write(&file, format!("size = \"32MiB\"\ncache = {disks:?}")).unwrap();
        admin(&node, "POST", "/api/config", None)
    };
    assert_eq!(reload(&[&a, &format!("{b}=128MiB")]).1["changed"][0], "cache");
    assert_eq!(reload(&[&a, &c]).1["needs_restart"][0], "cache");
    assert_eq!(reload(&[&a, &format!("{b}=128MiB"), &format!("{c}/no/folder")]).0, 409);
    assert_eq!(count(&node, "old", 1), OBJECTS);
    put_all(&node, "old", 2);
    put_all(&node, "new", 1);
    let [on_a, on_b] = of_each(&node, "objects")[..] else { panic!("two disks") };
    assert!(on_a + on_b == 2 * OBJECTS && on_b > OBJECTS / 2, "{on_a} and {on_b}");
    assert_eq!([count(&node, "old", 2), count(&node, "new", 1)], [OBJECTS; 2]);

    let mut listed = 0;
    let mut cursor = Value::from(0);
    while !cursor.is_null() {
        let path = format!("/api/objects?prefix=new/&limit=7&cursor={cursor}");
        let (_, page) = admin(&node, "GET", &path, None);
        listed += page["objects"].as_array().unwrap().len() as u64;
        cursor = page["cursor"].clone();
    }
    assert_eq!(listed, OBJECTS);
    assert_eq!(admin(&node, "GET", "/api/du?prefix=new/", None).1["objects"], OBJECTS);
    let (_, purged) = admin(&node, "POST", "/api/purge", Some(r#"{"prefix":"new/"}"#));
    assert_eq!((&purged["purged"], count(&node, "new", 1)), (&OBJECTS.into(), 0), "{purged}");
    node.kill();
    let checked = program().args(["fsck", &a, &b]).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&checked.stdout).matches(": clean").count(), 2);
}

#[test]
fn a_node_without_its_first_disk_reports_one_disk_and_revalidates_responses() {
    let site = Site::new();
    let origin = Origin::start();
    let flags = ["--origin", &origin.url()];
    let serve = |version: &'static str| {
        origin.otherwise(move |_| Reply::ok(version).with("cache-control: max-age=3600"));
        let mut node = site.start("ab", &flags);
        for number in 0..OBJECTS {
            assert_eq!(node.client().get(&format!("/{number}")).unwrap().body, version.as_bytes());
        }
        node.child.terminate();
        node.lines.join("\n")
    };
    serve("old");
    site.rename("a", "away");
    let summary = serve("new");
    assert!(summary.contains("cache 1 disk,"), "{summary}");
}

#[test]
fn a_large_body_loses_only_the_slices_of_a_lost_disk() {
    if skips_long_test() {
        return;
    }
    let whole = random_bytes(1, usize::try_from(SLICES << 23).expect("small"));
    let origin = Origin::start();
    let served = bytes::Bytes::from(whole.clone());
    origin.otherwise(move |asked| {
        let reply = Reply::ranged(asked.field("range"), served.len(), |part| served.slice(part));
        reply.with("etag: \"1\"").with("cache-control: max-age=3600").with("accept-ranges: bytes")
    });
    let url = origin.url();
    let pull = |node: &Node| {
        let before = origin.count(|_| true);
        assert!(node.client().get("/model").unwrap().body == whole);
        (origin.count(|_| true) - before) as u64
    };
    let listed = |node: &Node| {
        admin(node, "GET", "/api/objects", None).1["objects"].as_array().unwrap().len()
    };
    let start = |site: &Site| {
        site.start("abc", &["--origin", &url, "--data-dir", site.path("data").to_str().unwrap()])
    };
    let filled = Site::new();
    let node = start(&filled);
    pull(&node);
    let is_whole = || node.stats()["cache"]["objects"] == SLICES + 2;
    wait_until("all slices, the head and its spare", is_whole);
    assert_eq!((pull(&node), listed(&node)), (0, 1));
    let bytes = of_each(&node, "bytes");
    node.kill();
    // Each disk in turn, so that the one with the head is among them.
    for (lost, bytes) in "abc".chars().zip(bytes) {
        let site = Site::new();
        for name in "abc".chars().filter(|name| *name != lost) {
            fs::copy(filled.disk(name), site.disk(name)).unwrap();
        }
        let node = start(&site);
        assert!(pull(&node) <= bytes >> 23, "{lost} had {bytes} bytes");
        wait_until("the head to be listed", || listed(&node) == 1);
    }
}

#[test]
fn a_disk_that_returns_undoes_a_withdrawal_of_kept_files_but_no_invalidation() {
    let site = Site::new();
    let origin = Origin::start();
    origin.otherwise(|_| Reply::ok("old").with("cache-control: max-age=3600"));
    let flags = ["--origin", &origin.url()];
    let paths = |folder| (0..16).map(move |number| format!("/{folder}/{number}"));
    let mut node = site.start("ab", &flags);
    let mut files = Vec::new();
    for path in paths("withdrawn").chain(paths("changed")) {
        node.client().get(&path).unwrap();
        files.push(json!({ "path": path }));
    }
    let request = json!({ "keeps": [{ "name": "all", "forever": true, "files": files }] });
    assert_eq!(admin(&node, "POST", "/api/keeps", Some(&request.to_string())).0, 200);
    node.child.terminate();

    origin.otherwise(|asked| match &*asked.method {
        "PUT" => Reply::status(204),
        _ if asked.target.starts_with("/changed/") => {
            Reply::ok("new").with("cache-control: no-store")
        }
        _ => Reply::status(404).with("cache-control: max-age=3600"),
    });
    node = site.start("a", &flags);
    for (withdrawn, changed) in paths("withdrawn").zip(paths("changed")) {
        node.client().get(&withdrawn).unwrap();
        assert_eq!(node.client().put(&changed, b"new").unwrap(), 204);
    }
    node.child.terminate();
    node = site.start("ab", &flags);
    for (withdrawn, changed) in paths("withdrawn").zip(paths("changed")) {
        let bodies = [withdrawn, changed].map(|path| node.client().get(&path).unwrap().body);
        assert_eq!(bodies, [b"old", b"new"]);
    }
}

#[test]
fn a_disk_that_returns_brings_back_no_revoked_login() {
    const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
    const REVOKED: &str = "Bearer hf_revoked";
    const ADMITTED: &str = "Bearer hf_admitted";
    let site = Site::new();
    let hub = Origin::start();
    let admit = |logins: &'static [&str]| {
        hub.otherwise(move |asked| match asked.field("authorization") {
            Some(login) if logins.contains(&login) => {
                Reply::ok("weights").with(format!("x-repo-commit: {COMMIT}")).with("etag: \"1\"")
            }
            _ => Reply::status(401),
        });
    };
    let settings = site.path("node.toml");
    fs::write(
        &settings,
        format!("[[route]]\nmirror = 'huggingface'\norigin = '{}'\nttl = '0s'\n", hub.url()),
    )
    .unwrap();
    let flags = ["--config", settings.to_str().unwrap()];
    let paths: Vec<_> =
        (0..16).map(|number| format!("/huggingface/org/gated/resolve/{COMMIT}/{number}")).collect();
    let readable = |node: &Node, login: &str, paths: &[String]| {
        let status = |path: &&String| {
            node.client().request("GET", path, &[("authorization", login)], None).unwrap().status
        };
        paths.iter().filter(|path| status(path) == 200).count()
    };
    admit(&[REVOKED, ADMITTED]);
    let mut node = site.start("ab", &flags);
    assert_eq!([REVOKED, ADMITTED].map(|login| readable(&node, login, &paths)), [16, 16]);
    let files: Vec<_> = paths.iter().map(|path| json!({ "path": path })).collect();
    let request = json!({ "keeps": [{ "name": "all", "forever": true, "files": files }] });
    assert_eq!(admin(&node, "POST", "/api/keeps", Some(&request.to_string())).0, 200);
    node.child.terminate();

    admit(&[ADMITTED]);
    node = site.start("a", &flags);
    assert_eq!(readable(&node, REVOKED, &paths[..1]), 0);
    node.child.terminate();
    hub.otherwise(|_| Reply::status(503));
    node = site.start("ab", &flags);
    assert_eq!([REVOKED, ADMITTED].map(|login| readable(&node, login, &paths)), [0, 16]);
}

#[test]
fn a_revocation_covers_the_capitalization_that_only_an_absent_disk_has() {
    let site = Site::new();
    let hub = PublicHub::start();
    let commit = hub.push("gated", [("a.bin".to_owned(), "secret".into())]);
    hub.edit("gated", |model| model.readers = Some(vec!["ann", "bob"]));
    let settings = site.path("node.toml");
    fs::write(&settings, hub.route("huggingface")).unwrap();
    let flags = ["--config", settings.to_str().unwrap()];
    let status = |node: &Node, name: &str, login: &str| {
        let path = format!("/huggingface/org/{name}/resolve/{commit}/a.bin");
        node.client().request("GET", &path, &[("authorization", login)], None).unwrap().status
    };
    let mut node = site.start("b", &flags);
    assert_eq!(status(&node, "Gated", "Bearer bob"), 200);
    let mut warm = Command::new(env!("CARGO_BIN_EXE_straightway"));
    warm.args(["warm", "huggingface:org/Gated", "--keep", "forever"]).env("HF_TOKEN", "ann");
    warm.args(["--url", &node.data.to_string(), "--admin-url", &node.admin.to_string()]);
    assert!(warm.status().unwrap().success());
    node.child.terminate();
    site.start("ab", &flags).child.terminate();

    hub.edit("gated", |model| model.readers = Some(vec!["bob"]));
    node = site.start("a", &flags);
    assert_eq!(status(&node, "gated", "Bearer ann"), 403);
    node.child.terminate();
    hub.state().is_down = true;
    node = site.start("ab", &flags);
    assert_eq!(["Bearer ann", "Bearer bob"].map(|login| status(&node, "Gated", login)), [503, 200]);
}
