//! The memory that saving the table of pulls takes beside the table.
use std::fs;

use serde_json::{Value, json};
use straightway_proxy::probe::PullTable;
use straightway_testing::peak_bytes;

fn version(number: u64) -> Value {
    let client = |host: u64| json!({ "address": format!("10.0.0.{host}"), "token": null, "last_ms": 1000 - host });
    let clients: Vec<_> = (0..20).map(client).collect();
    let pulls = json!({
        "count": number, "last_ms": 1000, "last_address": "10.0.0.0", "last_token": null, "clients": clients,
        "marker": null,
    });
    json!([["npm", format!("name{number}"), "1.0.0"], pulls])
}

#[test]
fn saving_pulls_holds_one_version_at_a_time() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("pulls");
    let versions: Vec<_> = (1..=1000).map(version).collect();
    fs::write(&path, format!("{}\n", json!(versions))).unwrap();
    let table = PullTable::default();
    table.load(&path).unwrap();

    let peak = peak_bytes(|| table.save(&path).unwrap());
    let text = fs::read_to_string(&path).unwrap();
    assert!(peak < text.len() as u64 / 10, "{peak} bytes for a file of {}", text.len());
    let mut saved: Vec<Value> = serde_json::from_str(text.lines().next().unwrap()).unwrap();
    saved.sort_by_key(|version| version[1]["count"].as_u64());
    assert!(saved == versions, "{}", saved[0]);
    PullTable::default().load(&path).unwrap();
}
