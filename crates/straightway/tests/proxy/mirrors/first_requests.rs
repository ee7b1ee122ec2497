//! The requests that clients send up to their first download get an answer at a private node, in an outage and offline.
use serde_json::json;

use super::known::{self, COMMIT};
use super::node::{ALWAYS_ASKS, Mirror, login};
use crate::origins::kinds::{Kind, sha256};
use crate::origins::service::ANN;
use crate::origins::{Asked, Origin, Reply};

const TEAM: &str = "authorization: Bearer team-0123456789abcdef";
/// A token that may read only one model.
const NARROW: &str = "authorization: Bearer narrow-0123456789abcdef";
const USER: &str = "authorization: Bearer hf_user";
const WHOAMI: &str = "/huggingface/api/whoami-v2";
/// The id that git gives to `file`, which is the content of every file here.
const GIT_ID: &str = "1a010b1c0f081b2e8901d55307a15c29ff30af0e";

/// All that the node fetches before its services fail.
const FETCHED: &str = "huggingface/org/m/resolve/{commit}/config.json pypi/simple/demo/ pypi/packages/demo-1.0-py3-none-any.whl npm/demo \
    v2/library/demo/manifests/1 v2/library/demo/blobs/sha256:{hash} crates/config.json crates/de/mo/demo go/a.example/demo/@v/v1.0.0.info \
    go/a.example/demo/@v/v1.0.0.mod conda/c/noarch/repodata.json maven/org/demo/1.0/demo-1.0.pom apt/Release apt/Packages.gz \
    github/org/demo/releases/download/v1/file";

/// The client, its request, and the status with which it goes on. Requests whose failure a client ignores are left out: `agent-harnesses`
/// of `hf`, the audit of npm, and `notices.json` of conda.
const REQUESTS: &[(&str, &str, u16)] = &[
    ("hf", "GET huggingface/api/whoami-v2", 200),
    ("hf", "GET huggingface/api/models/org/m/revision/main", 200),
    ("hf", "GET huggingface/api/models/org/m/tree/{commit}?recursive=true&expand=false", 200),
    ("hf", "HEAD huggingface/org/m/resolve/{commit}/config.json", 200),
    ("hf", "HEAD huggingface/org/m/resolve/HEAD/config.json", 200),
    ("huggingface.js", "GET huggingface/api/models/org/m/revision/HEAD?expand=private", 200),
    ("huggingface.js", "HEAD huggingface/org/m/raw/main/config.json", 200),
    ("huggingface.js", "HEAD huggingface/org/m/raw/main/model.safetensors", 404),
    ("llama.cpp", "HEAD huggingface/org/m/resolve/main/preset.ini", 404),
    ("llama.cpp", "GET huggingface/api/models/org/m/refs", 200),
    ("llama.cpp", "GET huggingface/api/models/org/m/tree/{commit}?recursive=true", 200),
    ("pip, uv", "GET pypi/simple/demo/", 200),
    ("uv", "HEAD pypi/packages/demo-1.0-py3-none-any.whl", 200),
    ("npm", "GET npm/-/whoami", 200),
    ("npm", "GET npm/-/ping", 200),
    ("npm", "GET npm/-/ping?write=true", 200),
    ("npm, pnpm", "GET npm/demo", 200),
    ("skopeo", "GET v2/", 200),
    ("skopeo", "GET v2/token?scope=repository%3Alibrary%2Fdemo%3Apull&service=straightway", 200),
    ("skopeo, Ollama", "GET v2/library/demo/manifests/1", 200),
    ("Docker, containerd", "HEAD v2/library/demo/manifests/1", 200),
    ("Docker, containerd", "GET v2/library/demo/manifests/sha256:{hash}", 200),
    ("Ollama", "HEAD v2/library/demo/blobs/sha256:{hash}", 200),
    ("cargo", "GET crates/config.json", 200),
    ("cargo", "GET crates/de/mo/demo", 200),
    ("go", "GET go/a.example/demo/@v/v1.0.0.info", 200),
    ("go", "GET go/a.example/demo/@v/v1.0.0.mod", 200),
    ("conda, pixi", "GET conda/c/noarch/repodata_shards.msgpack.zst", 404),
    ("conda", "GET conda/c/noarch/repodata.json.zst", 404),
    ("mamba", "HEAD conda/c/noarch/repodata_shards.msgpack.zst", 404),
    ("mamba, pixi", "HEAD conda/c/noarch/repodata.json.zst", 404),
    ("pixi", "HEAD conda/c/noarch/repodata.json.bz2", 404),
    ("conda, mamba, pixi", "GET conda/c/noarch/repodata.json", 200),
    ("Maven", "GET maven/org/demo/1.0/demo-1.0.pom", 200),
    ("apt", "GET apt/./InRelease", 404),
    ("apt", "GET apt/./Release", 200),
    ("apt", "GET apt/./Packages.xz", 404),
    ("apt", "GET apt/./Packages.gz", 200),
    ("curl", "GET github/org/demo/releases/download/v1/file", 200),
];

