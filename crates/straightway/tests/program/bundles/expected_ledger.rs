//! A start finds an empty mount point, or a cache from a backup.
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::process::Command;

use straightway_testing::{Node, Undo, flip_on_disk, wait_until};
use tempfile::TempDir;

use super::{done, folder, run};
use crate::origins::publisher::Publisher;
use crate::origins::releases::{Services, Source};
use crate::origins::s3::S3Client;

const FILES: usize = 12;

/// A machine with the mount points `a` and `b`. The hub has a stranger's model `org/own`.
struct Machine {
    dir: TempDir,
    services: Services,
}

impl Machine {
    fn new() -> Self {
        let machine = Self { dir: folder(), services: Services::start() };
        for name in ["a", "b", "a.other", "b.other", "model"] {
            fs::create_dir(machine.path(name)).unwrap();
        }
        fs::write(machine.path("straightway.toml"), machine.services.routes()).unwrap();
        machine.services.publish(Source::Hub, "own");
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Each letter names a disk.
    fn command(&self, disks: &str) -> Command {
        let mut caches = disks.chars().map(|disk| self.path(&format!("{disk}/cache")));
        let mut command = Node::command(&caches.next().unwrap(), &["--size", "32MiB"]);
        for cache in caches {
            command.arg("--cache").arg(cache);
        }
        command.current_dir(&self.dir).env_remove("STATE_DIRECTORY");
        command
    }

    fn start(&self, disks: &str) -> Node {
        Node::spawn(self.command(disks)).unwrap()
    }

    /// Mounts or unmounts a disk.
    fn toggle_mount(&self, disk: &str) {
        let other = format!("{disk}.other");
        for (from, to) in [(disk, "moving"), (other.as_str(), disk), ("moving", other.as_str())] {
            fs::rename(self.path(from), self.path(to)).unwrap();
        }
    }

    /// Returns all that the command has printed.
    fn run(&self, node: &Node, words: &[&str]) -> String {
        let output = run(node, self.dir.path(), words, b"");
        String::from_utf8([output.stderr.clone(), done(output)].concat()).unwrap()
    }

    fn publish(&self, node: &Node, name: &str) {
        for number in 0..FILES {
            fs::write(self.path(&format!("model/{number}.txt")), format!("{name} {number}"))
                .unwrap();
        }
        let name = format!("huggingface:org/{name}");
        self.run(node, &["import", "model", "--as", &name, "--keep", "forever"]);
    }

    fn publish_and_stop(&self, mut node: Node, name: &str) {
        self.publish(&node, name);
        node.child.terminate();
    }

    fn asks_hub(&self, node: &Node, name: &str) -> bool {
        let before = self.services.requests();
        node.client().get(&format!("/huggingface/org/{name}/resolve/main/config.json")).unwrap();
        self.services.requests() > before
    }

    /// The notes beside the settings file.
    fn note_files(&self) -> Vec<PathBuf> {
        let paths = fs::read_dir(&self.dir).unwrap().map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|end| end == "ledger-note")).collect()
    }

    fn notes(&self) -> String {
        self.note_files().iter().map(|path| fs::read_to_string(path).unwrap()).collect()
    }
}

fn problem(node: &Node, kind: &str) -> String {
    let stats = node.stats();
    let reasons = stats["health"]["reasons"].as_array().unwrap().iter();
    reasons
        .filter(|reason| reason["kind"] == kind)
        .filter_map(|reason| reason["text"].as_str())
        .collect()
}

fn serves(node: &Node, name: &str) -> bool {
    (0..FILES).all(|number| {
        let path = format!("/huggingface/org/{name}/resolve/main/{number}.txt");
        node.client().get(&path).unwrap().body == format!("{name} {number}").as_bytes()
    })
}

