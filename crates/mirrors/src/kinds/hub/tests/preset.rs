//! What the hub's preset says about paths and headers.
use crate::tests::table::{
    BLOB, CHANGING_BLOB, INDEX, PASSED, assert_kind, assert_promise, located, preset, resource,
};
use crate::{Resource, Rewrite};

#[test]
fn huggingface_caches_files_and_listings() {
    let kind = |kind, paths: &[&str]| assert_kind("huggingface", kind, paths);
    kind(
        BLOB,
        &[
            "acme/m/resolve/{40}/a/b.bin",
            "gpt2/resolve/{40}/a",
            "kernels/acme/k/resolve/{40}/a.so",
            "datasets/acme/d/resolve/{40}/a",
            "spaces/acme/s/resolve/{40}/%C3%A9",
        ],
    );
    kind(
        CHANGING_BLOB,
        &[
            "acme/m/resolve/main/{40}",
            "acme/m/resolve/a9993e3/a",
            "acme/m/resolve/refs%2Fpr%2F1/a",
            "datasets/squad/resolve/main/a",
        ],
    );
    kind(
        INDEX,
        &[
            "api/models/gpt2",
            "api/models/acme/m",
            "api/models/gpt2/revision/refs%2Fpr%2F1",
            "api/models/acme/m/revision/{40}",
            "api/models/acme/m/tree/main/settings",
            "api/datasets/squad/tree/main",
            "api/models/acme/m/refs",
            "api/kernels/acme/k/tree/main",
            "api/datasets/acme/logs",
            "api/datasets/acme/scan/tree/main",
            "api/spaces/acme/settings",
            "api/spaces/acme/s/commits/main",
        ],
    );
    kind(
        PASSED,
        &["", "acme/m", "acme/m/resolve/main/", "acme/m/blob/main/a", "api/models", "api/models/"],
    );
    let listing = resource("huggingface", "api/models/acme/m/tree/main", "");
    assert!(matches!(listing.rewrite(), Some(Rewrite::Rename("xetHash", _))));
    let file =
        resource("huggingface", "acme/m/resolve/main/a", "application/vnd.xet-fileinfo+json");
    assert_eq!(file.accept, Resource::ACCEPT_ANY);
}

#[test]
fn huggingface_passes_on_what_is_personal() {
    assert_kind(
        "huggingface",
        PASSED,
        &[
            "api/whoami-v2",
            "settings/tokens",
            "api/models/acme/m/xet-read-token/main",
            "api/models/gpt2/xet-write-token/tree",
            "api/models/gpt2/%78et-write-token/tree",
            "api/models/acme/tree/xet-write-token/main",
            "api/models/acme/tree/%78et-write-token%2Fmain",
            "api/models/gpt2/auth-check",
            "api/models/gpt2/Settings",
            "api/models/acme/m/user-access-request/pending",
            "api/models/acme/tree/user-access-request/pending",
            "api/spaces/acme/s/jwt",
            "api/spaces/acme/tree/jwt",
            "api/spaces/acme%2Fs%2Fjwt",
            "api/spaces/acme%2Fs/%6Awt",
            "api/spaces/resolve/s/jwt",
            "API/spaces/resolve/s/jwt",
            "%61pi/spaces/resolve/s/jwt",
        ],
    );
}

#[test]
fn huggingface_knows_the_posts_that_only_read() {
    for (path, is_query) in [
        ("api/datasets/acme/d/paths-info/refs%2Fpr%2F1", true),
        ("api/kernels/acme/k/paths-info/main", true),
        ("api/models/gpt2/paths-info/main", true),
        ("api/models/acme/paths-info/duplicate", false),
        ("api/spaces/acme/paths-info/main", false),
        ("api/models/acme/m/commit/main", false),
        ("api/models/acme%2Fm/commit/paths-info/main", false),
    ] {
        let expected = is_query.then_some(crate::ReadOnlyPost::PathsInfo);
        assert_eq!(preset("huggingface").read_only_post(path), expected, "{path}");
    }
}

#[test]
fn huggingface_keeps_only_the_queries_of_listings() {
    let at = |target| located("huggingface", "hub.example", target);
    assert_eq!(at("acme/m/resolve/main/a?download=true"), "acme/m/resolve/main/a");
    for target in
        ["api/models/acme/m?blobs=True", "api/models/acme/m/tree/main?recursive=true&cursor=ZX%3D"]
    {
        assert_eq!(at(target), target);
    }
}

#[test]
fn huggingface_promises_digests_in_tags() {
    assert_promise(
        "huggingface",
        &[("x-linked-etag", "\"{64}\""), ("etag", "\"{40}\"")],
        Some("sha256:{64}"),
    );
    assert_promise("huggingface", &[("etag", "W/\"{40}\"")], Some("git-sha1:{40}"));
    assert_promise("huggingface", &[("x-linked-etag", "\"****\""), ("etag", "\"{64}\"")], None);
    assert_promise("huggingface", &[("etag", "W/\"2d-Zm9v\"")], None);
    let tag = ("x-linked-etag", "\"{64}\"");
    let long_commit = ("x-repo-commit", "{64}");
    let xet_hash = ("x-xet-hash", "{64}");
    assert_promise("huggingface", &[tag, long_commit], Some("git-sha256:{64}"));
    assert_promise("huggingface", &[tag, long_commit, ("x-linked-size", "1")], Some("sha256:{64}"));
    assert_promise("huggingface", &[tag, xet_hash], Some("xet:{64}"));
    assert_promise("huggingface", &[("x-linked-etag", "\"{40}\""), xet_hash], Some("xet:{64}"));
}
