//! `warm` succeeds only if all is stored at its end, and says beforehand what cannot fit. The node can also warm by itself.
use std::fs;
use std::process::Command;

use bytes::Bytes;
use serde_json::{Value, json};
use straightway_testing::wait_until;
use tempfile::TempDir;

use crate::origins::kinds::sha256;
use crate::origins::{Origin, Reply};
use crate::process::{Client, Node};

pub(crate) const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
pub(crate) const MIB: usize = 1 << 20;

/// A node with a cache of 16 MiB, in front of a hub whose files all have their digests.
pub(crate) struct Site {
    pub(crate) hub: Origin,
    pub(crate) node: Node,
    dir: TempDir,
    flags: Vec<String>,
}

/// The exit code, and all that a command has printed.
pub(crate) type Ran = (i32, String);

impl Site {
    /// `more` goes on in the table of the mirror. Its path is `/hf/`.
    pub(crate) fn start(more: &str, flags: &[&str]) -> Self {
        let hub = Origin::start();
        let dir = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        hub.otherwise(|_| Reply::status(404));
        let file = dir.path().join("node.toml");
        let route = "[[route]]\nmirror = 'huggingface'\npath = '/hf/'";
        fs::write(&file, format!("{route}\norigin = '{}'\n{more}", hub.url())).unwrap();
        let flags = [&["--size", "16MiB", "--config", file.to_str().unwrap()], flags].concat();
        let node = Node::start(&dir.path().join("cache"), &flags);
        Self { hub, node, dir, flags: flags.into_iter().map(Into::into).collect() }
    }

    /// Publishes a model. Each file has a name, the value of all its bytes, and their number.
    pub(crate) fn publish(&self, model: &str, files: &[(&str, u8, usize)]) {
        let json =
            |value: Value| Reply::ok(value.to_string()).with("content-type: application/json");
        let mut entries = Vec::new();
        for (file, value, len) in files {
            let body = Bytes::from(vec![*value; *len]);
            let oid = sha256(&body);
            entries
                .push(json!({ "type": "file", "path": file, "size": len, "lfs": { "oid": oid } }));
            for revision in [COMMIT, "main"] {
                let body = body.clone();
                let oid = oid.clone();
                self.hub.decides(&format!("/{model}/resolve/{revision}/{file}"), move |asked| {
                    Reply::ranged(asked.field("range"), body.len(), |range| body.slice(range))
                        .with(format!("x-linked-etag: \"{oid}\""))
                        .with(format!("x-repo-commit: {COMMIT}"))
                        .with("accept-ranges: bytes")
                });
            }
        }
        let api = format!("/api/models/{model}");
        self.hub.answers(&format!("{api}/revision/main"), [json(json!({ "sha": COMMIT }))]);
        let list = format!("{api}/tree/{COMMIT}?recursive=true&expand=false");
        self.hub.answers(&list, [json(entries.into())]);
    }

    /// Runs `warm`. Without `--keep`, it does not know the admin listener.
    pub(crate) fn warm(&self, args: &[&str]) -> Ran {
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        command.args(["warm", "--url", &self.node.data.to_string()]).args(args);
        if args.contains(&"--keep") {
            command.args(["--admin-url", &self.node.admin.to_string()]);
        }
        let output = command.env_remove("HF_TOKEN").output().unwrap();
        let text = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
        (output.status.code().unwrap(), text)
    }

    /// Kills the node, and starts it again offline.
    pub(crate) fn crash(self) -> Self {
        self.node.kill();
        let flags: Vec<_> = self.flags.iter().map(String::as_str).chain(["--offline"]).collect();
        Self { node: Node::start(&self.dir.path().join("cache"), &flags), ..self }
    }

    /// The length of the body that a client gets for a file of the branch `main`. `None`: it gets an error.
    pub(crate) fn read(&self, model: &str, file: &str) -> Option<usize> {
        let answer = self.node.client().get(&format!("/hf/{model}/resolve/main/{file}")).ok()?;
        (answer.status == 200).then_some(answer.body.len())
    }

    pub(crate) fn admin(
        &self,
        method: &str,
        path: &str,
        token: &str,
        body: &Value,
    ) -> (u16, Value) {
        let login = format!("Bearer {token}");
        let body = (!body.is_null()).then(|| body.to_string());
        let mut client = Client::connect(self.node.admin).unwrap();
        let fields = [("authorization", &*login)];
        let answer = client.request(method, path, &fields, body.as_deref().map(str::as_bytes));
        let answer = answer.unwrap();
        (answer.status, serde_json::from_slice(&answer.body).unwrap())
    }