#[test]
fn a_missing_ledger_is_reported_and_its_names_stay_closed_until_it_is_confirmed() {
    let machine = Machine::new();
    let node = machine.start("a");
    machine.publish(&node, "own");
    wait_until("the name is noted", || machine.notes().contains("org/own"));
    node.kill();
    machine.toggle_mount("a");

    let node = machine.start("a");
    assert!(problem(&node, "ledger").contains("no ledger"));
    assert!(!machine.asks_hub(&node, "own") && machine.asks_hub(&node, "public"));
    machine.publish_and_stop(node, "later");

    let node = machine.start("a");
    assert!(problem(&node, "ledger").contains("another ledger"));
    let backup = ["export", "--kept", "-o", "backup.tar", "--partial"];
    assert!(!run(&node, machine.dir.path(), &backup[..4], b"").status.success());
    assert!(machine.run(&node, &backup).contains("another ledger"));
    assert!(!machine.asks_hub(&node, "own"));
    assert!(machine.run(&node, &["confirm"]).contains("org/own is no longer an own model"));
    assert!(machine.asks_hub(&node, "own"));
    node.kill();

    let node = machine.start("a");
    assert_eq!(problem(&node, "ledger"), "");
    assert!(serves(&node, "later"));
    machine.run(&node, &backup[..4]);
    assert_eq!(machine.run(&node, &["confirm"]), "nothing to confirm\n");
}

#[test]
fn a_disk_that_is_back_needs_a_confirmation_only_if_it_hides_keeps() {
    let machine = Machine::new();
    machine.publish_and_stop(machine.start("a"), "first");
    for hides_keeps in [false, true] {
        machine.toggle_mount("a");
        let mut node = machine.start("a");
        if hides_keeps {
            machine.publish(&node, "own");
        }
        node.child.terminate();
        machine.toggle_mount("a");
        let node = machine.start("a");
        assert!(serves(&node, "first"));
        assert_eq!(problem(&node, "ledger").is_empty(), !hides_keeps);
        node.kill();
    }
}

#[test]
fn either_place_of_the_note_reveals_a_backup() {
    for state_folder in ["state", "missing/state"] {
        let machine = Machine::new();
        let start = || {
            let mut command = machine.command("a");
            command.env("STATE_DIRECTORY", machine.path(state_folder));
            command.stderr(fs::File::create(machine.path("log")).unwrap());
            Node::spawn(command).unwrap()
        };
        machine.publish_and_stop(start(), "first");
        let log = fs::read_to_string(machine.path("log")).unwrap();
        let warnings = log.lines().filter(|line| {
            line.contains("the note of the ledger cannot be written") && line.contains(state_folder)
        });
        assert_eq!(warnings.count(), usize::from(state_folder != "state"), "{log}");
        fs::copy(machine.path("a/cache"), machine.path("backup")).unwrap();
        machine.publish_and_stop(start(), "own");
        fs::rename(machine.path("backup"), machine.path("a/cache")).unwrap();
        if state_folder == "state" {
            fs::remove_dir_all(machine.path("a/cache.data")).unwrap();
        }
        let node = start();
        assert!(problem(&node, "ledger").contains("an older ledger"), "{state_folder}");
        assert!(serves(&node, "first") && !machine.asks_hub(&node, "own"));
        assert_eq!(machine.notes(), "");
    }
}

#[test]
fn a_backup_with_a_strangers_model_does_not_serve_it_under_a_later_own_name() {
    let machine = Machine::new();
    let mut node = machine.start("a");
    machine.run(&node, &["warm", "huggingface:org/own", "--keep", "forever"]);
    node.child.terminate();
    fs::copy(machine.path("a/cache"), machine.path("backup")).unwrap();
    let node = machine.start("a");
    machine.run(&node, &["rm", "huggingface:org/own"]);
    machine.publish_and_stop(node, "own");
    fs::rename(machine.path("backup"), machine.path("a/cache")).unwrap();

    let requests = machine.services.requests();
    let node = machine.start("a");
    for (method, path) in [
        ("GET", "org/own/resolve/main/config.json"),
        ("GET", "Org/OWN/resolve/main/config.json"),
        ("GET", "api/models/org/own"),
        ("GET", "api/models/org/own/tree/main"),
        ("POST", "api/models/org/own/paths-info/main"),
    ] {
        let body = (method == "POST").then_some(b"paths=config.json".as_slice());
        let answer = node.client().request(method, &format!("/huggingface/{path}"), &[], body);
        assert!(answer.unwrap().status >= 400, "{path}");
    }
    assert!(
        !run(&node, machine.dir.path(), &["warm", "huggingface:org/own"], b"").status.success()
    );
    assert_eq!(machine.services.requests(), requests);
}

#[test]
fn a_note_that_cannot_be_replaced_does_not_undo_a_confirmation() {
    let machine = Machine::new();
    machine.publish_and_stop(machine.start("a"), "own");
    fs::create_dir(machine.note_files()[0].with_extension("new")).unwrap();
    machine.toggle_mount("a");
    let node = machine.start("a");
    machine.run(&node, &["confirm"]);
    node.kill();
    assert!(machine.notes().contains("org/own"));
    assert_eq!(problem(&machine.start("a"), "ledger"), "");
}

