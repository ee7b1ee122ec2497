//! `env`, whose output a shell runs, and the advice for clients with wrong settings.
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::json;
use tempfile::TempDir;

use crate::mirrors::Setup;
use crate::origins::{Origin, Reply};
use crate::process::Node;

const PROGRAM: &str = env!("CARGO_BIN_EXE_straightway");
const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");
const PRIVATE: &str = "token_file = 'admin.token'\nread_token_file = 'team.token'\nprivate = '/'\n";

/// A node with its directory, and the home of a user on another machine.
struct Site {
    node: Node,
    server: TempDir,
    home: TempDir,
    origin: Origin,
}

impl Site {
    /// `ORIGIN` in `settings` stands for a server that answers every request.
    fn start(settings: &str, team_token: &str) -> Self {
        let origin = Origin::answering(|_| Reply::ok("v1.0.0\n"));
        let [server, home] = [(); 2].map(|()| TempDir::new().unwrap());
        fs::write(
            server.path().join("straightway.toml"),
            settings.replace("ORIGIN", &origin.url()),
        )
        .unwrap();
        fs::write(server.path().join("admin.token"), "adm1n").unwrap();
        for dir in [&server, &home] {
            fs::write(dir.path().join("team.token"), team_token).unwrap();
        }
        let mut command = Node::command(&server.path().join("cache"), &["--size", "16MiB"]);
        command.current_dir(&server);
        Self { node: Node::spawn(command).unwrap(), server, home, origin }
    }

    /// Runs a script on the user's machine, which reaches only the data listener.
    fn on_laptop(&self, script: &str) -> Output {
        let mut shell = shell(self.home.path(), script);
        shell.env("STRAIGHTWAY_URL", self.node.data.to_string());
        shell.env("STRAIGHTWAY_ADMIN_URL", "unusable://").output().unwrap()
    }

    fn on_server(&self, script: &str) -> Output {
        let mut shell = shell(self.server.path(), script);
        shell.env("STRAIGHTWAY_LISTEN", self.node.data.to_string());
        shell.env("STRAIGHTWAY_ADMIN", self.node.admin.to_string()).output().unwrap()
    }
}

fn shell(home: &Path, script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-euc", script]).current_dir(home).env_clear().env("HOME", home);
    let folder = Path::new(PROGRAM).parent().unwrap().display();
    shell.env("PATH", format!("{folder}:{}", std::env::var("PATH").unwrap()));
    shell
}

