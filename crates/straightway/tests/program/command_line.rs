//! The program's commands against a real node: output, exit codes, and errors.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use serde_json::Value;
use straightway_testing::origin::{Origin, Reply};

use crate::process::{Node, body_of};

const MIB: usize = 1024 * 1024;

struct Setup {
    dir: tempfile::TempDir,
    node: Node,
}

impl Setup {
    fn new() -> Self {
        let dir = tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a scratch folder");
        let node = Node::start(&dir.path().join("cli.cache"), &["--size", "64MiB"]);
        Self { dir, node }
    }

    fn run(&self, args: &[&str]) -> Output {
        run(self.dir.path(), self.node.data, self.node.admin, args)
    }
}

fn run(dir: &Path, data: SocketAddr, admin: SocketAddr, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_straightway"))
        .args(["--url", &format!("http://{data}"), "--admin-url", &format!("http://{admin}")])
        .args(args)
        .current_dir(dir)
        .output()
        .expect("the program runs")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", text(output)))
}

#[test]
fn bodies_of_every_kind_go_in_and_come_back() {
    let setup = Setup::new();
    let file = setup.dir.path().join("body.bin");
    for (key, len) in
        [("empty", 0), ("one", 1), ("dir/large.tar", 5 * MIB + 17), ("ключ с пробелом?#%", 70_000)]
    {
        let body = body_of(key, 1, len);
        std::fs::write(&file, &body).expect("written");
        let put = setup.run(&["put", "body.bin", key, "--json"]);
        assert!(put.status.success(), "{}", text(&put));
        assert_eq!(json(&put)["bytes"], len as u64);
        let got = setup.run(&["get", key, "-o", "back.bin", "--json"]);
        assert!(got.status.success(), "{}", text(&got));
        assert_eq!(json(&got)["sha256"], json(&put)["sha256"]);
        assert!(std::fs::read(setup.dir.path().join("back.bin")).expect("read") == body);
        assert!(setup.run(&["get", key]).stdout == body, "{key} to standard output");
    }
    let listed = json(&setup.run(&["ls", "--json"]));
    let keys: Vec<&str> =
        listed.as_array().expect("an array").iter().filter_map(|o| o["key"].as_str()).collect();
    assert_eq!(keys, ["dir/large.tar", "empty", "one", "ключ с пробелом?#%"]);
    assert_eq!(setup.run(&["ls", "dir/"]).stdout, b"dir/large.tar\n");
    let described = json(&setup.run(&["stat", "dir/large.tar", "--json"]));
    assert_eq!(
        (&described["len"], &described["content_type"]),
        (&(5 * MIB as u64 + 17).into(), &"application/x-tar".into())
    );
    let statistics = json(&setup.run(&["stat", "--json"]));
    assert_eq!(statistics["cache"]["objects"], 4);
    assert!(statistics["pools"].as_object().is_some_and(|pools| !pools.is_empty()));
    assert!(setup.run(&["rm", "one", "empty"]).status.success());
    let again = setup.run(&["rm", "one"]);
    assert_eq!(again.status.code(), Some(1));
    assert!(text(&again).contains("one"), "{}", text(&again));
    assert_eq!(setup.run(&["get", "one"]).status.code(), Some(1));
}

