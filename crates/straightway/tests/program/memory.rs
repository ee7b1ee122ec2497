//! `--memory`, and a node in a cgroup with a memory limit.
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use straightway_testing::{Node, Process, Undo, random_bytes, skips_long_test, wait_until};

use crate::behind_routes::run;

const MIB: u64 = 1 << 20;
const LIMIT: u64 = 320 * MIB;
const HEADROOM: u64 = 64 * MIB;
const BODY_BYTES: usize = 16 << 20;

/// Takes as many MiB as each line says, and answers when it has them.
const NEIGHBOUR: &str = "
import sys
held = []
for line in sys.stdin:
    held.append(b'x' * (int(line) << 20))
    print(flush=True)
";

/// A cgroup with [`LIMIT`]. Its processes must be dropped first.
struct Group {
    folder: PathBuf,
    _made: Undo,
}

impl Group {
    fn new(name: &str) -> Option<Self> {
        Self::make(name).inspect_err(|error| println!("SKIP memory limit: {error}")).ok()
    }

    fn make(name: &str) -> std::io::Result<Self> {
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let group_after =
            |mark| groups.lines().find_map(|line| Some(Path::new(line.split_once(mark)?.1)));
        let root = Path::new("/sys/fs/cgroup");
        // In version 2, a cgroup with processes cannot pass a controller on to children, so the new one is a sibling.
        let above = group_after("0::/").and_then(Path::parent).unwrap_or(Path::new(""));
        let (parent, limit) = match group_after(":memory:/") {
            Some(group) => (root.join("memory").join(group), "memory.limit_in_bytes"),
            None => (root.join(above), "memory.max"),
        };
        let folder = parent.join(format!("straightway-test-{}-{name}", std::process::id()));
        let group = Self { _made: Undo::cgroup(&folder)?, folder };
        group.set(limit, LIMIT)?;
        // With swap, a full group would be slow and not lose a process.
        drop(group.set("memory.swap.max", 0).or_else(|_| group.set("memory.swappiness", 0)));
        Ok(group)
    }

    fn set(&self, name: &str, value: u64) -> std::io::Result<()> {
        let mut file = fs::File::options().write(true).open(self.folder.join(name))?;
        file.write_all(value.to_string().as_bytes())
    }

    /// The bytes that the kernel cannot take from the processes.
    fn anonymous(&self) -> u64 {
        let stat = fs::read_to_string(self.folder.join("memory.stat")).unwrap();
        let mut fields = stat.lines().filter_map(|line| line.split_once(' '));
        fields.find(|(name, _)| matches!(*name, "rss" | "anon")).unwrap().1.parse().unwrap()
    }

    /// A command that joins the group, and runs its arguments.
    fn command(&self) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(&self.folder);
        command
    }

    /// Starts a node behind `wrapper`, with more memory than the group has. Its log is `log` in `folder`.
    fn node(&self, folder: &Path, wrapper: &[&str], more: &[&str]) -> Node {
        let flags = [&["--size", "512MiB", "--memory", "1GiB", "--workers", "2"], more].concat();
        let serve = Node::command(&folder.join("cache"), &flags);
        let mut command = self.command();
        // Pages count for the group that reads them first, and the node locks those of its program.
        fs::read(serve.get_program()).unwrap();
        command.args(wrapper).arg(serve.get_program()).args(serve.get_args());
        command.stderr(fs::File::create(folder.join("log")).unwrap());
        Node::spawn(command).expect("the node starts")
    }
}

/// Objects that differ in each byte, and together leave less of [`LIMIT`] than the headroom.
struct Objects(Vec<u8>);

impl Objects {
    const COUNT: usize = 18;

    fn stored_in(node: &Node) -> Self {
        let objects = Self(random_bytes(1, BODY_BYTES + Self::COUNT));
        let mut client = node.client();
        for number in 0..Self::COUNT {
            assert_eq!(client.put(&format!("/{number}"), objects.body(number)).unwrap(), 201);
        }
        objects
    }

