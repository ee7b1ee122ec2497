//! One server in place of all that the examples name: a model hub, a container registry, indexes of packages, and files at all other paths.
use serde_json::{Value, json};

use crate::origins::kinds::sha256;
use crate::origins::{Origin, Reply};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
const SMALL: &str = "{}";
/// Its hash as a blob of git.
const SMALL_OID: &str = "9e26dfeeb6e641a33dae4961196235bdb965b21b";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

pub(super) fn start() -> Origin {
    Origin::answering(|asked| reply(&asked.target))
}

pub(super) fn image_digest() -> String {
    digest(&index())
}

fn reply(target: &str) -> Reply {
    let json = |value: Value| Reply::ok(value.to_string()).with("content-type: application/json");
    if target.starts_with("/v2/") {
        let by_digest = [manifest(), SMALL.to_owned()];
        let body = by_digest.into_iter().find(|body| target.ends_with(&digest(body)));
        let body = body.unwrap_or_else(index);
        Reply::ok(body.clone()).with(format!("docker-content-digest: {}", digest(&body)))
    } else if target.starts_with("/api/") && target.contains("/tree/") {
        json(
            json!([{ "type": "file", "path": "config.json", "oid": SMALL_OID, "size": SMALL.len() }]),
        )
    } else if target.starts_with("/api/") {
        json(json!({ "sha": COMMIT }))
    } else if target.ends_with("/simple/demo/") {
        Reply::ok("<a href=\"../../files/demo-1.0.tar.gz\">").with("content-type: text/html")
    } else if target == "/demo" {
        let version = json!({ "dist": { "tarball": "/demo/-/demo-1.0.0.tgz" } });
        json(json!({ "dist-tags": { "latest": "1.0.0" }, "versions": { "1.0.0": version } }))
    } else if target == "/tiny-pad" {
        json(two_releases())
    } else if target == "/demo/1.0.0" || target.starts_with("/tiny-pad/1.") {
        Reply::status(404)
    } else if target.contains("/resolve/") {
        Reply::ok(SMALL)
            .with(format!("etag: \"{SMALL_OID}\""))
            .with(format!("x-repo-commit: {COMMIT}"))
    } else {
        // Without a lifetime, as many applications answer.
        Reply::ok(SMALL)
    }
}

fn two_releases() -> Value {
    let version = |number| {
        let dist = json!({ "tarball": format!("/tiny-pad/-/tiny-pad-{number}.tgz") });
        json!({ "name": "tiny-pad", "version": number, "dist": dist })
    };
    json!({
        "name": "tiny-pad",
        "dist-tags": { "latest": "1.3.1" },
        "versions": { "1.3.0": version("1.3.0"), "1.3.1": version("1.3.1") },
        "time": { "1.3.0": "2020-01-01T00:00:00Z", "1.3.1": "2020-02-01T00:00:00Z" },
    })
}

fn digest(text: &str) -> String {
    format!("sha256:{}", sha256(text.as_bytes()))
}

fn manifest() -> String {
    let blob = json!({ "mediaType": "application/octet-stream", "digest": digest(SMALL), "size": SMALL.len() });
    json!({ "schemaVersion": 2, "mediaType": MANIFEST, "config": blob, "layers": [blob] })
        .to_string()
}

fn index() -> String {
    let manifests = ["amd64", "arm64"].map(|architecture| {
        let platform = json!({ "os": "linux", "architecture": architecture });
        json!({ "mediaType": MANIFEST, "digest": digest(&manifest()), "size": manifest().len(), "platform": platform })
    });
    json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": manifests }).to_string()
}
