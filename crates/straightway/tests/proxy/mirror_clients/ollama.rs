//! ollama, with a stand-in for its registry, which names no digest for a manifest and serves it only by its tag.
use serde_json::json;

use super::server::{Server, sha256};
use super::site::{Mirror, Site};
use crate::clients::are_there;
use crate::origins::Reply;

/// The server chooses its port, and names it in the log.
const OLLAMA: &str = r#"
mkfifo log
OLLAMA_HOST=127.0.0.1:0 OLLAMA_NO_CLOUD=1 ollama serve > log 2>&1 &
trap "kill $!" EXIT
exec 3< log
export OLLAMA_HOST=$(sed -un '/Listening on/ { s/.*Listening on \([0-9.:]*\).*/\1/p; q }' <&3)
cat <&3 > server.log &
ollama pull --insecure "$NODE/library/demo"
cp ".ollama/models/blobs/$(ls -S .ollama/models/blobs | head -n 1)" got
"#;

fn start(site: &Site) -> Mirror<'_> {
    let blobs = [b"{}".to_vec(), site.payload.clone()];
    let describe = |blob: &[u8], media_type: &str| json!({ "mediaType": media_type, "digest": format!("sha256:{}", sha256(blob)), "size": blob.len() });
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.docker.distribution.manifest.v2+json",
        "config": describe(&blobs[0], "application/vnd.docker.container.image.v1+json"),
        "layers": [describe(&blobs[1], "application/vnd.ollama.image.license")],
    });
    let registry = Server::scripted(move |asked| {
        if asked.target == "/v2/library/demo/manifests/latest" {
            return Reply::ok(manifest.to_string()).with("content-type: text/plain");
        }
        let blob = blobs.iter().find(|blob| asked.target.ends_with(&sha256(blob)));
        blob.map_or(Reply::status(500), |blob| Reply::ok(blob.clone()))
    });
    site.mirror("docker", "", vec![registry])
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn ollama_pulls_a_model() {
    if are_there(&["ollama"]) {
        start(&Site::new()).serves(OLLAMA);
        start(&Site::new()).serves_after_warm("docker:library/demo", OLLAMA);
    }
}