    /// Has the node warm by itself, and returns the job once it has ended.
    pub(crate) fn job(&self, token: &str, request: &Value) -> Value {
        let (status, mut job) = self.admin("POST", "/api/warm", token, request);
        assert_eq!((status, &job["state"]), (202, &json!("running")), "{job}");
        wait_until("the job to end", || {
            job = self.admin("GET", "/api/warm", "", &Value::Null).1["jobs"][0].take();
            job["state"] != "running"
        });
        job
    }

    pub(crate) fn requests_for_files(&self) -> usize {
        self.hub.count(|asked| asked.target.contains("/resolve/"))
    }
}

#[track_caller]
pub(crate) fn assert_ran((code, text): Ran, expected: i32, words: &str) {
    assert!(code == expected && text.contains(words), "{code}: {text}");
}

#[test]
fn what_cannot_fit_is_refused_before_any_file_is_fetched() {
    let site = Site::start("", &[]);
    site.publish("a/one", &[("w", 1, 4 * MIB), ("shared", 2, 4 * MIB)]);
    site.publish("a/two", &[("w", 3, 7 * MIB), ("shared", 2, 4 * MIB)]);
    site.publish("a/huge", &[("w", 4, 15 * MIB), ("small", 5, 9)]);
    let both = site.warm(&["huggingface:a/one", "huggingface:a/two"]);
    assert!(both.1.contains("the files take 15.0 MiB"), "a shared file counts once: {}", both.1);
    assert_ran(both, 1, "--size 1GiB would hold them");
    assert_ran(site.warm(&["huggingface:a/huge"]), 1, "--size 1GiB would hold it");
    assert_eq!(site.requests_for_files(), 0);
    let paths = ["one/resolve/main/w", "two/resolve/main/w", "one/resolve/main/shared"];
    let paths = paths.map(|path| format!("/hf/a/{path}"));
    assert_ran(site.warm(&paths.each_ref().map(String::as_str)), 1, "--size 1GiB");
    assert_eq!(
        site.hub.count(|request| request.method == "GET" && request.target.contains("/resolve/")),
        0
    );
}

#[test]
fn a_model_takes_the_place_of_hot_files_and_is_there_after_a_kill() {
    let site = Site::start("", &[]);
    let names: Vec<_> = (0..14).map(|number| number.to_string()).collect();
    let others: Vec<_> = names.iter().zip(10..).map(|(name, at)| (&**name, at, MIB)).collect();
    site.publish("a/hot", &others);
    let shards: Vec<_> = names.iter().zip(1..7).map(|(name, at)| (&**name, at, MIB)).collect();
    site.publish("a/new", &shards);
    site.read("a/new", "0");
    for name in names.iter().flat_map(|name| [name; 4]) {
        assert_eq!(site.read("a/hot", name), Some(MIB));
    }
    assert_ran(site.warm(&["huggingface:a/new"]), 0, "already there");
    let site = site.crash();
    for (name, ..) in shards {
        assert_eq!(site.read("a/new", name), Some(MIB), "{name}");
    }
}

#[test]
fn the_check_sees_a_missing_slice_and_asks_no_origin() {
    let site = Site::start("", &[]);
    site.publish("a/m", &[("w", 1, 9 * MIB)]);
    let path = format!("/hf/a/m/resolve/{COMMIT}/w");
    let stored_len = || {
        let fields = [("straightway-command", "check")];
        let answer = site.node.client().request("OPTIONS", &path, &fields, None).unwrap();
        serde_json::from_slice::<Value>(&answer.body).unwrap()["stored"]["len"].as_u64()
    };
    assert_eq!((stored_len(), site.hub.lines().len()), (None, 0));
    let part = site.node.client().request("GET", &path, &[("range", "bytes=0-9")], None).unwrap();
    assert_eq!((part.status, stored_len()), (206, None));
    assert_ran(site.warm(&[&path]), 0, "1 file (9.00 MiB) fetched");
    assert_eq!(stored_len(), Some(9 << 20));
}

