//! Commands beside the settings of a node: finding it, rotating its tokens, and the warnings about them.
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use crate::origins::Origin;
use crate::process::{Client, Node};

fn write(dir: &Path, name: &str, text: &str) {
    fs::write(dir.join(name), text).unwrap();
    fs::set_permissions(dir.join(name), Permissions::from_mode(0o600)).unwrap();
}

/// All that a command prints, as an error if it fails.
fn run(dir: &Path, words: &str) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    let output = command.args(words.split(' ')).current_dir(dir).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

/// Starts a node with the token `old`, and then writes its ports into the settings.
fn start(dir: &Path, more: &str) -> Node {
    let settings = format!("token_file = 'admin.token'\nsize = '16MiB'\n{more}");
    write(dir, "admin.token", "old\n");
    write(dir, "straightway.toml", &settings);
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["serve", "--listen=127.0.0.1:0", "--admin=127.0.0.1:0"]).current_dir(dir);
    let node = Node::spawn(command).unwrap();
    let ports = format!("listen = ':{}'\nadmin = '{}'\n", node.data.port(), node.admin);
    write(dir, "straightway.toml", &(ports + &settings));
    node
}

#[test]
fn reload_works_at_each_step_of_a_rotation() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let node = start(dir, "");
    let is_valid = |method: &str, token: &str| {
        let bearer = format!("Bearer {token}");
        let fields = [("authorization", bearer.as_str())];
        let mut admin = Client::connect(node.admin).unwrap();
        admin.request(method, "/api/config", &fields, None).unwrap().status != 401
    };
    for (text, expected, valid) in [
        ("old\nnew\n", "token admin: 1 added, 2 valid\nnew content: admin.token\n", "old new"),
        ("\u{feff}old\r\n\r\nnew\r\n", "changed: nothing\n", "old new"),
        ("", "is empty", "old new"),
        ("new\n", "changed: token_file\ntoken admin: 1 withdrawn, 1 valid\n", "new"),
        ("other\n", "token admin: 1 added, 1 withdrawn, 1 valid\n", "other"),
    ] {
        write(dir, "admin.token", text);
        assert!(!is_valid("POST", "wrong"));
        let (Ok(printed) | Err(printed)) = run(dir, "reload");
        assert!(printed.contains(expected), "{text:?}: {printed}");
        for token in ["old", "new", "other"] {
            assert_eq!(is_valid("PATCH", token), valid.contains(token), "{text:?}: {token}");
        }
    }
}

#[test]
fn the_token_and_certificate_of_the_settings_are_only_for_their_node() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    write(dir, "cert", include_str!("../fixtures/tls-cert.pem"));
    write(dir, "key", include_str!("../fixtures/tls-key.pem"));
    let node = start(dir, "tls_cert = 'cert'\ntls_key = 'key'\n");
    run(dir, "put cert").unwrap();
    write(dir, "ca", include_str!("../fixtures/tls-nameless.pem"));
    let refused = run(dir, "put cert --ca-file ca").unwrap_err();
    assert!(refused.contains("TLS"), "{refused}");

    let elsewhere = tempfile::tempdir().unwrap();
    let other = start(elsewhere.path(), "");
    for flags in [String::new(), format!(" --admin-url {}", node.admin)] {
        let refused = run(dir, &format!("put cert --url {}{flags}", other.data)).unwrap_err();
        assert!(refused.contains("asks for a token"), "{refused}");
    }

    write(elsewhere.path(), "cert", include_str!("../fixtures/tls-renewed-cert.pem"));
    fs::copy(dir.join("straightway.toml"), elsewhere.path().join("straightway.toml")).unwrap();
    let refused =
        run(elsewhere.path(), &format!("put cert --admin-url {}", node.admin)).unwrap_err();
    assert!(refused.contains("TLS") && refused.contains("straightway.toml"), "{refused}");

    fs::remove_file(dir.join("admin.token")).unwrap();
    assert_eq!(run(dir, "ls cert").unwrap(), "cert\n");
}

#[test]
fn commands_reach_a_node_whose_flags_override_its_settings() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let node = start(dir, "");
    let unused = Origin::start();
    let listen = unused.url().replace("http://", "");
    let settings =
        format!("listen = '{listen}'\nadmin = '{}'\ntoken_file = 'admin.token'", node.admin);
    write(dir, "straightway.toml", &settings);
    run(dir, "put straightway.toml").unwrap();
    assert_eq!(node.client().get("/straightway.toml").unwrap().status, 200);
    run(dir, "rm straightway.toml").unwrap();
}

#[test]
fn check_warns_of_open_token_files_and_of_a_size_beyond_the_disk() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    write(dir, "ci.token", "s3cret\n");
    write(dir, "straightway.toml", "[[token]]\nfile = 'ci.token'\naccess = 'write'\n");
    assert!(!run(dir, "check").unwrap().contains("warning"));
    fs::set_permissions(dir.join("ci.token"), Permissions::from_mode(0o644)).unwrap();
    let report = run(dir, "check").unwrap();
    assert!(
        report.contains(":2:8: warning: ") && report.contains("chmod 600 ci.token"),
        "{report}"
    );
    write(dir, "straightway.toml", "cache = 'a=100000TiB'\n");
    let report = run(dir, "check").unwrap();
    assert!(report.contains("does not fit"), "{report}");
}
