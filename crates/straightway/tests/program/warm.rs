//! `warm`: afterwards an offline node answers the requests of the real clients.
use std::io::Write as _;
use std::process::{Command, Stdio};

use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::mirrors::Setup;
use crate::origins::{Origin, Reply};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
const WEIGHTS: &str = "the weights of a model";
/// `me:secret`
const LOGIN: &str = "Basic bWU6c2VjcmV0";

struct Ran {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Ran {
    fn summary(&self, code: i32) -> Value {
        assert_eq!(self.code, Some(code), "{}", self.stderr);
        serde_json::from_str(&self.stdout).unwrap()
    }
}

fn warm(setup: &Setup, args: &[&str], variables: &[(&str, &str)], input: &[u8]) -> Ran {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["warm", "--url", &setup.node.data.to_string()]).args(args);
    command.env_remove("HF_TOKEN").envs(variables.iter().copied());
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Ran { code: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) }
}

fn hex(text: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(text))
}

fn digest(text: &str) -> String {
    format!("sha256:{}", hex(text))
}

/// The body that a client with this `Authorization` gets. `None`: it gets an error.
fn read(setup: &Setup, path: &str, login: &str) -> Option<String> {
    let fields = [("authorization", login)];
    let ask = |method| setup.node.client().request(method, path, &fields, None).unwrap();
    let head = ask("HEAD");
    let answer = ask("GET");
    (head.status == 200 && answer.status == 200).then(|| String::from_utf8(answer.body).unwrap())
}

/// A hub with the gated dataset `acme/set`, whose list has two pages.
fn hub() -> Origin {
    let hub = Origin::start();
    let api = "/api/datasets/acme/set";
    let tree = format!("{api}/tree/{COMMIT}?recursive=true&expand=false");
    let next = format!("link: <{}{tree}&cursor=2>; rel=\"next\"", hub.url());
    hub.otherwise(move |asked| {
        let json =
            |value: Value| Reply::ok(value.to_string()).with("content-type: application/json");
        let target = &*asked.target;
        if asked.field("authorization") != Some("Bearer hf_me") {
            Reply::status(401)
        } else if target == tree {
            let small = json!({ "type": "file", "path": "a/b c.json", "size": 2 });
            json(json!([{ "type": "directory", "path": "a" }, small])).with(next.clone())
        } else if target.starts_with(&tree) {
            json(json!([{ "type": "file", "path": "w.bin", "size": WEIGHTS.len(), "lfs": {} }]))
        } else if target.starts_with(api) {
            json(json!({ "sha": COMMIT }))
        } else if target.ends_with("/a/b%20c.json") {
            Reply::ok("{}").with("etag: \"small\"")
        } else if target.ends_with("/w.bin") {
            Reply::ok(WEIGHTS).with(format!("x-linked-etag: \"{}\"", hex(WEIGHTS)))
        } else {
            Reply::status(404)
        }
    });
    hub
}

#[test]
fn a_warmed_repository_is_there_offline_by_commit_and_by_branch() {
    let hub = hub();
    let route =
        format!("[[route]]\nmirror = 'huggingface'\npath = '/hf/'\norigin = '{}'", hub.url());
    let setup = Setup::start(&route, &[]);
    let args = ["huggingface:datasets/acme/set", "--huggingface-path", "hf", "--json"];
    let refused = warm(&setup, &args, &[], b"");
    assert!(refused.summary(1)["failed"] == 1 && refused.stderr.contains("HF_TOKEN"));
    let both = json!({ "files": 2, "bytes": WEIGHTS.len() + 2 });
    let token = [("HF_TOKEN", "hf_me\n")];
    let first = warm(&setup, &args, &token, b"");
    assert_eq!(first.summary(0)["fetched"], both);
    assert!(first.stderr.contains("is stored for this HF_TOKEN alone"), "{}", first.stderr);
    setup.reload(&format!("offline = true\n{route}"));
    let asked = hub.lines();
    let again = warm(&setup, &args, &token, b"").summary(0);
    assert_eq!(again["failed"], 0);
    for revision in [COMMIT, "main"] {
        let at = |file| format!("/hf/datasets/acme/set/resolve/{revision}/{file}");
        assert_eq!(read(&setup, &at("w.bin"), "Bearer hf_me").as_deref(), Some(WEIGHTS));
        assert_eq!(read(&setup, &at("a/b%20c.json"), "Bearer hf_me").as_deref(), Some("{}"));
        assert_eq!(read(&setup, &at("w.bin"), "Bearer hf_other"), None);
    }
    assert_eq!(hub.lines(), asked);
    let by_branch = hub.asked("/datasets/acme/set/resolve/main/w.bin");
    assert!(by_branch.iter().all(|asked| asked.method == "HEAD"), "the weights are sent once");
}

