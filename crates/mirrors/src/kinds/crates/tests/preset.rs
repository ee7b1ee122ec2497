//! What the preset says about paths, and what it finds in the index.
use crate::tests::table::{
    INDEX, PACKAGE, PASSED, SHA256, assert_found, assert_kind, lookup_paths, preset, read_table,
    resource,
};
use crate::{IndexEntry, Rewrite};

#[test]
fn crates_caches_the_index_and_downloads() {
    assert_kind("crates", INDEX, &["config.json", "1/a", "2/ab", "3/a/abc", "se/rd/serde_json"]);
    assert_kind(
        "crates",
        PACKAGE,
        &["-/crates/Inflector/0.1.0/download", "-/crates/a/1.0.0%2Bb/download"],
    );
    assert_kind(
        "crates",
        PASSED,
        &[
            "",
            "me",
            "api/v1/me",
            "xx/yy/serde",
            "-/crates/a/latest/download",
            "-/crates/a/1%2F2/download",
        ],
    );
    assert_eq!(
        resource("crates", "config.json", "").rewrite(),
        Some(Rewrite::Fixed("dl", "-/crates"))
    );
    assert!(resource("crates", "-/crates/a/1.0.0/download", "").is_located_by_index);
    assert_eq!(
        lookup_paths("crates", "-/crates/Inflector/0.1.0/download"),
        ["in/fl/inflector", "config.json"]
    );
}

#[test]
fn crates_fills_in_the_link_as_cargo_does() {
    let index = concat!(
        r#"{"name":"Abcd","vers":"1.0.0-rc","deps":[{"name":"b","req":"^1.0.0"}],"cksum":"00"}"#,
        "\r\n\n",
        r#"{"name":"Abcd","vers":"1.0.0","deps":[],"cksum":"{64}","features":{},"yanked":true}"#,
    );
    let endless = "{crate}".repeat(1000);
    for (template, link) in [
        ("https://files.example/c", Some("https://files.example/c/Abcd/1.0.0/download")),
        (
            "/{prefix}/{lowerprefix}/{crate}-{version}?{sha256-checksum}",
            Some("/Ab/cd/ab/cd/Abcd-1.0.0?{64}"),
        ),
        (endless.as_str(), None),
    ] {
        let config = format!(r#"{{"dl":"{template}","api":null}}"#);
        assert_found(
            "crates",
            "-/crates/Abcd/1.0.0/download",
            &[index, &config],
            link,
            Some("sha256:{64}"),
        );
        assert_found("crates", "-/crates/Abcd/2.0.0/download", &[index, &config], None, None);
    }
}

#[test]
fn a_search_skips_an_overlong_record() {
    let line = |digits: &str| format!("{{\"vers\":\"1.0.0\",\"cksum\":\"{digits}\"}}\n");
    let search =
        preset("crates").family().search_in("1/a", "-/crates/a/1.0.0/download", "").unwrap();
    let index = [" ".repeat(5 << 20), line(&"0".repeat(64)), line(SHA256)].concat();
    let table = read_table("crates", "1/a", index.as_bytes(), 5 << 20);
    let mut entry = IndexEntry::default();
    assert!(search.run(&table, &mut entry));
    assert_eq!(entry.digest.unwrap().hex(), SHA256);
}
