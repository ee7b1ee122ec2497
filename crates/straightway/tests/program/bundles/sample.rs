//! The sample bundle, which every later version must import, and what clients get from it.
use data_encoding::HEXLOWER;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use straightway_mirrors::bundle::{EntryName, padding};
use straightway_testing::http::Answer;

pub(super) const SAMPLE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/bundles/v1.tar");
/// An update since the sample: the same files in the commit [`NEXT_COMMIT`] of its model, and the file `new`.
pub(super) const UPDATE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/bundles/v1-update.tar");
pub(super) const NEXT_COMMIT: &str = "89abcdef0123456789abcdef0123456789abcdef";
pub(super) const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
/// These select all of the sample.
pub(super) const NAMES: [&str; 4] =
    ["npm:", "huggingface:org/model", "docker:team/", "pypi:demo@1.0"];

/// The flags of a node that has a mirror for each kind, and asks none of them.
pub(super) fn offline(origin: &str) -> [String; 3] {
    let mirrors = [("huggingface", "/hub/"), ("docker", ""), ("pypi", "/pypi/"), ("npm", "/npm/")]
        .map(|(kind, path)| format!("{kind}={origin}{path}"));
    ["--offline".into(), "--mirror".into(), mirrors.join(",")]
}

/// The sample as `export` writes it, which also gives its image a name for containerd.
pub(super) fn exported() -> Vec<u8> {
    let sample = std::fs::read(SAMPLE).unwrap();
    let marker = &sample[..1024];
    let rest = &sample[1536..];
    let len = rest.iter().position(|byte| *byte == 0).unwrap();
    let short = r#""org.opencontainers.image.ref.name":"team/app:3""#;
    let both = format!(r#""io.containerd.image.name":"docker.io/team/app:3",{short}"#);
    let index = String::from_utf8_lossy(&rest[..len]).replace(short, &both);
    let rest = &rest[len.next_multiple_of(512)..];
    let len = index.len() as u64;
    [marker, &EntryName::Index.header(len), index.as_bytes(), padding(len), rest].concat()
}

/// Checks that the model's branch leads to all files of [`UPDATE`].
pub(super) fn assert_updated(get: impl Fn(&str) -> Answer) {
    for (name, body) in [
        ("a/b%20c%2Bd.json", "{}"),
        ("config.json", "{}"),
        ("model.safetensors", "weights"),
        ("new", "new"),
    ] {
        let file = get(&format!("/huggingface/Org/Model/resolve/main/{name}"));
        assert_eq!((file.text(), file.header("x-repo-commit")), (body, Some(NEXT_COMMIT)));
    }
}

pub(super) fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

/// Asks as the real clients do. `get` takes a path and fields.
pub(super) fn assert_served(get: impl Fn(&str, &[(&str, &str)]) -> Answer) {
    let found = |path: &str, fields: &[(&str, &str)]| {
        let answer = get(path, fields);
        assert_eq!(answer.status, 200, "{path}: {}", answer.text());
        answer
    };
    let files = [
        ("a/b%20c%2Bd.json", "{}"),
        ("config.json", "{}"),
        ("empty", ""),
        ("model.safetensors", "weights"),
    ];
    for (revision, fields) in [(COMMIT, &[][..]), ("main", &[("authorization", "Bearer hf_any")])] {
        for (name, body) in files {
            let file = found(&format!("/huggingface/Org/Model/resolve/{revision}/{name}"), fields);
            assert_eq!((file.text(), file.header("x-repo-commit")), (body, Some(COMMIT)));
        }
        let api = "/huggingface/api/models/Org/Model";
        assert_eq!(found(&format!("{api}/revision/{revision}"), fields).json()["sha"], COMMIT);
        assert_eq!(
            found(&format!("{api}/tree/{revision}/a"), fields).json()[0]["path"],
            "a/b c+d.json"
        );
        assert_eq!(
            get(&format!("/huggingface/Org/Model/resolve/{revision}/absent"), fields).status,
            404
        );
    }

    let index = found("/v2/team/app/manifests/3", &[]);
    assert_eq!(index.header("content-type"), Some("application/vnd.oci.image.index.v1+json"));
    assert_eq!(
        index.header("docker-content-digest"),
        Some(&*format!("sha256:{}", sha256(&index.body)))
    );
    let at = |folder: &str, part: &serde_json::Value| {
        found(&format!("/v2/team/app/{folder}/{}", part["digest"].as_str().unwrap()), &[])
    };
    let manifest = at("manifests", &index.json()["manifests"][1]).json();
    assert_eq!(at("blobs", &manifest["config"]).text(), "{}");
    assert_eq!(at("blobs", &manifest["layers"][0]).text(), "weights");
    assert_ne!(get(&format!("/v2/other/app/blobs/sha256:{}", sha256(b"weights")), &[]).status, 200);

    let page =
        found("/pypi/simple/Demo/", &[("accept", "application/vnd.pypi.simple.v1+json")]).json();
    let link = page["files"][0]["url"].as_str().unwrap();
    let python = &page["files"][0]["requires-python"];
    assert_eq!((found(link, &[]).text(), python), ("wheel", &json!(">=3.8")));
    assert!(
        found("/pypi/simple/demo/", &[])
            .text()
            .contains(&format!("{link}#sha256={}", sha256(b"wheel")))
    );

    for accept in ["application/json", "application/vnd.npm.install-v1+json"] {
        let package = found("/npm/@scope%2fdemo", &[("accept", accept)]).json();
        let version = &package["versions"][package["dist-tags"]["latest"].as_str().unwrap()];
        let link: http::Uri = version["dist"]["tarball"].as_str().unwrap().parse().unwrap();
        assert!(link.host().is_some() && version["dependencies"] == json!({ "other": "^2" }));
        assert_eq!(found(link.path(), &[]).text(), "tarball");
    }
}