/// A private registry with `library/app:1` for two platforms. Also returns the paths and bodies of a pull for `linux/arm64`.
fn registry() -> (Origin, Vec<(String, String)>) {
    let described = |text: &str| json!({ "digest": digest(text), "size": text.len() });
    let manifest = |layer| json!({ "config": described("{}"), "layers": [described(layer)] });
    let arm = manifest("arm layer").to_string();
    let amd = manifest("amd layer").to_string();
    let listed = [(&arm, "arm64"), (&amd, "amd64")].map(|(manifest, architecture)| {
        json!({ "digest": digest(manifest), "platform": { "os": "linux", "architecture": architecture } })
    });
    let index = json!({ "manifests": listed }).to_string();
    let at =
        |action, text: &str| (format!("/v2/library/app/{action}/{}", digest(text)), text.into());
    let pull = vec![
        ("/v2/library/app/manifests/1".to_owned(), index.clone()),
        at("manifests", &index),
        at("manifests", &arm),
        at("blobs", "{}"),
        at("blobs", "arm layer"),
    ];
    let all = [pull.clone(), vec![at("manifests", &amd), at("blobs", "amd layer")]].concat();
    let registry = Origin::start();
    registry.otherwise(move |asked| {
        if asked.field("authorization") != Some(LOGIN) {
            return Reply::status(401).with("www-authenticate: Basic realm=\"registry\"");
        }
        match all.iter().find(|(path, _)| *path == asked.target) {
            Some((_, body)) => {
                Reply::ok(body.clone()).with(format!("docker-content-digest: {}", digest(body)))
            }
            None => Reply::status(404),
        }
    });
    (registry, pull)
}

#[test]
fn a_warmed_image_can_be_pulled_offline() {
    let (registry, pull) = registry();
    let mirror = format!("mirror = 'docker={}'", registry.url());
    let setup = Setup::start(&mirror, &[]);
    let for_platform = |platform| {
        let args = ["docker:app:1", "--json", "--platform", platform];
        warm(&setup, &args, &[("STRAIGHTWAY_LOGIN", "me:secret")], b"")
    };
    let lacking = for_platform("linux/s390x");
    assert!(lacking.code == Some(1) && lacking.stderr.contains("linux/amd64, linux/arm64"));
    assert_eq!(for_platform("linux/arm64").summary(0)["fetched"]["files"], 2);
    assert!(!registry.lines().concat().contains(&hex("amd layer")));
    setup.reload(&format!("offline = true\n{mirror}"));
    for (path, body) in pull {
        assert_eq!(read(&setup, &path, LOGIN), Some(body), "{path}");
    }
    setup.reload(&mirror);
    let file = setup.dir.path().join("login");
    std::fs::write(&file, "\u{feff}me:secret\r\n").unwrap();
    let args = ["docker:library/app:1", "--json", "--platform=all", "--login-file"];
    let all = warm(&setup, &[&args[..], &[file.to_str().unwrap()]].concat(), &[], b"").summary(0);
    assert_eq!(all["failed"], 0);
    for layer in ["arm layer", "amd layer"] {
        let asked = registry.asked(&format!("/v2/library/app/blobs/{}", digest(layer)));
        assert_eq!(asked.iter().filter(|asked| asked.method == "GET").count(), 1, "{layer}");
    }
}

#[test]
fn a_manifest_that_names_itself_is_refused() {
    let claimed = digest("no manifest can hold its true digest");
    let platform = json!({ "os": "linux", "architecture": "arm64" });
    let index = json!({ "manifests": [{ "digest": claimed, "platform": platform }] }).to_string();
    let registry = Origin::answering(move |_| {
        Reply::ok(index.clone()).with(format!("docker-content-digest: {claimed}"))
    });
    let setup = Setup::start(&format!("mirror = 'docker={}'", registry.url()), &[]);
    let ran = warm(&setup, &["docker:library/app:1", "--platform=all"], &[], b"");
    assert_eq!(ran.code, Some(1), "{}", ran.stderr);
    assert!(registry.lines().len() < 20, "{:?}", registry.lines());
}

