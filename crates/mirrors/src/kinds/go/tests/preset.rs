//! What the preset says about paths.
use crate::tests::table::{CHANGING_FILE, INDEX, PACKAGE, PASSED, assert_kind, preset};

#[test]
fn go_keeps_only_canonical_versions_and_full_tiles_for_ever() {
    assert_kind(
        "go",
        PACKAGE,
        &[
            "a.example/!b/@v/v1.20.0.zip",
            "a.example/b/%40v/v2.0.0+incompatible.mod",
            "a.example/b/@v/v0.0.0-20240101000000-abcdef123456.info",
            "sumdb/sum.example/tile/8/0/x001/234",
        ],
    );
    assert_kind(
        "go",
        CHANGING_FILE,
        &[
            "a/@v/main.info",
            "a/@v/v1.2.info",
            "a/@v/v1.02.3.info",
            "a/@v/v1.2.3+b.info",
            "a/@v/v1.2.x.info",
        ],
    );
    assert_kind(
        "go",
        INDEX,
        &[
            "a/@v/list",
            "a/@latest",
            "sumdb/sum.example/supported",
            "sumdb/sum.example/latest",
            "sumdb/sum.example/lookup/a/tile@v1.0.0",
            "sumdb/sum.example/tile/8/0/001.p/5",
        ],
    );
    assert_kind("go", PASSED, &["", "a", "a/@v/", "a/@v/v1.0.0.txt", "sumdb/sum.example/admin"]);
}

#[test]
fn only_the_documents_of_a_checksum_database_are_asked_at_its_host() {
    let go = preset("go");
    for (path, expected) in [
        ("sumdb/Sum.example/supported", Some("latest")),
        ("sumdb/sum.example/lookup/a.example/!b@v1.0.0", Some("lookup/a.example/!b@v1.0.0")),
        ("sumdb/sum.example/tile/8/0/001.p/5", Some("tile/8/0/001.p/5")),
        ("sumdb/sum.example/admin", None),
        ("sumdb/sum.example/lookup/a/%40v/v1.0.0.zip", None),
        ("sumdb/sum.example/tile/a/@v/list", None),
        ("sumdb/sum/latest", None),
        ("a.example/b/@latest", None),
    ] {
        let place = go.relayed_from(path);
        assert_eq!(place.as_ref().map(|place| &*place.path), expected, "{path}");
        if let Some(place) = place {
            assert_eq!(place.host.as_deref(), Some("sum.example"));
            assert_eq!(go.classify(&place.path, ""), go.classify(path, ""));
            assert!(go.is_of_service(&place.path));
        }
    }
}