#[track_caller]
fn printed(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A script that runs the output of `env`, and prints the variables that a child process then has.
fn evaluated(options: &str) -> String {
    format!("script=$(straightway env {options}); eval \"$script\"; env")
}

#[track_caller]
fn variables(output: Output) -> BTreeMap<String, String> {
    let text = printed(output);
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[track_caller]
fn assert_fails(output: &Output, words: &str) {
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert!(message.contains(words), "{message}");
}

#[test]
fn the_guide_shows_what_env_prints() {
    let mirrors = straightway_mirrors::PRESETS.iter().map(|preset| preset.about().name);
    let mirrors: Vec<_> = mirrors.map(|kind| format!("{kind}=ORIGIN/{kind}")).collect();
    let settings =
        format!("{PRIVATE}public_url = 'https://cache.example:8443'\nmirror = {mirrors:?}");
    let site = Site::start(&settings, "TOKEN");
    let output =
        printed(site.on_laptop("straightway env --token-file team.token --ca-file ca.pem"));
    let home = site.home.path().canonicalize().unwrap();
    let block = format!("```text\n{}```", output.replace(home.to_str().unwrap(), "/home/me"));
    let guide = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guides/clients.md");
    let guide = fs::read_to_string(guide).unwrap();
    assert!(guide.contains(&block), "docs/guides/clients.md lacks\n{block}");
}

#[test]
fn a_laptop_gets_a_login_that_works_whatever_the_token_contains() {
    let token = "a'$(>ran)`>ran`\"\\@/:#%41";
    let settings = format!(
        "{PRIVATE}mirror = ['go=ORIGIN', 'npm=ORIGIN/js', 'huggingface=ORIGIN/hub']\n[[route]]\npath = '/site/'\norigin = 'ORIGIN/site'"
    );
    let site = Site::start(&settings, token);
    let set = variables(site.on_laptop(&evaluated("--token-file team.token")));
    assert_eq!([&set["HF_TOKEN"], &set["NPM_MIRROR_TOKEN"]], [token; 2]);
    assert_eq!(
        fs::read_to_string(&set["npm_config_globalconfig"]).unwrap(),
        format!("//{}/npm/:_authToken=${{NPM_MIRROR_TOKEN}}\n", site.node.data)
    );
    assert!(site.origin.lines().is_empty() && !set.contains_key("SSL_CERT_FILE"));
    let without_quotes =
        "eval $(straightway env --token-file team.token); curl -fsS \"$GOPROXY/a/@v/list\"";
    assert_eq!(printed(site.on_laptop(without_quotes)), "v1.0.0\n");
    assert!(!site.home.path().join("ran").exists());

    let read_only_home = "XDG_CACHE_HOME=/dev/null straightway env --token-file team.token 2>&1";
    let text = printed(site.on_laptop(read_only_home));
    assert!(text.contains("get no login") && text.contains("HF_TOKEN"), "{text}");
}

#[test]
fn the_server_gives_clients_the_read_token_and_never_the_admin_token() {
    let mirror = "mirror = 'huggingface=ORIGIN'";
    let site = Site::start(&format!("{PRIVATE}{mirror}"), "r3ad");
    assert_eq!(variables(site.on_server(&evaluated("")))["HF_TOKEN"], "r3ad");
    let site = Site::start(&format!("token_file = 'admin.token'\nprivate = '/'\n{mirror}"), "");
    assert_fails(&site.on_server("straightway env"), "--token-file");
}

#[test]
fn a_rotation_gives_the_newest_token_that_the_node_knows() {
    let site = Site::start(&format!("{PRIVATE}mirror = 'huggingface=ORIGIN'"), "old\nnew\n");
    for (lines, expected) in [("old\nnew\n", "new"), ("old\nnew\nnot-loaded\n", "new")] {
        fs::write(site.home.path().join("team.token"), lines).unwrap();
        let set = variables(site.on_laptop(&evaluated("--token-file team.token")));
        assert_eq!(set["HF_TOKEN"], expected);
    }
    fs::write(site.home.path().join("team.token"), "withdrawn").unwrap();
    assert_fails(&site.on_laptop("straightway env --token-file team.token"), "does not know");
    assert_fails(&site.on_laptop("straightway env --token-file absent"), "absent");
    assert_fails(&site.on_laptop("straightway env"), "asks for a token");
}

#[test]
fn only_the_mirrors_that_need_the_token_get_it() {
    let settings = "token_file = 'admin.token'\nprivate = ['/go/', '/pypi/', '/huggingface/acme/']\n\
         mirror = ['go=ORIGIN/go', 'pypi=ORIGIN/py', 'npm=ORIGIN/js', 'huggingface=ORIGIN/hub']\n\
         [[token]]\nfile = 'team.token'\naccess = 'read'\npath = '/go/acme/'\n[[token]]\nfile = 'team.token'\naccess = 'read'\npath = '/huggingface/'";
    let site = Site::start(settings, "r3ad");
    let output = site.on_laptop(&evaluated("--token-file team.token"));
    assert!(String::from_utf8_lossy(&output.stderr).contains("left out"), "{output:?}");
    let mut set = variables(output);
    assert!(!set.contains_key("PIP_INDEX_URL") && set.contains_key("npm_config_registry"));
    set.retain(|_, value| value.contains("r3ad"));
    assert_eq!(set.keys().collect::<Vec<_>>(), ["GOPROXY", "HF_TOKEN"]);
    let anonymous = variables(site.on_laptop(&evaluated("")));
    assert!(anonymous.contains_key("HF_ENDPOINT") && !anonymous.contains_key("HF_TOKEN"));
}

#[test]
fn a_second_mirror_of_a_kind_is_a_comment_without_the_token() {
    let second = "[[route]]\nmirror = 'pypi'\npath = '/gpu/'\norigin = 'ORIGIN/gpu'";
    let site = Site::start(&format!("{PRIVATE}mirror = 'pypi=ORIGIN/py'\n{second}"), "r3ad");
    let set = variables(site.on_laptop(&evaluated("--token-file team.token")));
    assert_eq!(set["PIP_INDEX_URL"], format!("http://team:r3ad@{}/pypi/simple/", site.node.data));
    assert!(!set.values().any(|value| value.contains("/gpu")));
    let text = printed(site.on_laptop("straightway env --token-file team.token --json"));
    let comments =
        serde_json::from_str::<serde_json::Value>(&text).unwrap()["comments"].to_string();
    assert!(comments.contains("/gpu/simple/") && !comments.contains("r3ad"), "{comments}");
}

#[test]
fn clients_trust_the_certificate_that_the_command_trusts() {
    let settings = format!(
        "tls_cert = '{FIXTURES}/tls-cert.pem'\ntls_key = '{FIXTURES}/tls-key.pem'\nmirror = 'go=ORIGIN'"
    );
    let site = Site::start(&settings, "");
    fs::copy(format!("{FIXTURES}/tls-cert.pem"), site.home.path().join("my ca.pem")).unwrap();
    let fetch = "cd /; curl -fsS --cacert \"$SSL_CERT_FILE\" \"$GOPROXY/a/@v/list\"";
    let options = format!("--url https://{} --ca-file 'my ca.pem'", site.node.data);
    let from_laptop = site.on_laptop(&format!("eval \"$(straightway env {options})\"; {fetch}"));
    let from_server = site.on_server(&format!("eval \"$(straightway env)\"; {fetch}"));
    assert_eq!([from_laptop, from_server].map(printed), ["v1.0.0\n"; 2]);
}

#[test]
fn no_answer_makes_the_shell_run_a_command() {
    let home = TempDir::new().unwrap();
    let run = |reply: String, script: &str| {
        let node = Origin::answering(move |_| Reply::ok(reply.clone()));
        shell(home.path(), script).env("STRAIGHTWAY_URL", node.url()).output().unwrap()
    };
    let answer = |kind: &str, url: &str| {
        let mirror = json!({ "kind": kind, "path": "/a/", "url": url, "needs_token": false });
        json!({ "mirrors": [mirror], "is_complete": true }).to_string()
    };
    let url = "http://a/';>ran;'$(>ran)`>ran`";
    assert_eq!(variables(run(answer("go", url), &evaluated("")))["GOPROXY"], url);
    for kind in ["docker", "new\n>ran"] {
        printed(run(answer(kind, url), &evaluated("")));
    }
    assert_fails(&run(answer("go", "http://a\n>ran"), "straightway env"), "malformed");
    assert_fails(&run(">ran".to_owned(), "straightway env"), "too old");
    assert!(!home.path().join("ran").exists());
}

#[test]
fn a_node_without_mirrors_says_so() {
    assert_fails(&Site::start("", "").on_laptop("straightway env"), "no mirrors");
}

#[test]
fn a_wrong_token_is_not_called_a_missing_one() {
    let site = Site::start(&format!("{PRIVATE}mirror = 'go=ORIGIN'"), "r3ad");
    for (method, path) in [("GET", "/go/a/@v/list"), ("DELETE", "/a")] {
        let ask = |headers| site.node.client().request(method, path, headers, None).unwrap();
        let [missing, wrong] = [ask(&[]), ask(&[("authorization", "Bearer other")])];
        assert_eq!([missing.status, wrong.status], [401; 2]);
        assert!(wrong.text().contains("does not know the token"), "{}", wrong.text());
        assert!(!missing.text().contains("does not know"), "{}", missing.text());
    }
}

#[test]
fn an_index_url_without_the_path_of_the_mirror_is_told_the_right_one() {
    let origin = Origin::start();
    let setup = Setup::start("", &["--mirror", &format!("pypi={}", origin.url())]);
    let (status, text) = setup.get("/simple/six/");
    assert!(status == 404 && text.contains("/pypi/simple/"), "{text}");
}