fn filled(text: &str) -> String {
    text.replace("{commit}", COMMIT).replace("{hash}", &sha256(b"file"))
}

/// All services at one address. The hub's files need the route's credentials.
fn services(asked: &Asked) -> Reply {
    let path = asked.target.replace("/./", "/");
    if path.starts_with("/huggingface/org/") {
        let reply = match asked.field("authorization") {
            None => return Reply::status(401).with("x-error-code: GatedRepo"),
            Some(_) if path.ends_with("/config.json") => {
                Reply::ok("file").with(format!("etag: \"{GIT_ID}\""))
            }
            Some(_) => Reply::status(404).with("x-error-code: EntryNotFound"),
        };
        reply.with(format!("x-repo-commit: {COMMIT}"))
    } else if path.contains("/tree/") {
        Reply::ok(
            json!([{ "type": "file", "oid": GIT_ID, "size": 4, "path": "config.json" }])
                .to_string(),
        )
    } else if path.contains("/api/models/") {
        Reply::ok(json!({ "sha": COMMIT }).to_string())
    } else if path.starts_with("/v2/") {
        Reply::ok("file").with(filled("docker-content-digest: sha256:{hash}"))
    } else if path == "/pypi/simple/demo/" {
        Reply::ok(
            "<a href=\"../../packages/demo-1.0-py3-none-any.whl\">demo-1.0-py3-none-any.whl</a>",
        )
        .with("content-type: text/html")
    } else if path.starts_with("/npm/-/ping")
        || FETCHED.split(' ').any(|fetched| fetched == &path[1..])
    {
        Reply::ok("{}").with("etag: \"1\"")
    } else {
        Reply::status(404)
    }
}

/// The settings of a node with all kinds of mirrors and one private path.
fn private_settings(origin: &Origin, dir: &std::path::Path, private: &str) -> String {
    let [team, narrow, hub] = ["team", "narrow", "hub"].map(|name| {
        std::fs::write(dir.join(name), format!("{name}-0123456789abcdef")).unwrap();
        dir.join(name).display().to_string()
    });
    let kinds =
        ["pypi", "npm", "docker", "crates", "go", "conda", "maven", "apt", "github", "huggingface"];
    let routes = kinds.map(|kind| {
        let folder = if kind == "docker" { "" } else { kind };
        format!("[[route]]\nmirror = '{kind}'\norigin = '{}/{folder}'\n{ALWAYS_ASKS}", origin.url())
    });
    format!(
        "private = ['{private}']\nread_token_file = '{team}'\n\
         [[token]]\nfile = '{narrow}'\nname = 'ci'\naccess = 'read'\npath = ['/huggingface/org/m/']\n{}credentials_file = '{hub}'\n",
        routes.concat()
    )
}

