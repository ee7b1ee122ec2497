//! What the preset says about paths.
use crate::tests::table::{CHANGING_FILE, INDEX, PACKAGE, PASSED, assert_kind};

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