#[test]
fn exit_codes_and_messages_tell_what_to_do() {
    let setup = Setup::new();
    let dir = setup.dir.path();
    let closed = SocketAddr::from(([127, 0, 0, 1], 1));
    let unreachable = run(dir, closed, closed, &["ls"]);
    assert_eq!(unreachable.status.code(), Some(1));
    assert!(text(&unreachable).contains("is it running"), "{}", text(&unreachable));
    let usage = setup.run(&["put"]);
    assert_eq!(usage.status.code(), Some(2));
    let no_file = setup.run(&["put", "missing.bin"]);
    assert_eq!(no_file.status.code(), Some(1));
    assert!(text(&no_file).contains("missing.bin"));
    let busy = setup.node.data.to_string();
    let serve = |args: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_straightway"))
            .arg("serve")
            .args(args)
            .args(["--admin", "127.0.0.1:0"])
            .current_dir(dir)
            .output()
            .expect("the program runs");
        (output.status.code(), text(&output))
    };
    let cases: [(&[&str], i32, &str); 12] = [
        (&["--listen", &busy, "--cache", "other.cache", "--size", "4MiB"], 1, "--listen"),
        (&["--listen", "127.0.0.1:0", "--cache", "cli.cache", "--size", "64MiB"], 1, "in use"),
        (
            &["--listen", "127.0.0.1:0", "--cache", "/proc/none/c", "--size", "4MiB"],
            1,
            "/proc/none/c",
        ),
        (&["--listen", "127.0.0.1:0", "--cache", "z.cache", "--size", "0"], 1, "cache size is 0"),
        (
            &["--listen", "127.0.0.1:0", "--cache", "z.cache", "--size", "4194305"],
            1,
            "multiple of the block size",
        ),
        (
            &[
                "--listen",
                "127.0.0.1:0",
                "--cache",
                "z.cache",
                "--size",
                "4MiB",
                "--block-size",
                "3000",
            ],
            1,
            "power of two",
        ),
        (&["--listen", "127.0.0.1:0", "--cache", "z.cache", "--size", "4XB"], 2, "4XB"),
        (&["--listen", "nowhere"], 2, "nowhere"),
        (&["--io", "magic"], 2, "io_uring or portable"),
        (&["--listen", "0.0.0.0:0", "--cache", "z.cache", "--size", "4MiB"], 1, "--token-file"),
        (&["--config", "missing.toml"], 2, "missing.toml"),
        (&["--tls-cert", "c.pem"], 2, "tls_key"),
    ];
    for (args, code, words) in cases {
        let (status, message) = serve(args);
        assert_eq!(status, Some(code), "{args:?}: {message}");
        assert!(message.contains(words), "{args:?}: {message}");
    }
    std::fs::write(dir.join("straightway.toml"), "sise = \"4MiB\"\n").expect("written");
    let (status, message) = serve(&[]);
    assert_eq!(status, Some(2));
    assert!(message.contains("sise") && message.contains("straightway.toml"), "{message}");
}

#[test]
fn precedence_is_flags_then_environment_then_file_then_defaults() {
    let dir = tempfile::tempdir().expect("a folder");
    std::fs::write(
        dir.path().join("straightway.toml"),
        "size = \"2GiB\"\nttl = \"5m\"\nworkers = 3\n",
    )
    .expect("written");
    let output = Command::new(env!("CARGO_BIN_EXE_straightway"))
        .args(["serve", "--print-config", "--size", "4GiB"])
        .env("STRAIGHTWAY_SIZE", "3GiB")
        .env("STRAIGHTWAY_TTL", "7m")
        .current_dir(dir.path())
        .output()
        .expect("the program runs");
    let printed = text(&output);
    for line in ["size = \"4GiB\"", "ttl = \"7m\"", "workers = \"3\""] {
        assert!(printed.contains(line), "{printed}");
    }
}

#[test]
fn the_version_names_its_commit() {
    let dir = tempfile::tempdir().expect("a folder");
    let nowhere = SocketAddr::from(([127, 0, 0, 1], 1));
    let printed = text(&run(dir.path(), nowhere, nowhere, &["--version"]));
    let start = concat!("straightway ", env!("CARGO_PKG_VERSION"), " (");
    let named = printed.strip_prefix(start).and_then(|rest| rest.strip_suffix(")\n"));
    let named = named.expect(&printed);
    // The whole log, because a developer may commit while the tests run.
    let log = Command::new("git").args(["log", "--abbrev=9", "--format=%h %cs"]).output();
    let log = log.ok().filter(|git| git.status.success() && Path::new("../../.git").exists());
    match (option_env!("STRAIGHTWAY_COMMIT").filter(|commit| !commit.is_empty()), log) {
        (Some(commit), _) => assert_eq!(named, commit),
        (None, Some(log)) => assert!(text(&log).lines().any(|line| line == named), "{named}"),
        (None, None) => assert_eq!(named, "unknown commit"),
    }
}

