//! What the preset says about paths.
use crate::tests::table::{CHANGING_FILE, PASSED, assert_kind};

#[test]
fn github_revalidates_assets_and_archives() {
    assert_kind(
        "github",
        CHANGING_FILE,
        &[
            "acme/tool/releases/download/v1/tool.tgz",
            "acme/tool/releases/download/cli/v1/tool.tgz",
            "acme/tool/releases/latest/download/tool.tgz",
            "acme/tool/archive/refs/tags/v1.zip",
            "acme/tool/archive/{40}.tar.gz",
        ],
    );
    assert_kind(
        "github",
        PASSED,
        &[
            "",
            "acme/tool",
            "acme/tool/releases/latest",
            "acme/tool.git/info/refs",
            "settings/tokens",
        ],
    );
}
