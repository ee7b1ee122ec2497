//! Which clients a node answers, what it tells of them and to them, and the options that all commands share.
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use straightway_testing::{Process, wait_until};
use tempfile::TempDir;

use crate::behind_routes::run;
use crate::mirrors::Setup;
use crate::origins::{Origin, Reply};
use crate::process::{Answer, Client};

const INSIDE: &str = "10.1.2.3";
const OUTSIDE: &str = "192.0.2.1";

/// Answers with the `Authorization` that it gets.
fn echo() -> Origin {
    Origin::answering(|asked| {
        Reply::ok(asked.field("authorization").unwrap_or("none").to_owned())
            .with("cache-control: max-age=3600")
    })
}

fn file(dir: &TempDir, name: &str, text: &str) -> String {
    std::fs::write(dir.path().join(name), text).unwrap();
    dir.path().join(name).display().to_string()
}

fn reload(setup: &Setup, text: &str) {
    file(&setup.dir, "node.toml", text);
    let mut admin = Client::connect(setup.node.admin).unwrap();
    let answer = admin.request("POST", "/api/config", &[("authorization", "Bearer n0de")], None);
    assert_eq!(answer.unwrap().status, 200);
}

/// A request that a proxy on this machine passes on.
fn ask(setup: &Setup, request: &str, from: &str, token: &str) -> Answer {
    let (method, path) = request.split_once(' ').unwrap();
    let login = format!("Bearer {token}");
    let mut fields = vec![("x-forwarded-for", from)];
    fields.extend((!token.is_empty()).then_some(("authorization", login.as_str())));
    setup.node.client().request(method, path, &fields, None).unwrap()
}

#[test]
fn listed_clients_need_no_token_and_all_others_need_one_and_a_private_path() {
    let dir = TempDir::new().unwrap();
    let origin = echo();
    let url = origin.url();
    let token = file(&dir, "token", "export TOKEN=\"n0de\"\n");
    let settings = |node: &str, list: &str| {
        format!(
            "token_file = '{token}'\ntrust_proxy = '127.0.0.1'\nprivate = ['/go/', '/mine']\n{node}\n\
             [[route]]\nmirror = 'go'\norigin = '{url}'\n{list}\n[[route]]\npath = '/plain/'\norigin = '{url}'\n{list}"
        )
    };
    let setup = Setup::start(&settings("", ""), &["--workers", "1"]);
    wait_until("a hit", || ask(&setup, "GET /plain/a", OUTSIDE, "").header("age").is_some());
    let list = "allow_clients = ['::ffff:10.0.0.0/104', 'fd00::/8']";
    for (of_node, of_routes, own_object) in [("", list, 404), (list, "", 403)] {
        reload(&setup, &settings(of_node, of_routes));
        for (request, from, token, status, sent) in [
            ("GET /go/a/@v/list", INSIDE, "hf_own", 200, "Bearer hf_own"),
            ("POST /go/upload", "fd00::1", "hf_own", 200, "Bearer hf_own"),
            ("GET /go/b/@v/list", "::ffff:10.0.0.1", "", 200, "none"),
            ("GET /go/c/@v/list", OUTSIDE, "n0de", 200, "none"),
            ("GET /go/a/@v/list", OUTSIDE, "hf_own", 401, ""),
            ("PURGE /go/a/@v/list", INSIDE, "", 401, ""),
            ("GET /plain/a", INSIDE, "", 200, "none"),
            ("GET /plain/a", INSIDE, "", 200, "none"),
            ("GET /plain/a", OUTSIDE, "", 403, ""),
            ("GET /plain/a", "10.1.2.3, 192.0.2.1", "n0de", 403, ""),
            ("GET /own", OUTSIDE, "", own_object, ""),
            ("GET /own", INSIDE, "", 404, ""),
            ("GET /mine", INSIDE, "", 401, ""),
            ("GET /healthz", OUTSIDE, "", 200, "ok\n"),
        ] {
            let answer = ask(&setup, request, from, token);
            let body = if answer.status == 200 { answer.text() } else { "" };
            assert_eq!((answer.status, body), (status, sent), "{request} {from} {of_node}");
        }
    }
    assert!(run(&setup.node, &["purge", "--all", "--token-file", &token]).status.success());
}

