//! [`Pipeline`]: a client that pushes images request by request.
use std::cell::Cell;
use std::net::SocketAddr;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use straightway_testing::http::{Answer, Client};

pub const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
pub const CONFIG: &[u8] = b"{}";

pub struct Pipeline {
    /// Each request goes to the next one.
    nodes: Vec<SocketAddr>,
    request_count: Cell<usize>,
    name: String,
    login: Option<String>,
}

pub fn digest(bytes: &[u8]) -> String {
    let digits: Vec<_> = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{}", digits.concat())
}

pub fn descriptor(media_type: &str, bytes: &[u8]) -> Value {
    json!({ "mediaType": media_type, "digest": digest(bytes), "size": bytes.len() })
}

pub fn manifest_of(layer: &[u8]) -> Value {
    json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": descriptor("application/vnd.oci.image.config.v1+json", CONFIG),
        "layers": [descriptor("application/vnd.oci.image.layer.v1.tar", layer)],
    })
}

/// The status of an answer, and the code of its error.
pub fn verdict(answer: &Answer) -> (u16, String) {
    let document: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    (answer.status, document["errors"][0]["code"].as_str().unwrap_or_default().to_owned())
}

impl Pipeline {
    pub fn new(nodes: &[SocketAddr], name: &str, token: Option<&str>) -> Self {
        Self {
            nodes: nodes.to_vec(),
            request_count: Cell::new(0),
            name: name.to_owned(),
            login: token.map(|token| format!("Bearer {token}")),
        }
    }

    /// `target` is relative to the repository, unless it begins with a slash.
    pub fn send(&self, method: &str, target: &str, fields: &[(&str, &str)], body: &[u8]) -> Answer {
        let turn = self.request_count.replace(self.request_count.get() + 1);
        let mut fields = fields.to_vec();
        fields.extend(self.login.as_deref().map(|login| ("authorization", login)));
        let folder =
            if target.starts_with('/') { String::new() } else { format!("/v2/{}/", self.name) };
        let body = (!matches!(method, "GET" | "HEAD")).then_some(body);
        let mut client = Client::connect(self.nodes[turn % self.nodes.len()]).unwrap();
        client.request(method, &(folder + target), &fields, body).unwrap()
    }

    pub fn ask(&self, method: &str, target: &str) -> Answer {
        self.send(method, target, &[], b"")
    }

    /// Returns the location of a new upload.
    #[track_caller]
    pub fn begin(&self) -> String {
        location(&self.ask("POST", "blobs/uploads/"), 202)
    }

    pub fn upload_as(&self, digest: &str, blob: &[u8]) -> Answer {
        self.send("PUT", &format!("{}?digest={digest}", self.begin()), &[], blob)
    }

    pub fn put_manifest(&self, reference: &str, manifest: &Value) -> Answer {
        let target = format!("manifests/{reference}");
        self.send(
            "PUT",
            &target,
            &[("content-type", MANIFEST_TYPE)],
            manifest.to_string().as_bytes(),
        )
    }

    /// Pushes an image with one layer, as Docker does. Returns its digest.
    #[track_caller]
    pub fn push(&self, tag: &str, layer: &[u8]) -> String {
        for blob in [CONFIG, layer] {
            if self.ask("HEAD", &format!("blobs/{}", digest(blob))).status != 200 {
                let upload = location(&self.send("PATCH", &self.begin(), &[], blob), 202);
                location(&self.ask("PUT", &format!("{upload}?digest={}", digest(blob))), 201);
            }
        }
        let created = location(&self.put_manifest(tag, &manifest_of(layer)), 201);
        created.rsplit('/').next().unwrap().to_owned()
    }

    /// The layer of the image with this tag or digest.
    pub fn pull(&self, reference: &str) -> Result<Vec<u8>, u16> {
        let get = |target: &str| {
            let answer = self.ask("GET", target);
            if answer.status == 200 { Ok(answer.body) } else { Err(answer.status) }
        };
        let manifest: Value =
            serde_json::from_slice(&get(&format!("manifests/{reference}"))?).unwrap();
        get(&format!("blobs/{}", manifest["layers"][0]["digest"].as_str().unwrap()))
    }

    pub fn tags(&self) -> Vec<String> {
        let list: Value = serde_json::from_slice(&self.ask("GET", "tags/list").body).unwrap();
        serde_json::from_value(list["tags"].clone()).unwrap_or_default()
    }
}

/// The `Location` of an answer that must have this status.
#[track_caller]
pub fn location(answer: &Answer, status: u16) -> String {
    assert_eq!(answer.status, status, "{}", answer.text());
    answer.header("location").unwrap().to_owned()
}