#[test]
fn a_file_that_is_lost_during_the_run_is_fetched_again_and_one_that_is_not_stored_fails() {
    let origin = Origin::start();
    let site = Site::start("", &["--origin", &origin.url()]);
    let data = site.node.data;
    let purge =
        move |path| Client::connect(data).unwrap().request("PURGE", path, &[], None).unwrap();
    origin.otherwise(move |asked| {
        if asked.method == "GET" && asked.target == "/last" {
            purge("/first");
        }
        let directive = if asked.target == "/secret" { "no-store" } else { "max-age=3600" };
        Reply::ok("1234").with(format!("cache-control: {directive}"))
    });
    let downloads = |path| origin.count(|asked| asked.method == "GET" && asked.target == path);
    assert_ran(site.warm(&["/first", "/last", "--jobs=1"]), 0, "2 files (8 B) fetched");
    assert_eq!([downloads("/first"), downloads("/last")], [2, 1]);
    assert_ran(site.warm(&["/secret"]), 1, "/secret was delivered but not stored: no-store");
    assert_eq!(downloads("/secret"), 1);
}

#[test]
fn files_are_selected_and_a_refused_model_costs_one_line() {
    let site = Site::start("", &[]);
    let files = [("a.json", 1, 1), ("onnx/a.json", 2, 2), ("w.bin", 3, 4), ("w.gguf", 4, 8)];
    site.publish("a/m", &files);
    site.publish("a/gated", &files);
    for (file, ..) in files {
        site.hub.decides(&format!("/a/gated/resolve/{COMMIT}/{file}"), |_| Reply::status(403));
    }
    let (code, text) = site.warm(&["huggingface:a/gated", "--jobs=1"]);
    assert_eq!((code, text.matches("error:").count()), (1, 1), "{text}");
    assert_eq!(
        site.hub
            .count(|request| request.target.contains("/resolve/")
                && !request.target.ends_with("/a.json")),
        0
    );
    let chosen = ["--include", "*.json", "--include", "*.gguf", "--exclude", "onnx/"];
    assert_ran(
        site.warm(&[&["huggingface:a/m"], &chosen[..]].concat()),
        0,
        "2 files (9 B) fetched",
    );
    assert_ran(site.warm(&["huggingface:a/m", "--include", "*.pt"]), 1, "files such as a.json");
    assert_ran(site.warm(&["docker:a/m", "--include", "*.pt"]), 2, "--include");
    let list = site.dir.path().join("list");
    for (text, code, words) in
        [("# a\rhuggingface:a/m\r", 0, "2 files (6 B) fetched"), ("# a\n", 2, "lists nothing")]
    {
        fs::write(&list, text).unwrap();
        assert_ran(site.warm(&["--file", list.to_str().unwrap()]), code, words);
    }
}

#[test]
fn packages_are_there_offline_with_their_documents() {
    let index = Origin::start();
    let link = |file: &str, more: &str| format!("<a href='../../f/{file}' {more}>");
    let page = [
        link("my_demo-1.9-py3-none-any.whl", ""),
        link("my_demo-1.10-py3-none-any.whl", "data-core-metadata=true"),
        link("my_demo-1.10.tar.gz", ""),
        link("my_demo-2.0.tar.gz", "data-yanked"),
    ];
    let tarball = |version| format!("{}/@s/p/-/p-{version}.tgz", index.url());
    let versions =
        ["1.0.0", "2.0.0"].map(|version| json!({ "dist": { "tarball": tarball(version) } }));
    let package = json!({
        "dist-tags": { "latest": "1.0.0" },
        "versions": { "1.0.0": versions[0], "2.0.0": versions[1] },
    });
    index.otherwise(move |asked| match &*asked.target {
        "/simple/my-demo/" => Reply::ok(page.concat()).with("content-type: text/html"),
        "/@s%2fp" => Reply::ok(package.to_string()).with("content-type: application/json"),
        file if file.starts_with("/f/") || file.contains("/-/") => Reply::ok("1234"),
        _ => Reply::status(404),
    });
    let route =
        format!("[[route]]\nmirror = 'pypi'\npath = '/wheels/'\norigin = '{}'", index.url());
    let site = Site::start(&route, &["--mirror", &format!("npm={}", index.url())]);
    let names = ["pypi:My.Demo", "pypi:my-demo==1.9", "npm:@s/p", "--exclude", "*.tar.gz"];
    assert_ran(site.warm(&names), 0, "3 files (12 B) fetched");
    assert_ran(site.warm(&["pypi:my-demo@3"]), 1, "the newest one is 1.10");
    assert_ran(site.warm(&["npm:@s/p@^1"]), 1, "an exact version");
    let site = site.crash();
    // This client names the node by another host than `warm` did.
    let document = site.node.client().get("/npm/@s%2fp").unwrap();
    let document: Value = serde_json::from_slice(&document.body).unwrap();
    let link = document["versions"]["1.0.0"]["dist"]["tarball"].as_str().unwrap();
    assert!(link.starts_with("http://") && link.ends_with("/npm/@s/p/-/p-1.0.0.tgz"), "{link}");
    for (path, expected) in [
        ("/wheels/simple/my-demo/", 200),
        ("/wheels/f/my_demo-1.9-py3-none-any.whl", 200),
        ("/wheels/f/my_demo-1.10-py3-none-any.whl", 200),
        ("/wheels/f/my_demo-1.10-py3-none-any.whl.metadata", 200),
        ("/wheels/f/my_demo-1.10.tar.gz", 504),
        ("/npm/@s/p/-/p-1.0.0.tgz", 200),
        ("/npm/@s/p/-/p-2.0.0.tgz", 504),
    ] {
        assert_eq!(site.node.client().get(path).unwrap().status, expected, "{path}");
    }
}