#[test]
fn the_log_and_admins_learn_the_address_and_the_name_of_the_token() {
    let dir = TempDir::new().unwrap();
    let origin = echo();
    let [admin, reader, login] =
        [("a", "adm1n"), ("ci.token", "r3ad"), ("login", "HF_TOKEN='hf_x'")]
            .map(|(name, text)| file(&dir, name, text));
    let settings = format!(
        "token_file = '{admin}'\ntrust_proxy = '127.0.0.1'\nprivate = '/'\naccess_log = 'text'\n[[token]]\nfile = '{reader}'\n\
         access = 'read'\n[[route]]\nmirror = 'go'\norigin = '{}'\ncredentials_file = '{login}'",
        origin.url()
    );
    let setup = Setup::start(&settings, &[]);
    let watchers = [&admin, &reader].map(|token| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
        command.args(["--admin-url", &setup.node.admin.to_string(), "watch", "--requests"]);
        Process::spawn(command.args(["--json", "--token-file", token]).stdout(Stdio::piped()))
    });
    wait_until("two watchers", || setup.node.stats()["feed"]["request_watchers"] == 2);
    assert_eq!(ask(&setup, "GET /go/a/@v/list", INSIDE, "r3ad").text(), "Bearer hf_x");
    let seen = watchers.map(|watcher| {
        let mut watcher = watcher.unwrap();
        let line = BufReader::new(watcher.stdout.take().unwrap()).lines().next().unwrap();
        let event: Value = serde_json::from_str(&line.unwrap()).unwrap();
        json!([event["status"], event["client"], event["token"]])
    });
    assert_eq!(seen, [json!([200, INSIDE, "ci"]), json!([200, null, null])]);
    wait_until("a line", || setup.log().contains("10.1.2.3 - ci ["));
    let statuses = ["Bearer adm1n", "Bearer r3ad"].map(|token| {
        let mut admin = Client::connect(setup.node.admin).unwrap();
        let headers = [("authorization", token)];
        admin.request("GET", "/api/artifacts?clients=true", &headers, None).unwrap().status
    });
    assert_eq!(statuses, [200, 401]);
}

#[test]
fn the_root_shows_each_client_the_settings_of_the_mirrors_that_it_may_read() {
    let dir = TempDir::new().unwrap();
    let origin = echo();
    let url = origin.url();
    let token = file(&dir, "token", "n0de");
    let settings = |private: &str| {
        format!(
            "token_file = '{token}'\ntrust_proxy = '127.0.0.1'\nprivate = '{private}'\nmirror = 'npm={url}'\n\
             [[route]]\nmirror = 'go'\norigin = '{url}/s3cret'\nallow_clients = '10.0.0.0/8'\n"
        )
    };
    let setup = Setup::start(&settings("/go/"), &[]);
    let page = |from, token| ask(&setup, "GET /", from, token).text().to_owned();
    let go = format!("mirror go of {url}\n  GOPROXY=http://node/go\n");
    let npm = format!("mirror npm of {url}\n  npm_config_registry=http://node/npm/\n");
    assert_eq!([page(INSIDE, ""), page(OUTSIDE, "")], [format!("{go}{npm}"), npm.clone()]);
    reload(&setup, &settings("/"));
    let with_logins = format!(
        "{go}  with a token: GOPROXY=http://team:$TOKEN@node/go\n{npm}  with a token: in .npmrc: //node/npm/:_authToken=${{TOKEN}}\n"
    );
    assert_eq!([page(OUTSIDE, "n0de"), page(INSIDE, "")], [with_logins, go]);
    assert_eq!(ask(&setup, "GET /", OUTSIDE, "").status, 401);

    let listed = Client::connect(setup.node.admin).unwrap().get("/api/mirrors?host=a.example");
    let node_url = format!("http://a.example:{}/go", setup.node.data.port());
    let origin = format!("{url}/s3cret/");
    let setting = format!("GOPROXY={node_url}");
    let login = setting.replace("://", "://team:$TOKEN@");
    let printed = setup.node.lines.iter().filter(|line| line.contains("with a token"));
    assert_eq!(printed.count(), 1, "only go was private at the start");
    let go = json!({ "kind": "go", "path": "/go/", "origin": origin, "url": node_url, "setting": setting, "login": login });
    assert_eq!(listed.unwrap().json()["mirrors"][0], go);
}

#[test]
fn commands_take_the_common_options_and_name_misspelled_variables() {
    let dir = TempDir::new().unwrap();
    let origin = echo();
    let token = file(&dir, "token", "n0de");
    let setup = Setup::start("", &["--mirror", &format!("go={}", origin.url())]);
    let stdout_of = |words: &[&str]| String::from_utf8(run(&setup.node, words).stdout).unwrap();
    setup.get("/go/a/@v/list");
    wait_until("it is stored", || !stdout_of(&["ls"]).is_empty());
    assert_eq!(stdout_of(&["purge", "--soft", "--all"]), "1 response marked stale\n");
    for command in ["ls", "du", "top", "stat", "stat /go/a/@v/list", "explain /go/a/@v/list"] {
        let words: Vec<_> = command.split(' ').chain(["-q", "--token-file", &token]).collect();
        let output = run(&setup.node, &words);
        assert!(output.status.success() && output.stdout.is_empty(), "{command}: {output:?}");
    }
    let mut check = Command::new(env!("CARGO_BIN_EXE_straightway"));
    let output = check.args(["check", "/dev/null"]).env("STRAIGHTWAY_MIRRORS", "pypi").output();
    let warning = String::from_utf8(output.unwrap().stderr).unwrap();
    assert!(warning.contains("STRAIGHTWAY_MIRROR may be meant"), "{warning}");
}
