//! The paths and checksums of a repository.
use crate::tests::table::{
    CHANGING_FILE, INDEX, PACKAGE, PASSED, assert_found, assert_kind, assert_promise, lookup_paths,
};

#[test]
fn maven_keeps_only_releases_for_ever() {
    assert_kind(
        "maven",
        PACKAGE,
        &[
            "g/a/1.0/a-1.0.jar",
            "g/a/1.0/a-1.0.module",
            "g/a/1.0/a-1.0-sources.jar.sha1",
            "g/a/5.0.RELEASE/a-5.0.RELEASE.pom",
            "g/a_2.12_1.0/1.0/a-1.0.jar",
            "g/a/1%2B2/a-1+2.jar",
        ],
    );
    assert_kind("maven", INDEX, &["g/a/maven-metadata.xml", "g/a/1-SNAPSHOT/maven-metadata.xml"]);
    assert_kind(
        "maven",
        CHANGING_FILE,
        &[
            "g/metadata/maven-metadata.xml.sha1",
            "g/a/1-SNAPSHOT/a-1-SNAPSHOT.jar",
            "g/a/1-SNAPSHO%54/a-1-SNAPSHO%54.jar",
            "g/a/%5BRELEASE%5D/a-%5BRELEASE%5D.jar",
            "g/a/LATEST/a-LATEST.jar",
            "archetype-catalog.xml",
            "g/index/index.html",
            ".meta/prefixes.txt",
        ],
    );
    assert_kind("maven", PASSED, &["", "g/a/1.0/", "api/security/token"]);
}

#[test]
fn maven_takes_the_digest_from_a_header_or_a_file() {
    assert_promise(
        "maven",
        &[("x-checksum-sha1", "{40}"), ("x-checksum-sha256", "{64}")],
        Some("sha256:{64}"),
    );
    assert_promise(
        "maven",
        &[("x-checksum-sha1", "{40}"), ("x-checksum-sha256", "")],
        Some("sha1:{40}"),
    );
    assert_promise("maven", &[("etag", "\"{40}\"")], None);
    let jar = "g/a/1/a-1.jar";
    assert_eq!(lookup_paths("maven", jar), ["g/a/1/a-1.jar.sha1"]);
    for without in ["g/a/1/a-1.jar.sha1", "g/a/1/a-1.jar.asc", "g/a/1-SNAPSHOT/a-1-SNAPSHOT.jar"] {
        assert!(lookup_paths("maven", without).is_empty(), "{without}");
    }
    for file in ["{40}", "{40}  a-1.jar\r\n", "SHA1(a-1.jar)= {40}\n"] {
        assert_found("maven", jar, &[file], None, Some("uploaded-sha1:{40}"));
    }
    assert_found("maven", jar, &["<html>Log in</html>"], None, None);
}