#[test]
fn a_note_concerns_only_nodes_with_one_of_its_caches() {
    let machine = Machine::new();
    machine.start("a").child.terminate();
    assert_eq!(machine.notes(), "");
    machine.publish_and_stop(machine.start("a"), "own");
    fs::write(machine.path("damaged.ledger-note"), "{").unwrap();
    machine.toggle_mount("a");
    for (disks, is_concerned) in [("b", false), ("ba", true)] {
        let node = machine.start(disks);
        assert_eq!(problem(&node, "ledger").is_empty(), !is_concerned);
        node.kill();
    }
}

#[test]
fn nothing_is_kept_under_an_empty_mount_point_beside_a_known_disk() {
    for disk in ["a", "b"] {
        let machine = Machine::new();
        machine.start("ab").kill();
        machine.toggle_mount(disk);
        machine.start("ab").kill();
        let node = machine.start("ab");
        machine.run(&node, &["reload"]);
        assert!(problem(&node, "disk").contains("empty mount point"));
        machine.publish_and_stop(node, "own");
        assert!(!machine.path(disk).join("cache").exists());
        machine.toggle_mount(disk);
        let node = machine.start("ab");
        assert!(serves(&node, "own"));
        assert_eq!(node.stats()["health"]["status"], "ok");
    }
}

#[test]
fn a_file_that_an_earlier_start_has_left_under_a_mount_point_is_not_used() {
    let machine = Machine::new();
    machine.publish_and_stop(machine.start("ab"), "first");
    machine.toggle_mount("a");
    machine.toggle_mount("b");
    machine.start("ab").kill();
    machine.toggle_mount("a");
    let node = machine.start("ab");
    machine.run(&node, &["reload"]);
    assert!(problem(&node, "disk").contains("empty mount point"));
    machine.publish_and_stop(node, "own");
    machine.toggle_mount("b");
    let node = machine.start("ab");
    assert!(serves(&node, "first") && serves(&node, "own"));
}