#[track_caller]
fn check_requests(mirror: &Mirror) {
    let mut wrong = Vec::new();
    for (client, request, expected) in REQUESTS {
        let (method, path) = request.split_once(' ').unwrap();
        let status = mirror.request(method, &format!("/{}", filled(path)), &[TEAM]).status;
        if status != *expected {
            wrong.push(format!("{client}: {request}: {status}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn each_client_gets_to_its_first_download() {
    let origin = Origin::answering(services);
    let dir = tempfile::tempdir().unwrap();
    let settings = private_settings(&origin, dir.path(), "/");
    let mut mirror = Mirror::start(&settings, &["--size", "32MiB"]);
    let restart = |mirror: &mut Mirror, settings: &str| {
        mirror
            .restart_after(|cache| std::fs::write(cache.with_extension("toml"), settings).unwrap());
    };
    for path in filled(FETCHED).split(' ') {
        mirror.text(&format!("/{path}"), &[TEAM]);
    }
    // None of them has a stored form. Offline, only a model's file gets an error.
    let unknown = [
        "/go/a.example/demo/package/@v/v1.0.0.info",
        "/go/a.example/other/@v/v1.0.0.info",
        "/conda/c/linux-64/repodata.json.zst",
        "/apt/Sources.gz",
        "/huggingface/org/other/raw/main/config.json",
    ];

    origin.otherwise(|_| Reply::status(503));
    check_requests(&mirror);
    assert_eq!(unknown.map(|path| mirror.get(path, &[TEAM]).status), [503; 5]);

    restart(&mut mirror, &format!("offline = true\n{settings}"));
    check_requests(&mirror);
    assert_eq!(unknown.map(|path| mirror.get(path, &[TEAM]).status), [404, 404, 404, 404, 504]);

    // Last, because the node stores these answers.
    origin.otherwise(services);
    restart(&mut mirror, &settings);
    check_requests(&mirror);
    assert_eq!(origin.count(|asked| asked.target.contains("whoami")), 0);
}

#[test]
fn a_narrow_token_logs_in_and_errors_of_the_node_reach_the_clients_of_a_hub() {
    let mut origin = Origin::answering(|_| Reply::status(503));
    let dir = tempfile::tempdir().unwrap();
    let mirror = Mirror::start(&private_settings(&origin, dir.path(), "/"), &["--size", "16MiB"]);
    assert_eq!(mirror.get(WHOAMI, &[NARROW]).json()["name"], "ci");
    assert_eq!(mirror.get(WHOAMI, &[USER]).status, 401);
    let file = "/huggingface/org/other/resolve/main/f";
    for (token, words) in
        [(USER, "needs a token"), (USER, "HF_TOKEN"), (NARROW, "does not allow"), (TEAM, "the hub")]
    {
        let answer = mirror.request("HEAD", file, &[token]);
        assert!(answer.header("x-error-message").unwrap().contains(words), "{:?}", answer.headers);
    }
    origin.stop();
    let answer = mirror.get("/huggingface/api/models?search=a", &[TEAM]);
    assert_eq!(answer.json()["detail"], answer.header("x-error-message").unwrap());
}

#[test]
fn a_reader_whose_endpoint_lacks_the_path_of_the_hub_is_told_the_right_one() {
    let origin = Origin::answering(|_| Reply::status(503));
    let dir = tempfile::tempdir().unwrap();
    let settings = private_settings(&origin, dir.path(), "/huggingface/");
    let mirror = Mirror::start(&settings, &["--size", "16MiB"]);
    for path in ["/org/m/resolve/main/f", "/api/models/org/m/revision/main", "/hf/api/whoami-v2"] {
        let answer = mirror.request("HEAD", path, &[TEAM]);
        assert_eq!(answer.status, 404);
        let message = answer.header("x-error-message").unwrap();
        assert!(message.contains("HF_ENDPOINT=") && message.ends_with("/huggingface"), "{message}");
        assert!(mirror.get(path, &[]).header("x-error-message").is_none());
    }
    assert!(mirror.get("/other", &[TEAM]).header("x-error-message").is_none());
}

#[test]
fn the_hub_judges_other_tokens_while_it_answers_and_raw_is_as_private_as_its_file() {
    let origin = Origin::answering(services);
    let dir = tempfile::tempdir().unwrap();
    let settings = private_settings(&origin, dir.path(), "/huggingface/org/m/resolve/");
    let mirror = Mirror::start(&settings, &["--size", "16MiB"]);
    mirror.check("/huggingface/org/m/raw/main/config.json", &[TEAM], b"file");
    for folder in ["org/m/raw", "org/M/raw", "org/%6d/raw", "org/m/r%61w"] {
        let answer = mirror.get(&format!("/huggingface/{folder}/main/config.json"), &[]);
        assert_eq!(answer.status, 401, "{folder}");
    }
    for (of_hub, expected) in [(401, 401), (503, 200)] {
        origin.otherwise(move |_| Reply::status(of_hub));
        assert_eq!(mirror.get(WHOAMI, &[USER]).status, expected);
        assert_eq!(mirror.get(WHOAMI, &[]).status, 401);
    }
    for asked in origin.asked(WHOAMI) {
        assert!(matches!(asked.field("authorization"), None | Some("Bearer hf_user")));
    }
}

#[test]
fn raw_has_a_small_file_itself_and_the_pointer_of_a_large_one() {
    let pointer = filled("version https://git-lfs.github.com/spec/v1\noid sha256:{hash}\nsize 4\n");
    for (kind, text) in [(Kind::HuggingFaceGit, "file"), (Kind::HuggingFace, pointer.as_str())] {
        let service = known::hub(kind);
        let mirror = Mirror::of(&service);
        mirror.check(&known::file(COMMIT, "weights"), &[], b"file");
        service.state().outage = Some(503);
        let raw = "/huggingface/org/demo/raw/HEAD/weights";
        mirror.check(raw, &[&login(ANN)], text.as_bytes());
        let part = mirror.get(raw, &["range: bytes=0-0"]);
        assert_eq!(part.text(), &text[..1]);
        assert_eq!(part.header("content-range").unwrap(), format!("bytes 0-0/{}", text.len()));
        let absent = mirror.get("/huggingface/org/demo/raw/main/none", &[]);
        assert_eq!(absent.header("x-error-code"), Some("EntryNotFound"));
    }
}
