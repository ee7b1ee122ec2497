//! Nodes with `--cluster-peers`. Here the names are ports of loopback; the test of the Helm chart has names in DNS.
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::Value;
use straightway_testing::{Process, quiet_port, skips_long_test, wait_until};

use crate::nodes::insist;
use crate::process::{Client, Node};

const SECRET: &str = "0123456789abcdef0123456789abcdef";

/// Volumes by number, and the ports in the list.
struct Site {
    folder: tempfile::TempDir,
    ports: [u16; 3],
}

impl Site {
    fn new() -> Self {
        let mut site = Self { folder: tempfile::tempdir().unwrap(), ports: [0; 3] };
        site.move_away();
        site
    }

    fn move_away(&mut self) {
        self.ports = [(); 3].map(|()| quiet_port());
    }

    fn file(&self, volume: usize, extension: &str) -> PathBuf {
        self.folder.path().join(format!("{volume}.{extension}"))
    }

    fn log(&self, volume: usize) -> String {
        fs::read_to_string(self.file(volume, "log")).unwrap_or_default()
    }

    fn command(&self, volume: usize, place: usize, secret: &str) -> Command {
        let mut names = self.ports.map(|port| format!("localhost:{port}"));
        names.rotate_left(place);
        let listen = format!(":{}", self.ports[place]);
        let flags =
            ["--size", "64MiB", "--cluster-listen", &listen, "--cluster-peers", &names.join(", ")];
        let mut command = Node::command(&self.file(volume, "cache"), &flags);
        fs::write(self.file(volume, "secret"), secret).unwrap();
        command.arg("--cluster-secret-file").arg(self.file(volume, "secret"));
        command.args(["--offline", "--mirror", "huggingface=http://127.0.0.1:9"]);
        command.stderr(File::create(self.file(volume, "log")).unwrap());
        command
    }

    fn begin(&self, volume: usize, place: usize) -> Process {
        let saved = [
            SECRET.to_owned(),
            format!("\u{feff}{SECRET}\r\n"),
            format!("CLUSTER_SECRET=\"{SECRET}\"\n"),
        ];
        Process::spawn(self.command(volume, place, &saved[place]).stdout(Stdio::piped())).unwrap()
    }

    fn start(&self, volumes: [usize; 3]) -> [Node; 3] {
        ready([0, 1, 2].map(|place| self.begin(volumes[place], place)))
    }

    fn wait_for_log(&self, volume: usize, text: &str) {
        wait_until(text, || self.log(volume).contains(text));
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        for volume in (0..7).filter(|_| std::thread::panicking()) {
            println!("--- volume {volume}:\n{}", self.log(volume));
        }
    }
}

fn ready(starting: [Process; 3]) -> [Node; 3] {
    starting.map(|node| Node::when_ready(node).expect("the node starts"))
}

fn status(node: &Node) -> Value {
    serde_json::from_slice(&Client::connect(node.admin).unwrap().get("/api/cluster").unwrap().body)
        .unwrap()
}

/// Waits until these nodes are the only members, vote, and serve the object. Returns their cluster.
fn whole(nodes: &[Node; 3]) -> Value {
    let cluster = status(&nodes[0])["cluster"].clone();
    for node in nodes {
        assert_eq!(status(node)["cluster"], cluster);
        wait_until("three voters hear each other", || {
            let members = status(node)["members"].as_array().unwrap().clone();
            members.len() == 3
                && members
                    .iter()
                    .all(|member| member["role"] != "learner" && member["healthy"] == true)
        });
        wait_until("the object is served", || {
            node.client().get("/object").is_ok_and(|got| got.body == b"bytes")
        });
    }
    cluster
}

fn put(node: &Node) {
    insist("a put", || Ok(node.client().request("PUT", "/object", &[], Some(b"bytes"))?.status));
}

#[test]
fn a_node_grows_into_a_cluster_that_outlasts_the_loss_of_its_volume() {
    if skips_long_test() {
        return;
    }
    let site = Site::new();
    let single = Node::start(&site.file(1, "cache"), &["--size", "64MiB"]);
    put(&single);
    single.kill();
    let nodes = site.start([0, 1, 2]);
    let cluster = whole(&nodes);
    assert_eq!(status(&nodes[1])["node"], 1, "the node with the object is the founder");
    assert!(nodes.iter().flat_map(|node| &node.lines).all(|line| !line.contains("swjoin")));
    put(&nodes[0]);

    let [first, founder, last] = nodes;
    founder.kill();
    let refused = Node::spawn(site.command(3, 1, &SECRET.replace('0', "x"))).unwrap_err();
    assert!(refused.to_string().contains("exit status: 1"), "{refused}");
    assert!(site.log(3).contains("cluster secret was refused by localhost:"));

    first.kill();
    last.kill();
    let empty = site.begin(4, 1);
    site.wait_for_log(4, "no member answers");
    let first = site.begin(0, 0);
    site.wait_for_log(4, "once a majority of its members has started");
    let nodes = ready([first, empty, site.begin(2, 2)]);
    assert_eq!(whole(&nodes), cluster);
    assert_eq!(status(&nodes[1])["node"], 4);
}

