//! `straightway reload`.
use serde_json::{Value, json};

use crate::behind_routes::run;
use crate::origins::Origin;
use crate::origins::site::Site;
use crate::process::Node;

#[test]
fn reload_names_changes_and_faults() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    std::fs::write(&file, "max_connections = 100\nttl = \"1h\"\n").unwrap();
    let flags = ["--size", "16MiB", "--config", file.to_str().unwrap()];
    let node = Node::start(&dir.path().join("cache"), &flags);

    std::fs::write(&file, "max_connections = 200\nttl = \"2h\"\n").unwrap();
    let printed = String::from_utf8(run(&node, &["reload"]).stdout).unwrap();
    assert_eq!(printed, "changed: max_connections\nneeds a restart: ttl\n");
    let again: Value = serde_json::from_slice(&run(&node, &["reload", "--json"]).stdout).unwrap();
    assert_eq!(again, json!({ "changed": [], "needs_restart": ["ttl"] }));

    std::fs::write(&file, "max_conections = 200\n").unwrap();
    for words in [&["reload"][..], &["reload", "--json"]] {
        let refused = run(&node, words);
        assert_eq!(refused.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&refused.stderr).contains("max_conections"), "{refused:?}");
    }
}

#[test]
fn reload_warns_of_a_mistyped_private_path() {
    let hub = Origin::start();
    let site = Site::connected(&format!("mirror = 'huggingface={}'", hub.url()));
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "secret").unwrap();
    let token = token.path().display();
    site.edit_settings(|old| format!("token_file = '{token}'\nprivate = '/hugingface/'\n{old}"));
    let output = site.try_run(&["reload"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.contains("\"/huggingface/\" open"), "{output:?}");
}
