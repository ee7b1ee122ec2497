//! What the registry's preset says about paths, logins and responses.
use http::{HeaderValue, Method, Response, StatusCode};

use crate::Client;
use crate::tests::table::{
    BLOB, CHANGING_BLOB, INDEX, PASSED, assert_kind, assert_promise, filled, headers, located,
    preset, resource,
};

const HUB: &str = "registry-1.docker.io";

fn client(path: &str) -> Client<'_> {
    Client {
        method: &Method::GET,
        path,
        target: "/target",
        authorization: None,
        node_login: None,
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
        let login = http::HeaderValue::from_static("Bearer token");
        let node_login = has_node_token.then_some(&login);
        let answer =
            preset("docker").answer(&Client { method: &method, node_login, ..client(path) });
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