#[test]
fn a_model_is_warmed_from_a_registry_that_knows_manifests_only_by_tag() {
    let registry = Origin::start();
    let layer = format!("/v2/library/tiny/blobs/{}", digest("layer"));
    let manifest = json!({ "layers": [{ "digest": digest("layer"), "size": 5 }] }).to_string();
    registry.otherwise(|_| Reply::status(500));
    registry.answers(
        "/v2/library/tiny/manifests/latest",
        [Reply::ok(manifest.clone()).with("content-type: text/plain")],
    );
    registry.answers(&layer, [Reply::ok("layer")]);
    let setup = Setup::start(&format!("mirror = 'docker={}'", registry.url()), &[]);
    let model = format!("ollama:{}/library/tiny", registry.address);
    assert_eq!(warm(&setup, &[&model, "--json"], &[], b"").summary(0)["fetched"]["files"], 1);
    setup.reload(&format!("offline = true\nmirror = 'docker={}'", registry.url()));
    assert_eq!(
        read(&setup, "/v2/library/tiny/manifests/latest", "Bearer anonymous"),
        Some(manifest)
    );
}

#[test]
fn a_list_is_warmed_to_its_end_in_any_encoding() {
    let origin = Origin::start();
    let other = Origin::start();
    let away = format!("location: {}/file?signed", other.url());
    origin.otherwise(move |asked| match &*asked.target {
        "/gone?signed" => Reply::status(404),
        "/away" => Reply::status(302).with(away.clone()),
        "/moved" => Reply::status(302).with("location: /c"),
        "/secret" => Reply::ok("12").with("cache-control: no-store"),
        _ => Reply::ok("1234").with("cache-control: max-age=3600"),
    });
    let setup = Setup::start("", &["--origin", &origin.url()]);
    let list = format!(
        "\u{feff}# files\r\n/gone?signed\r\n/away\r\n\r\n/a\r\nhttp://{}/b # a URL\r\n/a\r\n/moved\r\n/secret",
        setup.node.data
    );
    let utf16: Vec<u8> = list.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let first = warm(&setup, &["--file", "-", "--json"], &[], &utf16);
    let expected = json!({
        "fetched": { "files": 3, "bytes": 12 },
        "present": { "files": 0, "bytes": 0 },
        "not_stored": { "files": 1, "bytes": 2 },
        "failed": 2,
    });
    assert_eq!(first.summary(1), expected);
    for words in ["/gone: 404", "follow_redirects", "/secret was delivered but not stored"] {
        assert!(first.stderr.contains(words), "{}", first.stderr);
    }
    let again = warm(&setup, &["--file", "-"], &[], list.as_bytes()).stdout;
    let counts = "0 files (0 B) fetched, 3 files (12 B) already there, 1 file (2 B) not stored";
    assert_eq!(again, format!("{counts}, 2 failed\n"));
    assert_eq!(origin.count(|asked| asked.method == "GET" && asked.target == "/a"), 1);
    let elsewhere = warm(&setup, &["/d", &format!("{}/file", other.url())], &[], b"");
    assert!(elsewhere.code == Some(2) && elsewhere.stderr.contains("is not at the node"));
    assert!(other.lines().is_empty() && origin.asked("/d").is_empty());
}

#[test]
fn a_large_file_is_warmed_in_place_of_hot_ones() {
    let origin = Origin::start();
    let [hot, large] = [16, 36].map(|mib| {
        let body = "x".repeat(mib << 20);
        let checksum = format!("x-checksum-sha256: {}", hex(&body));
        Reply::ok(body).with(checksum)
    });
    origin.otherwise(move |asked| if asked.target.contains("hot") { &hot } else { &large }.clone());
    let setup = Setup::start("", &["--mirror", &format!("maven={}", origin.url())]);
    let path = |name: &str| format!("/maven/org/{name}/1/{name}-1.jar");
    let status = |name: &str| {
        let answer = setup.node.client().get(&path(name)).unwrap();
        answer.header("cache-status").unwrap().to_owned()
    };
    straightway_testing::wait_until("a hit", || status("hot").starts_with("straightway; hit"));
    assert!(status("other").ends_with("detail=no-room"));
    let summary = warm(&setup, &[&path("large"), "--json"], &[], b"").summary(0);
    assert_eq!(summary["fetched"]["files"], 1, "{summary}");
}