#[test]
fn completions_and_manual_pages_come_from_the_program() {
    let dir = tempfile::tempdir().expect("a folder");
    let nowhere = SocketAddr::from(([127, 0, 0, 1], 1));
    for shell in ["bash", "fish", "zsh"] {
        let script = run(dir.path(), nowhere, nowhere, &["completions", shell]);
        assert!(script.status.success() && text(&script).contains("print-config"), "{shell}");
    }
    assert!(run(dir.path(), nowhere, nowhere, &["man", "pages"]).status.success());
    let page = std::fs::read_to_string(dir.path().join("pages/straightway-serve.1"));
    assert!(page.expect("a page").contains("print\\-config"));
}

#[test]
fn fsck_finds_damage_and_reports_it_by_its_exit_code() {
    let setup = Setup::new();
    for key in ["a", "b"] {
        std::fs::write(setup.dir.path().join("body.bin"), body_of(key, 1, 300_000))
            .expect("written");
        assert!(setup.run(&["put", "body.bin", key]).status.success());
    }
    let busy = setup.run(&["fsck", "cli.cache"]);
    assert_eq!(busy.status.code(), Some(1), "a node uses it: {}", text(&busy));
    let Setup { dir, node } = setup;
    let nowhere = node.data;
    node.kill();
    let fsck = || run(dir.path(), nowhere, nowhere, &["fsck", "cli.cache", "--json"]);
    let clean = fsck();
    assert!(clean.status.success(), "{}", text(&clean));
    assert_eq!((&json(&clean)["objects"], &json(&clean)["clean"]), (&2.into(), &true.into()));
    damage_body(&dir.path().join("cli.cache"), &body_of("b", 1, 300_000));
    let damaged = fsck();
    assert_eq!(damaged.status.code(), Some(1));
    assert_eq!(json(&damaged)["damaged"][0]["key"], "b");
    assert_eq!(json(&damaged)["objects"], 1);
}

#[test]
fn fsck_escapes_the_key_of_a_damaged_object() {
    let setup = Setup::new();
    let body = body_of("a", 1, 300_000);
    std::fs::write(setup.dir.path().join("body.bin"), &body).expect("written");
    assert!(setup.run(&["put", "body.bin", "a\u{202e}b"]).status.success());
    let Setup { dir, node } = setup;
    let nowhere = node.data;
    node.kill();
    damage_body(&dir.path().join("cli.cache"), &body);
    let report = text(&run(dir.path(), nowhere, nowhere, &["fsck", "cli.cache"]));
    assert!(report.contains(r"object a\u{202e}b at byte"), "{report}");
}

#[test]
fn fsck_names_each_file_that_it_cannot_read() {
    let dir = tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a scratch folder");
    let unused = SocketAddr::from(([127, 0, 0, 1], 1));
    let checked = run(dir.path(), unused, unused, &["fsck", "first.cache", "second.cache"]);
    let report = text(&checked);
    assert_eq!(checked.status.code(), Some(1), "{report}");
    assert!(report.contains("first.cache") && report.contains("second.cache"), "{report}");
}

/// Flips a bit of `body` in the file `cache`.
pub(crate) fn damage_body(cache: &Path, body: &[u8]) {
    let mut bytes = std::fs::read(cache).expect("read");
    let needle = &body[..64];
    let at =
        bytes.windows(64).position(|window| window == needle).expect("the body is in the file");
    bytes[at + 10] ^= 1;
    std::fs::write(cache, bytes).expect("written");
}

