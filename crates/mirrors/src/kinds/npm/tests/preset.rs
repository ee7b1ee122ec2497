//! What the preset says about paths, and what it finds in documents.
use crate::Origin;
use crate::tests::table::{
    INDEX, PACKAGE, PASSED, assert_found, assert_kind, lookup_paths, preset, resource,
};

#[test]
fn npm_tells_documents_from_tarballs() {
    assert_kind("npm", INDEX, &["a", "a/latest", "a/1.0.0", "@s%2fa", "@s/a", "%40s%2Fa/1.0.0"]);
    assert_kind("npm", INDEX, &["-/npm/v1/attestations/a@1.0.0", "-/npm/v1/attestations/@s%2fa@1"]);
    assert_kind(
        "npm",
        PACKAGE,
        &[
            "a/-/a-1.0.0.tgz",
            "@s/a/-/a-1.0.0-rc.1.tgz",
            "@s/a/-/@s/a-1.0.0.tgz",
            "download/@s/a/1.0.0/{40}",
        ],
    );
    assert_kind(
        "npm",
        PASSED,
        &[
            "",
            "-/whoami",
            "%2D/whoami",
            "-/npm/v1/tokens",
            "-/npm/v1/attestations/a",
            "-/npm/v1/attestations/a@1/b",
            "_session",
            "_users/me",
            "a/-/a-latest.tgz",
            "a/-rev/1",
            "@s",
        ],
    );
    let short = "application/vnd.npm.install-v1+json";
    assert!(resource("npm", "a", short).accept.starts_with(short));
    assert_eq!(resource("npm", "a", "*/*").accept, "application/json");
}

#[test]
fn npm_passes_on_a_document_that_the_client_will_send_back() {
    let place =
        preset("npm").locate("a", Some("write=true"), Origin { host: "index.example", path: "" });
    assert_eq!((place.host, preset("npm").classify(&place.path, "")), (None, None));
}

#[test]
fn npm_finds_a_version_in_the_document_of_its_package() {
    let version = |number: u32| {
        let dist = format!(
            r#"{{"shasum":"{number:040}","tarball":"http://node/npm/a/-/a-{number}.tgz"}}"#
        );
        let readme = if number == 3 { "see /a-700.tgz" } else { "" };
        format!(r#""{number}":{{"readme":"{readme}","dist" : {dist}}}"#)
    };
    let versions: Vec<_> = (0..1000).map(version).collect();
    let package = format!(r#"{{"versions":{{{}}}}}"#, versions.join(","));
    for number in [0, 700, 999] {
        let path = format!("a/-/a-{number}.tgz");
        let link = format!("http://node/npm/{path}");
        let digest = format!("sha1:{number:040}");
        assert_found("npm", &path, &["", &package], Some(&link), Some(&digest));
    }
    assert_found("npm", "a/-/a-1000.tgz", &["", &package], None, None);
}

#[test]
fn npm_takes_no_digest_from_a_nested_dist() {
    let nested = format!(r#"{{"dist":{{"tarball":"/a-1.tgz","shasum":"{:040}"}}}}"#, 0);
    let own = r#""dist":{"tarball":"/a-1.tgz","shasum":"{40}"}"#;
    let package = format!(r#"{{"versions":{{"1":{{"a":{nested},{own},"z":{nested}}}}}}}"#);
    assert_found("npm", "a/-/a-1.tgz", &["", &package], Some("/a-1.tgz"), Some("sha1:{40}"));
}

#[test]
fn npm_finds_the_digest_of_a_version() {
    assert_eq!(lookup_paths("npm", "@s/a/-/a-1.0.0-rc.1.tgz"), ["@s%2fa/1.0.0-rc.1", "@s%2fa"]);
    assert!(lookup_paths("npm", "a/-/a-1%3Fb.tgz").is_empty());
    let integrity = data_encoding::BASE64.encode(&[0xab; 64]);
    let new = format!(
        r#"{{"name":"a","dist":{{"shasum":"{{40}}","integrity":"sha1-AA== sha512-{integrity}","tarball":"http://n/a"}}}}"#
    );
    let found =
        |document, link, digest| assert_found("npm", "a/-/a-1.tgz", &[document], link, digest);
    let sha512 = format!("sha512:{}", "ab".repeat(64));
    found(&new, Some("http://n/a"), Some(sha512.as_str()));
    found(r#"{"dist":{"shasum":"{40}","integrity":null}}"#, None, Some("sha1:{40}"));
    found(r#"{"error":"not found"}"#, None, None);
}