    fn body(&self, number: usize) -> &[u8] {
        &self.0[number..][..BODY_BYTES]
    }

    fn download(&self, node: &Node, number: usize) {
        let number = number % Self::COUNT;
        let answer = node.client().get(&format!("/{number}")).unwrap();
        assert!(answer.status == 200 && answer.body == self.body(number), "object {number}");
    }

    /// Starts 200 short downloads, calls `after_each` with the number of each, and only then reads them. Each client can hold a huge page
    /// with its few bytes, and all of them more than [`LIMIT`].
    fn stall_clients(&self, node: &Node, after_each: impl Fn(usize)) {
        let stall = |number: usize| {
            let object = number % Self::COUNT;
            let start = (number / Self::COUNT % 8) << 21;
            let mut client = TcpStream::connect(node.data).unwrap();
            let range = format!("Range: bytes={start}-{}", start + 99_999);
            write!(
                client,
                "GET /{object} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n{range}\r\n\r\n"
            )
            .unwrap();
            client.read_exact(&mut [0]).expect("the node lives");
            after_each(number);
            (client, &self.body(object)[start..][..100_000])
        };
        for (mut client, expected) in (0..200).map(stall).collect::<Vec<_>>() {
            let mut received = Vec::new();
            client.read_to_end(&mut received).unwrap();
            assert!(received.ends_with(expected));
        }
        self.download(node, 0);
    }

    /// Downloads one after the other until the frames take `bytes`.
    fn fill(&self, node: &Node, bytes: u64) {
        let mut numbers = 0..;
        wait_until("the frames grow", || {
            self.download(node, numbers.next().unwrap());
            memory(node, "resident") >= bytes
        });
    }
}

fn memory(node: &Node, name: &str) -> u64 {
    node.stats()["memory"][name].as_u64().expect("a number")
}

/// Not in tmpfs, where the cache file would count as memory.
fn folder_on_disk() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

#[test]
fn a_reload_changes_the_memory_and_a_small_cache_has_none_by_default() {
    let folder = folder_on_disk();
    let file = folder.path().join("node.toml");
    fs::write(&file, "memory = \"16MiB\"").unwrap();
    let flags = ["--size", "64MiB", "--config", file.to_str().unwrap()];
    let node = Node::start(&folder.path().join("cache"), &flags);
    let expected = "memory up to 16.0 MiB for large objects";
    assert!(node.lines.iter().any(|line| line.starts_with(expected)), "{:?}", node.lines);
    let body = random_bytes(1, 4 << 20);
    assert_eq!(node.client().put("/a", &body).unwrap(), 201);

    for (text, bytes) in [("", 0), ("memory = \"32MiB\"", 32 * MIB), ("memory = \"0\"", 0)] {
        fs::write(&file, text).unwrap();
        assert_eq!(run(&node, &["reload"]).stdout, b"changed: memory\n");
        assert_eq!((memory(&node, "setting"), memory(&node, "limit")), (bytes, bytes));
        assert!(node.client().get("/a").unwrap().body == body);
        wait_until("frames follow the setting", || (memory(&node, "resident") > 0) == (bytes > 0));
    }
    assert!(memory(&node, "hit_bytes") + memory(&node, "miss_bytes") > 0);
}