#[test]
fn fsck_needs_no_write_permission() {
    let Setup { dir, node } = Setup::new();
    node.kill();
    let cache = dir.path().join("cli.cache");
    let mut permissions = cache.metadata().expect("a file").permissions();
    permissions.set_readonly(true);
    std::fs::set_permissions(&cache, permissions).expect("changed");
    let program = env!("CARGO_BIN_EXE_straightway");
    let is_privileged = std::fs::File::options().write(true).open(&cache).is_ok();
    let mut command = Command::new(if is_privileged { "setpriv" } else { program });
    if is_privileged {
        command.args(["--bounding-set=-dac_override", "--inh-caps=-dac_override", program]);
    }
    let checked = command.arg("fsck").arg(&cache).output().expect("the program runs");
    assert!(checked.status.success(), "{}", text(&checked));
}

/// A request up to its body, or to where the connection ends.
fn request_head(client: &mut TcpStream) -> Vec<u8> {
    let mut head = vec![0; 16 * 1024];
    let mut have = 0;
    while !head[..have].windows(4).any(|end| end == b"\r\n\r\n") {
        match client.read(&mut head[have..]) {
            Ok(read) if read > 0 => have += read,
            _ => break,
        }
    }
    head.truncate(have);
    head
}

/// Passes one connection for each of `cuts` on to a node, and closes it after that number of bytes of the answer.
fn cutting_proxy(node: SocketAddr, cuts: Vec<usize>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        let mut cuts = cuts.into_iter();
        while let Ok((mut client, _)) = listener.accept() {
            let mut upstream = TcpStream::connect(node).expect("the node accepts");
            upstream.write_all(&request_head(&mut client)).expect("passed on");
            let limit = cuts.next().unwrap_or(usize::MAX);
            // An answer ends, or is cut; either way the connection does.
            drop(std::io::copy(&mut upstream.take(limit as u64), &mut client));
        }
    });
    address
}

#[test]
fn an_interrupted_download_goes_on_where_it_broke_and_is_verified() {
    let setup = Setup::new();
    let body = body_of("resumed", 1, 5 * MIB);
    std::fs::write(setup.dir.path().join("body.bin"), &body).expect("written");
    assert!(setup.run(&["put", "body.bin", "resumed"]).status.success());
    let proxy = cutting_proxy(setup.node.data, vec![MIB, 2 * MIB, 100_000]);
    let got = run(
        setup.dir.path(),
        proxy,
        setup.node.admin,
        &["get", "resumed", "-o", "back.bin", "--json"],
    );
    assert!(got.status.success(), "{}", text(&got));
    assert!(std::fs::read(setup.dir.path().join("back.bin")).expect("read") == body);
    // A partial file from an earlier run is resumed, unless it belongs to another object.
    std::fs::write(setup.dir.path().join("back2.bin.part"), &body[..3 * MIB]).expect("written");
    let etag = json(&setup.run(&["stat", "resumed", "--json"]))["etag"].clone();
    let note = serde_json::json!({ "key": "resumed", "etag": etag, "total": body.len() });
    std::fs::write(setup.dir.path().join("back2.bin.part.json"), note.to_string())
        .expect("written");
    let resumed = setup.run(&["get", "resumed", "-o", "back2.bin", "--json"]);
    assert_eq!(json(&resumed)["resumed"], 3 * MIB as u64, "{}", text(&resumed));
    assert!(std::fs::read(setup.dir.path().join("back2.bin")).expect("read") == body);
    let stale = serde_json::json!({ "key": "resumed", "etag": "\"0123\"", "total": body.len() });
    std::fs::write(setup.dir.path().join("back3.bin.part"), vec![7; 3 * MIB]).expect("written");
    std::fs::write(setup.dir.path().join("back3.bin.part.json"), stale.to_string())
        .expect("written");
    let restarted = setup.run(&["get", "resumed", "-o", "back3.bin", "--json"]);
    assert!(restarted.status.success());
    assert_eq!(json(&restarted)["resumed"], 0, "{}", text(&restarted));
    assert!(std::fs::read(setup.dir.path().join("back3.bin")).expect("read") == body);
}