#[test]
fn a_new_disk_is_used_once_it_is_confirmed_and_a_deleted_file_at_once() {
    let machine = Machine::new();
    machine.start("ab").kill();
    machine.toggle_mount("b");
    let node = machine.start("ab");
    assert!(machine.run(&node, &["confirm"]).contains("b/cache is in use"));
    assert_eq!(problem(&node, "disk"), "");
    node.kill();
    fs::remove_file(machine.path("b/cache")).unwrap();
    assert_eq!(problem(&machine.start("ab"), "disk"), "");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs fallocate")]
fn a_cache_file_with_holes_is_preallocated_again() {
    let machine = Machine::new();
    machine.publish_and_stop(machine.start("a"), "own");
    let mut copy = Command::new("cp");
    copy.args(["--sparse=always", "a/cache", "b/cache"]).current_dir(&machine.dir);
    done(copy.output().unwrap());
    let allocated_mib = || fs::metadata(machine.path("b/cache")).unwrap().blocks() >> 11;
    assert!(allocated_mib() < 32);
    assert!(serves(&machine.start("b"), "own"));
    assert!(allocated_mib() >= 32);
}

#[test]
fn a_note_is_found_by_another_spelling_of_the_path() {
    for (first, second) in [("a", "l"), ("l", "a")] {
        let machine = Machine::new();
        std::os::unix::fs::symlink("a", machine.path("l")).unwrap();
        machine.publish_and_stop(machine.start(first), "own");
        machine.toggle_mount("a");
        assert!(problem(&machine.start(second), "ledger").contains("no ledger"), "{first}");
    }
}

#[test]
fn an_empty_mount_point_is_noticed_by_another_spelling_of_the_path() {
    let machine = Machine::new();
    std::os::unix::fs::symlink("b", machine.path("l")).unwrap();
    machine.start("ab").kill();
    machine.toggle_mount("b");
    assert!(problem(&machine.start("al"), "disk").contains("empty mount point"));
}

#[test]
fn a_mount_point_with_the_inode_number_of_its_disk_is_noticed() {
    let machine = Machine::new();
    let mount =
        || Undo::new(r#"mount -t tmpfs none "$1""#, r#"umount --lazy "$1""#, &[&machine.path("b")]);
    let (Ok(_below), Ok(disk)) = (mount(), mount()) else {
        return println!("SKIP a mount point with the inode number of its disk: needs root");
    };
    machine.start("ab").kill();
    drop(disk);
    assert!(problem(&machine.start("ab"), "disk").contains("empty mount point"));
}

#[test]
fn neither_s3_nor_xet_asks_the_hub_for_a_name_of_a_missing_ledger() {
    const FILE: &str = "/huggingface/org/own/resolve/main/weights";
    let machine = Machine::new();
    let hub = Publisher::start();
    hub.push_model("org/own", &[("weights", &vec![b'x'; 2 << 20])]);
    let settings = format!(
        "s3 = '127.0.0.1:0'\ndata_dir = 'data'\n[[route]]\nmirror = 'huggingface'\norigin = '{}/hub/'\nxet_from = '1MiB'\n",
        hub.origin.url()
    );
    fs::write(machine.path("straightway.toml"), settings).unwrap();
    let target = |url: &str| url[url.find("/huggingface/").unwrap()..].to_owned();

    // A client begins to download the stranger's model before the name is an own one.
    let mut node = machine.start("a");
    let head = node.client().request("HEAD", FILE, &[], None).unwrap();
    let link = target(head.header("link").unwrap().split_once('>').unwrap().0);
    let token = node.client().get(&link).unwrap().json();
    let cas = target(token["casUrl"].as_str().unwrap());
    let list = format!("{cas}/v1/reconstructions/{}", head.header("x-xet-hash").unwrap());
    let login = format!("Bearer {}", token["accessToken"].as_str().unwrap());
    let get = |node: &Node, path: &str| {
        node.client().request("GET", path, &[("authorization", &login)], None)
    };
    let terms = get(&node, &list).unwrap().json();
    let hash = terms["terms"][0]["hash"].as_str().unwrap();
    let term = target(terms["fetch_info"][hash][0]["url"].as_str().unwrap());
    node.child.terminate();
    fs::copy(machine.path("a/cache"), machine.path("backup")).unwrap();
    machine.publish_and_stop(machine.start("a"), "own");
    fs::rename(machine.path("backup"), machine.path("a/cache")).unwrap();
    fs::remove_file(machine.path("data/disks")).unwrap();

    let node = machine.start("a");
    let requests = hub.origin.count(|_| true);
    let s3 = S3Client::anonymous(&node);
    let successes = || {
        let succeeds = |path: &str| get(&node, path).is_ok_and(|answer| answer.status == 200);
        [
            s3.list("org/own/") == ["org/own/weights"],
            s3.request("GET", "org/own/weights", &[]).status == 200,
            succeeds(&link),
            succeeds(&list) && succeeds(&term),
        ]
    };
    assert_eq!(successes(), [false; 4]);
    assert!(!get(&node, &term).is_ok_and(|answer| answer.status == 200));
    node.client().get("/huggingface/api/models/org/own/xet-read-token/main").unwrap();
    assert_eq!(hub.origin.count(|_| true), requests);
    machine.run(&node, &["confirm"]);
    assert_eq!(successes(), [true; 4]);
}

#[test]
fn the_ledger_is_mended_on_each_disk_by_verify_and_by_a_start() {
    let machine = Machine::new();
    let mut node = machine.start("ab");
    machine.publish(&node, "own");
    for (disk, is_running) in [("a", true), ("b", true), ("a", false), ("b", false)] {
        let path = machine.path(disk).join("cache");
        if !is_running {
            node.child.terminate();
        }
        let bytes = fs::read(&path).unwrap();
        let places = memchr::memmem::find_iter(&bytes, "\u{1}ledger/");
        let writers: Vec<_> = places.map(|place| flip_on_disk(&path, place as u64)).collect();
        assert!(writers.len() >= 4);
        if is_running {
            machine.run(&node, &["verify", "huggingface:"]);
        } else {
            node = machine.start("ab");
        }
        assert!(serves(&node, "own"), "{disk} {is_running}");
        node.child.terminate();
        machine.run(&node, &["fsck", "a/cache", "b/cache"]);
        let (_, records) = straightway_cache::fsck_with_keeps(&path, |_| {}).unwrap();
        let copies = records.iter().flatten().filter(|keep| keep.name.contains("ledger/head/"));
        assert_eq!(copies.count(), 2, "{disk} {is_running}");
        node = machine.start("ab");
    }
}