#[test]
fn frames_make_room_for_a_neighbour_and_grow_again_after_it() {
    const STEP_MIB: u64 = 24;
    let Some(group) = Group::new("neighbour") else { return };
    let folder = folder_on_disk();
    let node = group.node(folder.path(), &[], &[]);
    let objects = Objects::stored_in(&node);
    objects.fill(&node, LIMIT / 2);

    let mut command = group.command();
    command.args(["python3", "-c", NEIGHBOUR]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut neighbour = Process::spawn(&mut command).unwrap();
    let mut answers = BufReader::new(neighbour.stdout.take().unwrap()).lines();
    for step in 1..=7 {
        writeln!(neighbour.stdin.as_mut().unwrap(), "{STEP_MIB}").unwrap();
        answers.next().expect("the neighbour lives").unwrap();
        // The node's other memory is not known here, so this is an upper bound. The group's own count is exact.
        let left = LIMIT - HEADROOM - step * STEP_MIB * MIB;
        wait_until("the frames shrink", || {
            memory(&node, "resident") <= left && group.anonymous() <= LIMIT - HEADROOM
        });
        objects.download(&node, usize::try_from(step).unwrap());
    }
    drop(neighbour.stdin.take());
    assert!(neighbour.wait().unwrap().success());
    wait_until("the limit rises", || memory(&node, "limit") >= LIMIT / 2);
    objects.fill(&node, LIMIT / 2);
}

/// Words that run their arguments with a new tmpfs on `folder`.
fn with_tmpfs(folder: &str) -> Option<[&str; 6]> {
    let wrapper = ["unshare", "-m", "sh", "-c", r#"mount -t tmpfs none "$0" && exec "$@""#, folder];
    let tried = Command::new(wrapper[0]).args(&wrapper[1..]).arg("true").output();
    if !tried.is_ok_and(|output| output.status.success()) {
        println!("SKIP memory limit: unshare cannot make a mount namespace");
        return None;
    }
    Some(wrapper)
}

#[test]
fn slow_clients_that_hold_all_frames_do_not_pin_the_headroom_too() {
    if skips_long_test() {
        return;
    }
    let Some(group) = Group::new("stalled") else { return };
    let folder = folder_on_disk();
    let node = group.node(folder.path(), &[], &[]);
    Objects::stored_in(&node).stall_clients(&node, |_| {});
}

#[test]
fn a_hidden_limit_is_measured_for_all_disks_and_counts_the_pages_in_sockets() {
    if skips_long_test() {
        return;
    }
    let Some(wrapper) = with_tmpfs("/sys/fs/cgroup") else { return };
    let Some(group) = Group::new("hidden") else { return };
    let folder = folder_on_disk();
    let second = folder.path().join("second");
    let node = group.node(folder.path(), &wrapper, &["--cache", second.to_str().unwrap()]);
    assert!(memory(&node, "limit") > LIMIT);

    let objects = Objects::stored_in(&node);
    let mut numbers = 0..;
    let log = || fs::read_to_string(folder.path().join("log")).unwrap();
    let warnings = || log().matches("its limit cannot be read").count();
    wait_until("the limit is found", || {
        objects.download(&node, numbers.next().unwrap());
        warnings() > 0 && memory(&node, "limit") < LIMIT - HEADROOM
    });

    objects.stall_clients(&node, |number| {
        if number.is_multiple_of(8) {
            objects.download(&node, number / 8);
        }
    });
    assert_eq!(warnings(), 1, "{}", log());
}

#[test]
fn frames_are_copied_and_counted_so_without_vmsplice_or_a_pipe() {
    let tried = Command::new("strace").args(["-D", "-o", "/dev/null", "true"]).output();
    if !tried.is_ok_and(|output| output.status.success() && output.stderr.is_empty()) {
        return println!("SKIP strace may not attach here, or is not installed");
    }
    for call in ["vmsplice", "pipe2"] {
        let folder = folder_on_disk();
        let flags = ["--size", "64MiB", "--memory", "16MiB"];
        let serve = Node::command(&folder.path().join("cache"), &flags);
        let mut command = Command::new("strace");
        command.args(["-D", "-f", "-o", "/dev/null", &format!("--inject={call}:error=EPERM")]);
        command.arg(serve.get_program()).args(serve.get_args());
        let node = Node::spawn(command).expect("the node starts");
        let body = random_bytes(1, 4 << 20);
        assert_eq!(node.client().put("/a", &body).unwrap(), 201);
        assert!(node.client().get("/a").unwrap().body == body);
        let bytes = |name: &str| node.stats()["zero_copy"][name].as_u64().unwrap();
        wait_until("the hit is counted", || bytes("writev_bytes") + bytes("sendfile_bytes") > 0);
        assert_eq!(bytes("sendfile_bytes"), 0, "{call}");
    }
}