#[test]
fn bytes_that_do_not_match_their_digest_are_refused() {
    let dir = tempfile::tempdir().expect("a folder");
    let tag = format!("etag: \"{:032}\"", 0);
    let server = Origin::answering(move |_| Reply::ok("lies").with(&tag));
    let liar = server.address;
    let got = run(dir.path(), liar, liar, &["get", "anything", "-o", "out.bin"]);
    assert_eq!(got.status.code(), Some(1));
    assert!(text(&got).contains("digest"), "{}", text(&got));
    assert!(!dir.path().join("out.bin").exists(), "nothing wrong appears under the file's name");
}

#[test]
fn sigterm_drains_and_exits_with_zero() {
    let mut setup = Setup::new();
    let stopped = Command::new("kill").arg(setup.node.child.id().to_string()).status();
    assert!(stopped.expect("kill runs").success());
    assert_eq!(setup.node.child.wait().expect("it ends").code(), Some(0));
}

#[test]
fn input_without_a_length_is_stored_whole_and_invalid_header_values_are_refused() {
    let setup = Setup::new();
    let shell = |script: &str| {
        Command::new("sh")
            .args(["-c", script])
            .env("STRAIGHTWAY_URL", format!("http://{}", setup.node.data))
            .env("STRAIGHTWAY_ADMIN_URL", format!("http://{}", setup.node.admin))
            .env("SW", env!("CARGO_BIN_EXE_straightway"))
            .current_dir(setup.dir.path())
            .output()
            .expect("a shell")
    };
    let piped = shell("mkfifo pipe && (head -c 300000 /dev/zero > pipe &) && $SW put pipe key");
    assert!(piped.status.success() && text(&piped).contains("293 KiB"), "{}", text(&piped));
    assert_eq!(setup.run(&["get", "key"]).stdout.len(), 300_000);
    assert!(setup.run(&["put", "/proc/self/status", "proc"]).status.success());
    assert!(!setup.run(&["get", "proc"]).stdout.is_empty(), "a file of no announced length");
    std::fs::write(setup.dir.path().join("body"), b"body").expect("written");
    let tagged = setup.run(&["put", "body", "k", "--tag", "two\nlines"]);
    assert!(
        tagged.status.code() == Some(1) && text(&tagged).contains("the tag holds"),
        "{}",
        text(&tagged)
    );
    for attempt in 1.. {
        let begun = Instant::now();
        assert!(setup.run(&["put", "body", "k", "--max-age", "1ms"]).status.success());
        if setup.run(&["get", "k"]).stdout == b"body" {
            break;
        }
        // The object lives for one second, so retry if the check came later.
        assert!(begun.elapsed() > Duration::from_millis(900), "rounded up, not expired at once");
        assert!(attempt < 30, "no two programs run within a second here");
    }
    std::fs::write(setup.dir.path().join("token"), "# a comment\ntwo").expect("written");
    assert_eq!(setup.run(&["put", "body", "k", "--token-file", "token"]).status.code(), Some(2));
    assert_eq!(setup.run(&["put", "-"]).status.code(), Some(2), "no key");
    // A reader that closes the pipe early causes neither a failure nor a panic.
    let cut = shell("$SW rm key k | true; $SW ls; echo done");
    assert!(text(&cut).ends_with("done\n") && !text(&cut).contains("panicked"), "{}", text(&cut));
}