#[test]
fn the_node_warms_by_itself_for_the_holder_of_its_token() {
    let token = tempfile::NamedTempFile::new().unwrap();
    fs::write(&token, "the-token-of-this-node").unwrap();
    let site = Site::start("", &["--token-file", token.path().to_str().unwrap()]);
    site.publish("a/m", &[("w", 1, MIB), ("c", 2, 5)]);
    let request = json!({ "names": ["huggingface:a/m"] });
    let token = "the-token-of-this-node";
    assert_eq!(site.admin("POST", "/api/warm", "another", &request).0, 401);
    for names in [json!([]), json!(["huggingface:a/../b"]), json!(["http://other/a"])] {
        assert_eq!(site.admin("POST", "/api/warm", token, &json!({ "names": names })).0, 400);
    }
    let expected = json!({
        "id": 1, "names": ["huggingface:a/m"], "state": "done", "bytes": MIB + 5, "done_bytes": MIB + 5, "error": null,
    });
    assert_eq!(site.job(token, &request), expected);
    let failed = site.job(token, &json!({ "names": ["huggingface:a/none"] }));
    assert!(failed["state"] == "failed" && failed["error"].to_string().contains("404"), "{failed}");
    assert_eq!(site.crash().read("a/m", "w"), Some(MIB));
}

/// The error of `warm` at a mirror of `kind`, whose service answers every request with `page`.
fn warm_error(kind: &str, page: String, words: &[&str]) -> String {
    let media_type = if kind == "npm" { "application/json" } else { "text/html" };
    let header = format!("content-type: {media_type}");
    let index = Origin::unrecorded(move |_| Reply::ok(page.clone()).with(&header));
    let site = crate::origins::site::Site::connected(&format!("mirror = '{kind}={}'", index.url()));
    String::from_utf8(site.try_run(&[&["warm"], words].concat()).stderr).unwrap()
}

fn page_with_link_to(server: &str) -> String {
    format!("<a href=\"{server}/demo-1.0.tar.gz#md5=0\">demo</a>")
}

#[test]
fn a_link_that_leaves_the_mirror_is_named_by_its_server_without_its_login() {
    let page = page_with_link_to("http://user:secret@files.example");
    let error = warm_error("pypi", page, &["pypi:demo"]);
    assert!(error.contains("add http://files.example to allow_hosts"), "{error}");
    assert!(!error.contains("secret"), "{error}");
    let error = warm_error("pypi", page_with_link_to("s3://bucket"), &["pypi:demo"]);
    assert!(error.contains("add their host to allow_hosts"), "{error}");
}

#[test]
fn a_missing_release_may_be_too_new() {
    let dir = tempfile::tempdir().unwrap();
    let lock = dir.path().join("requirements.txt");
    fs::write(&lock, "demo==2.0\n").unwrap();
    let package = json!({ "name": "demo", "dist-tags": {}, "versions": {} });
    for error in [
        warm_error("pypi", page_with_link_to("."), &["pypi:demo==2.0"]),
        warm_error("pypi", page_with_link_to("."), &["--file", lock.to_str().unwrap()]),
        warm_error("npm", package.to_string(), &["npm:demo@2.0.0"]),
    ] {
        assert!(error.contains("new release may take minutes to appear"), "{error}");
    }
}
