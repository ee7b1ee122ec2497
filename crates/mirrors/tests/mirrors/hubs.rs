//! The presets with a public service.
use http::{HeaderValue, Method, Response, StatusCode};
use straightway_mirrors::{Client, Resource, Rewrite};

use crate::table::{
    BLOB, CHANGING_BLOB, CHANGING_FILE, INDEX, PASSED, assert_kind, assert_promise, filled,
    headers, located, preset, resource,
};

const HUB: &str = "registry-1.docker.io";

fn client(path: &str) -> Client<'_> {
    Client {
        method: &Method::GET,
        path,
        target: "/target",
        authorization: None,
        has_node_token: false,
        node: "http://node:8080",
    }
}

fn finished(
    name: &str,
    path: &str,
    status: u16,
    lines: &[(&'static str, &str)],
) -> Response<Option<String>> {
    let mut head = Response::builder().status(status).body(()).unwrap();
    *head.headers_mut() = headers(lines);
    let body = preset(name).finish(&client(&filled(path)), &mut head);
    head.map(|()| body)
}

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
        let expected = is_query.then_some(straightway_mirrors::ReadOnlyPost::PathsInfo);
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

#[test]
fn docker_chooses_the_registry() {
    for (origin, target, place) in [
        (HUB, "alpine/manifests/3", "library/alpine/manifests/3"),
        (HUB, "docker.io/alpine/manifests/3", "library/alpine/manifests/3"),
        (HUB, "acme/app/manifests/3?ns=docker.io", "acme/app/manifests/3"),
        (HUB, "app/tags/list?n=5&ns=Other.example%3A5000", "other.example:5000 app/tags/list?n=5"),
        (HUB, "other.example/app/manifests/3", "other.example app/manifests/3"),
        (HUB, "a.b/manifests/3", "library/a.b/manifests/3"),
        (HUB, "a.b/app/manifests/3?ns=other.example", "other.example a.b/app/manifests/3"),
        (HUB, "_ollama/tiny/manifests/3", "registry.ollama.ai library/tiny/manifests/3"),
        (HUB, "_my-own_example-81__o/a.b/tags/list", "my-own.example:81 o/a.b/tags/list"),
        ("own.example", "alpine/manifests/3", "alpine/manifests/3"),
        ("own.example", "own.example/alpine/manifests/3", "alpine/manifests/3"),
    ] {
        assert_eq!(located("docker", origin, target), place);
    }
    let docker = preset("docker");
    for (typed, base) in
        [("", "/v2/"), ("/v2", "/v2/"), ("/hub/", "/hub/v2/"), ("/v2/team", "/v2/team/")]
    {
        assert_eq!(docker.base(typed), base);
    }
    assert_eq!(docker.path_on("other.example", "app/tags/list"), "other.example/app/tags/list");
    assert_eq!(docker.unknown_host("other.example").unwrap().status(), StatusCode::NOT_FOUND);
}

#[test]
fn docker_verifies_blobs_and_revalidates_tags() {
    assert_kind(
        "docker",
        BLOB,
        &["a/b/blobs/sha256:{64}", "a/manifests/sha256%3A{64}", "a/blobs/sha512:{64}{64}"],
    );
    assert_kind(
        "docker",
        CHANGING_BLOB,
        &["a/manifests/latest", "a/manifests/sha256-{64}.sig", "a/manifests/{64}"],
    );
    assert_kind("docker", INDEX, &["a/tags/list", "a/referrers/sha256:{64}"]);
    assert_kind(
        "docker",
        PASSED,
        &[
            "_catalog",
            "a/blobs/uploads/",
            "a/blobs/sha1:{40}",
            "a:push,b/manifests/1",
            "é/tags/list",
            "a/manifests/",
        ],
    );

    let blob = resource("docker", "a/b/blobs/sha256:{64}", "");
    assert_eq!(blob.scope.unwrap(), "repository:a/b:pull");
    let lasting = preset("docker").lasting_path("a/manifests/1", &blob.digest.unwrap());
    assert_eq!(lasting.unwrap(), filled("a/manifests/sha256:{64}"));
    assert_eq!(resource("docker", "a/manifests/1", "text/html").accept.split(',').count(), 4);

    let digest = ("docker-content-digest", "sha256:{64}");
    assert_promise("docker", &[digest], Some("sha256:{64}"));
    assert_promise("docker", &[("docker-content-digest", "sha1:{40}")], None);
    assert_promise(
        "docker",
        &[digest, ("content-type", "application/vnd.docker.distribution.manifest.v1+prettyjws")],
        None,
    );
}

#[test]
fn docker_answers_all_but_pulls_itself() {
    for (method, path, has_node_token, status) in [
        (Method::GET, "", false, Some(401)),
        (Method::GET, "", true, Some(200)),
        (Method::GET, "token", false, Some(200)),
        (Method::POST, "token", false, Some(404)),
        (Method::PUT, "a/manifests/1", false, Some(405)),
        (Method::GET, "_catalog", false, Some(404)),
        (Method::HEAD, "a/manifests/1", false, None),
        (Method::GET, "other.example:5000/a/manifests/1", false, None),
    ] {
        let answer =
            preset("docker").answer(&Client { method: &method, has_node_token, ..client(path) });
        assert_eq!(answer.map(|answer| answer.status().as_u16()), status, "{method} {path}");
    }
}

#[test]
fn the_token_of_docker_stands_for_the_login() {
    let docker = preset("docker");
    let basic = HeaderValue::from_static("Basic dXNlcjo/Pz8+");
    let sent = |value: &HeaderValue| {
        docker.credentials(&Client { authorization: Some(value), ..client("a/tags/list") })
    };
    for login in [Some(&basic), None] {
        let answer = docker.answer(&Client { authorization: login, ..client("token") }).unwrap();
        assert_eq!(answer.headers()["cache-control"], "no-store");
        let document: serde_json::Value = serde_json::from_str(answer.body()).unwrap();
        let bearer = format!("Bearer {}", document["token"].as_str().unwrap());
        assert_eq!(sent(&bearer.parse().unwrap()).as_ref(), login);
    }
    assert_eq!(sent(&basic).as_ref(), Some(&basic));
    // The last is `Basic a\r\nb: c`.
    for other in ["Bearer a.b.c", "Bearer", "Digest a", "Bearer QmFzaWMgYQ0KYjogYw"] {
        assert_eq!(sent(&HeaderValue::from_static(other)), None, "{other}");
    }
}

#[test]
fn docker_finishes_challenges_blobs_and_bare_errors() {
    let refused = finished(
        "docker",
        "a/manifests/1",
        401,
        &[("www-authenticate", "Bearer realm=\"https://auth.example\"")],
    );
    let challenges: Vec<_> = refused.headers().get_all("www-authenticate").iter().collect();
    assert_eq!(challenges, ["Bearer realm=\"http://node:8080/v2/token\",service=\"straightway\""]);
    assert!(refused.into_body().unwrap().contains("UNAUTHORIZED"));
    assert_eq!(
        finished("docker", "a/manifests/1", 404, &[("content-length", "9")]).into_body(),
        None
    );
    assert_eq!(
        finished("docker", "a/blobs/sha256:{64}", 200, &[]).headers()["location"],
        "/target"
    );
    assert!(!finished("docker", "a/manifests/1", 200, &[]).headers().contains_key("location"));
}