#[test]
fn get_writes_to_devices_and_never_mixes_versions() {
    let setup = Setup::new();
    let write =
        |bytes: &[u8]| std::fs::write(setup.dir.path().join("body"), bytes).expect("written");
    write(b"the first version");
    assert!(setup.run(&["put", "body", "key"]).status.success());
    assert!(setup.run(&["get", "key", "-o", "/dev/null"]).status.success());
    assert!(!Path::new("/dev/null.part").exists() && !Path::new("/dev/null").is_file());
    // Everything was there when the last attempt was killed; the object was replaced since.
    assert!(setup.run(&["get", "key", "-o", "out"]).status.success());
    let etag = json(&setup.run(&["stat", "key", "--json"]))["etag"].clone();
    let part = |name: &str| setup.dir.path().join(name);
    std::fs::rename(part("out"), part("out.part")).expect("renamed");
    let note = serde_json::json!({ "key": "key", "etag": etag, "total": 17 });
    std::fs::write(part("out.part.json"), note.to_string()).expect("written");
    write(b"the second one");
    assert!(setup.run(&["put", "body", "key"]).status.success());
    assert!(setup.run(&["get", "key", "-o", "out"]).status.success());
    assert_eq!(std::fs::read(part("out")).expect("read"), b"the second one");
    // A damaged part costs one attempt.
    std::fs::write(part("new.part"), b"damaged").expect("written");
    let etag = json(&setup.run(&["stat", "key", "--json"]))["etag"].clone();
    let note = serde_json::json!({ "key": "key", "etag": etag, "total": 14 });
    std::fs::write(part("new.part.json"), note.to_string()).expect("written");
    assert_eq!(setup.run(&["get", "key", "-o", "new"]).status.code(), Some(1));
    assert!(setup.run(&["get", "key", "-o", "new"]).status.success());
    assert_eq!(std::fs::read(part("new")).expect("read"), b"the second one");
    // Another process is downloading to the same file.
    let held = std::fs::File::create(part("busy.part")).expect("made");
    held.try_lock().expect("locked");
    let busy = setup.run(&["get", "key", "-o", "busy"]);
    assert!(
        busy.status.code() == Some(1) && text(&busy).contains("another get"),
        "{}",
        text(&busy)
    );
}

#[tokio::test]
async fn no_error_about_a_file_that_may_have_keeps_advises_format() {
    use straightway::cache::{CacheError, RawDiskCache};

    let dir = tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a scratch folder");
    let path = || dir.path().join("kept.cache");
    let cache = RawDiskCache::builder(path()).size(16 << 20).open().await.expect("a cache");
    cache.close().await.expect("closed");
    drop(cache);
    let smaller = RawDiskCache::builder(path()).size(8 << 20).open().await.expect_err("refused");
    assert!(smaller.to_string().contains("made with 16777216; give that value"), "{smaller}");
    for error in [
        smaller,
        CacheError::Foreign { path: path() },
        CacheError::OtherCache { path: path() },
        CacheError::Damaged { path: path() },
        CacheError::NewerFormat { path: path(), found: "version 99".to_owned() },
    ] {
        assert!(!error.to_string().contains("--format"), "{error}");
    }
}

#[test]
fn format_keeps_a_sound_cache() {
    let dir = tempfile::TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a scratch folder");
    let file = dir.path().join("kept.cache");
    let options = ["--size", "16MiB", "--format"];
    let node = Node::start(&file, &options);
    assert_eq!(node.client().put("/key", b"kept").expect("stored"), 201);
    node.kill();
    let node = Node::start(&file, &options);
    assert_eq!(node.client().get("/key").expect("answered").status, 200);
    node.kill();
    let node = Node::start(&file, &["--size", "8MiB", "--format"]);
    assert_eq!(
        node.client().get("/key").expect("answered").status,
        404,
        "other sizes: started empty"
    );
}

#[test]
fn the_start_names_the_limits_of_objects_and_of_responses() {
    let lines = Setup::new().node.lines.join("\n");
    let limits = "objects up to 16.0 MiB, responses of known length up to 50.8 MiB\n";
    assert!(lines.contains(limits), "{lines}");
}
