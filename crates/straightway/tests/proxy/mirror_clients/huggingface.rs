//! `hf`, with a stand-in for the hub that redirects to a second server.
use serde_json::json;

use super::server::{Server, sha256};
use super::site::Site;
use crate::clients::are_there;
use crate::origins::{Asked, Reply};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
/// Looks like a SHA-256 and is none. A client that learns it asks for a token of Xet, which this hub does not have.
const XET_HASH: &str = "ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff";
const CONFIG: &str = "{}\n";
/// As `git hash-object` prints it.
const CONFIG_ID: &str = "0967ef424bce6791893e9a57bb952f80fd536e93";

const WEIGHTS: &str = r#"cp "$PAYLOAD" weights"#;

const HF: &str = r#"
export HF_ENDPOINT=http://$NODE/huggingface HF_HUB_DISABLE_TELEMETRY=1 HF_HUB_DISABLE_UPDATE_CHECK=1
hf download acme/demo --local-dir model
test "$(cat model/config.json)" = '{}'
cp model/model.safetensors got
"#;

/// A hub with one model, whose weights lie on `storage`.
fn hub(weights: &[u8], storage: &Server) -> Server {
    let (digest, len, storage) = (sha256(weights), weights.len(), storage.url());
    let document = |value: serde_json::Value| {
        Reply::ok(value.to_string()).with("content-type: application/json")
    };
    Server::scripted(move |asked: &Asked| {
        let path = asked.target.split('?').next().unwrap().replace(COMMIT, "main");
        let reply = match path.as_str() {
            "/api/models/acme/demo" | "/api/models/acme/demo/revision/main" => document(json!({
                "id": "acme/demo",
                "sha": COMMIT,
                "siblings": [{ "rfilename": "config.json" }, { "rfilename": "model.safetensors" }],
            })),
            "/api/models/acme/demo/tree/main" => document(json!([
                { "type": "file", "path": "config.json", "size": CONFIG.len(), "oid": CONFIG_ID },
                {
                    "type": "file", "path": "model.safetensors", "size": len, "oid": COMMIT, "xetHash": XET_HASH,
                    "lfs": { "oid": digest, "size": len, "pointerSize": 132 },
                },
            ])),
            "/acme/demo/resolve/main/config.json" => Reply::status(307)
                .with(format!("location: /api/resolve-cache/models/acme/demo/{COMMIT}/config.json"))
                .with(format!("x-linked-etag: \"{CONFIG_ID}\"")),
            "/api/resolve-cache/models/acme/demo/main/config.json" => {
                Reply::ok(CONFIG).with(format!("etag: \"{CONFIG_ID}\""))
            }
            "/acme/demo/resolve/main/model.safetensors" => Reply::status(302)
                .with(format!("location: {storage}/weights?Signature=a%2Fb"))
                .with("cache-control: no-store")
                .with(format!("x-linked-etag: \"{digest}\""))
                .with(format!("x-linked-size: {len}"))
                .with(format!("x-xet-hash: {XET_HASH}"))
                .with(format!("link: <{storage}/xet-read-token>; rel=\"xet-auth\"")),
            _ => Reply::status(404).with("x-error-code: EntryNotFound"),
        };
        reply.with(format!("x-repo-commit: {COMMIT}"))
    })
}

#[test]
#[ignore = "a step of its own: cargo xtask test --clients"]
fn hf_downloads_a_model() {
    if !are_there(&["hf"]) {
        return;
    }
    let site = Site::new();
    let storage = site.static_server();
    site.fill(&storage, WEIGHTS);
    site.mirror("huggingface", "", vec![hub(&site.payload, &storage), storage]).serves(HF);
}