#[test]
fn members_find_each_other_after_all_have_moved_or_swapped_addresses() {
    if skips_long_test() {
        return;
    }
    let mut site = Site::new();
    let mut nodes = site.start([0, 1, 2]);
    put(&nodes[0]);
    let cluster = whole(&nodes);
    site.move_away();
    for volumes in [[0, 1, 2], [1, 2, 0]] {
        nodes.into_iter().for_each(Node::kill);
        nodes = site.start(volumes);
        assert_eq!(whole(&nodes), cluster);
    }
}

#[test]
fn a_ready_replacement_has_the_kept_model_and_can_bring_it_into_a_new_cluster() {
    if skips_long_test() {
        return;
    }
    let site = Site::new();
    let [first, second, lost] = site.start([0, 1, 2]);
    let model = tempfile::tempdir().unwrap();
    let weights = vec![7; 8 << 20];
    fs::write(model.path().join("weights"), &weights).unwrap();
    let mut import = Command::new(env!("CARGO_BIN_EXE_straightway"));
    import.args([
        "--url",
        &format!("http://{}", first.data),
        "--admin-url",
        &format!("http://{}", first.admin),
    ]);
    import.arg("import").arg(model.path()).args([
        "--as",
        "huggingface:team/model",
        "--keep",
        "forever",
    ]);
    wait_until("the model is kept", || import.status().unwrap().success());
    lost.kill();

    // The replacement is killed once it has joined, before it can take the place.
    let interrupted = site.begin(3, 2);
    wait_until("it has joined", || site.file(3, "data").join("imported").exists());
    drop(interrupted);
    let replacement = Node::when_ready(site.begin(3, 2)).unwrap();
    assert_eq!(status(&replacement)["members"].as_array().unwrap().len(), 3);
    wait_until("it is ready", || {
        Client::connect(replacement.admin).unwrap().get("/health/ready").unwrap().status == 200
    });

    [first, second, replacement].into_iter().for_each(Node::kill);
    fs::remove_dir_all(site.file(3, "data")).unwrap();
    for node in &site.start([4, 5, 3]) {
        let path = "/huggingface/team/model/resolve/main/weights";
        wait_until("the model is served", || {
            node.client().get(path).is_ok_and(|got| got.body == weights)
        });
    }
}

#[test]
fn slips_in_the_settings_are_refused_before_a_file_is_made() {
    let site = Site::new();
    for (peers, secret, expected) in [
        ("localhost:1,localhost:2", "", "needs cluster_secret_file"),
        ("", SECRET, "is missing beside cluster_secret_file"),
        ("localhost,LOCALHOST:8082", SECRET, "needs 2 to 64 names and has 1"),
        ("localhost:1,localhost:2", SECRET, "each node needs two ports"),
        ("http://localhost", SECRET, "write HOST or HOST:PORT"),
        ("localhost:1,localhost:2", "short", "fewer than 32 characters"),
        ("localhost:1,localhost:2", "{{ vault_straightway_cluster_secret }}", "placeholder"),
    ] {
        let mut command = Node::command(&site.file(0, "cache"), &["--cluster-peers", peers]);
        if !secret.is_empty() {
            fs::write(site.file(0, "secret"), secret).unwrap();
            command.arg("--cluster-secret-file").arg(site.file(0, "secret"));
        }
        command.stderr(File::create(site.file(0, "log")).unwrap());
        Node::spawn(command).unwrap_err();
        assert!(site.log(0).contains(expected), "{expected}");
        assert!(!site.file(0, "cache").exists());
    }
}

#[test]
fn a_member_on_all_addresses_is_reached_by_ipv4() {
    let site = Site::new();
    let listen = format!(":{}", site.ports[0]);
    let advertise = format!("127.0.0.1:{}", site.ports[0]);
    let flags = [
        "--size",
        "64MiB",
        "--cluster",
        "--cluster-listen",
        &listen,
        "--cluster-advertise",
        &advertise,
    ];
    let node = Node::start(&site.file(0, "cache"), &flags);
    assert!(node.lines.iter().any(|line| line.contains("udp://0.0.0.0:")), "{:?}", node.lines);
}
