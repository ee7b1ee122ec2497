//! `history` and the log name the token and the client of a removal.
use std::fs;
use std::process::Command;

use serde_json::Value;

use crate::origins::releases::{Services, Source};
use crate::process::{Client, Node};

#[track_caller]
fn run(node: &Node, words: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["--url", &format!("http://{}", node.data)]);
    command.args(["--admin-url", &format!("http://{}", node.admin)]);
    let output = command.args(words).env_remove("HF_TOKEN").output().unwrap();
    assert!(output.status.success(), "{words:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn only_an_admin_learns_which_team_has_removed_a_model_from_behind_a_proxy() {
    let folder = tempfile::tempdir().unwrap();
    let [admin, team] = ["admin", "team"].map(|name| {
        let file = folder.path().join(name);
        fs::write(&file, format!("{name}-0123456789abcdef0123456789abcdef")).unwrap();
        file.display().to_string()
    });
    let services = Services::start();
    let settings = format!(
        "token_file = '{admin}'\ntrust_proxy = '127.0.0.1'\n{}\n[[token]]\nname = 'team-b'\nfile = '{team}'\naccess = 'write'\n",
        services.routes()
    );
    let [config, cache, log] = ["node.toml", "cache", "log"].map(|name| folder.path().join(name));
    fs::write(&config, settings).unwrap();
    let flags = ["--size", "64MiB", "--workers", "2", "--config", config.to_str().unwrap()];
    let node = Node::start_logged(&cache, &flags, &log);
    let model = services.publish(Source::Hub, "demo").artifact();
    run(&node, &["warm", &model, "--keep", "forever", "--token-file", &admin]);
    let login = format!("Bearer {}", fs::read_to_string(team).unwrap());
    let headers = [("authorization", login.as_str()), ("x-forwarded-for", "192.0.2.7")];
    let body = format!(r#"{{"name": "{model}@main", "tag": "v1"}}"#);
    let answer = Client::connect(node.admin).unwrap().request(
        "POST",
        "/api/tags",
        &headers,
        Some(body.as_bytes()),
    );
    assert_eq!(answer.unwrap().status, 403, "only an admin sets tags");
    for status in [200, 404] {
        let mut client = Client::connect(node.admin).unwrap();
        let path = format!("/api/artifacts?name={model}");
        assert_eq!(client.request("DELETE", &path, &headers, None).unwrap().status, status);
    }
    let log = fs::read_to_string(log).unwrap();
    let words = ["history", "removed", "team-b", "192.0.2.7"];
    assert!(log.lines().any(|line| words.iter().all(|word| line.contains(word))), "{log}");

    let table = run(&node, &["history", &model, "--token-file", &admin]);
    let rows = table.lines().skip(1).map(|row| row.split_whitespace().skip(2).take(3).collect());
    let rows: Vec<Vec<&str>> = rows.collect();
    assert_eq!(rows, [["team-b", "192.0.2.7", "removed"], ["admin", "127.0.0.1", "kept"]]);
    let list: Value = serde_json::from_str(&run(&node, &["history", "--json", "-n", "1"])).unwrap();
    let [removal] = &list["changes"].as_array().unwrap()[..] else { panic!("{list}") };
    assert_eq!(removal["action"], "removed");
    assert!(removal["token"].is_null() && removal["client"].is_null(), "{list}");
}
