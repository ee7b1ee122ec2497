//! A stand-in for a hub and a registry with several repositories. All of it is public.
use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use serde_json::json;
use straightway_mirrors::{Algorithm, Digest};

use super::documents::{abbreviated, encoded};
use super::kinds::sha256;
use super::quota::Quota;
use super::{Asked, Origin, Reply};

/// The hub stores longer files with Git LFS.
const MAX_GIT_BYTES: usize = 1000;

/// By target: the body, and the lines of the head.
type Responses = HashMap<String, (Vec<u8>, Vec<String>)>;

pub struct Publisher {
    pub origin: Origin,
    responses: Arc<Mutex<Responses>>,
}

impl Publisher {
    pub fn start() -> Self {
        let publisher = Self { origin: Origin::start(), responses: Arc::default() };
        publisher.intercept(|_| None);
        publisher
    }

    /// Lets a script answer first, in place of an earlier script.
    pub fn intercept(&self, script: impl Fn(&Asked) -> Option<Reply> + Send + Sync + 'static) {
        let shared = self.responses.clone();
        let published = move |asked: &Asked| match shared.lock().unwrap().get(&asked.target) {
            Some((body, lines)) => abbreviated(asked, body)
                .unwrap_or_else(|| lines.iter().cloned().fold(encoded(asked, body), Reply::with)),
            None => Reply::status(404),
        };
        let quota = Quota::default();
        self.origin.otherwise(move |asked| {
            script(asked).unwrap_or_else(|| quota.charge(asked, || published(asked)))
        });
    }

    /// The tables for its two mirrors.
    pub fn routes(&self) -> String {
        let url = self.origin.url();
        format!(
            "[[route]]\nmirror = 'huggingface'\norigin = '{url}/hub/'\n[[route]]\nmirror = 'docker'\norigin = '{url}'\n"
        )
    }

    /// Makes these files the branch `main` of a model, and returns the commit. Its list has a page for each two files.
    pub fn push_model(&self, name: &str, files: &[(&str, &[u8])]) -> String {
        let digests: Vec<_> = files.iter().map(|(_, body)| hub_digest(body)).collect();
        let commit = sha256(format!("{name}{digests:?}").as_bytes())[..40].to_owned();
        let mut entries = Vec::new();
        for ((path, body), digest) in files.iter().zip(digests) {
            let mut entry = json!({ "type": "file", "path": path, "size": body.len(), "oid": digest[..40], "unknown": [path] });
            if body.len() > MAX_GIT_BYTES {
                entry["lfs"] = json!({ "oid": digest, "size": body.len(), "pointerSize": 130 });
            }
            entries.push(entry);
            for revision in ["main", &commit] {
                let target = format!("/hub/{name}/resolve/{revision}/{}", path.replace(' ', "%20"));
                self.add(
                    target,
                    body,
                    [
                        format!("etag: \"{digest}\""),
                        format!("x-repo-commit: {commit}"),
                        "accept-ranges: bytes".into(),
                    ],
                );
            }
        }
        let api = format!("/hub/api/models/{name}");
        for revision in ["main", &commit] {
            self.add(format!("{api}/revision/{revision}"), description(name, &commit), []);
        }
        self.add(api.clone(), description(name, &commit), []);
        self.add(format!("{api}/auth-check"), "OK", []);
        let first = format!("{api}/tree/{commit}?recursive=true&expand=false");
        let target =
            |page| if page == 0 { first.clone() } else { format!("{first}&cursor={page}") };
        for (page, some) in entries.chunks(2).enumerate() {
            let link = format!("link: <{}{}>; rel=\"next\"", self.origin.url(), target(page + 1));
            self.add(
                target(page),
                json!(some).to_string(),
                (2 * page + 2 < entries.len()).then_some(link),
            );
        }
        commit
    }

    /// Gives a tag an index with these layers for amd64, and one more layer for arm64. Returns its digest, and the paths of a pull for
    /// amd64.
    pub fn push_image(&self, name: &str, tag: &str, layers: &[&[u8]]) -> (String, Vec<String>) {
        let mut pull = Vec::new();
        let mut add = |action: &str, body: &[u8], is_pulled: bool| {
            let digest = format!("sha256:{}", sha256(body));
            let path = format!("/v2/{name}/{action}/{digest}");
            self.add(path.clone(), body, [format!("docker-content-digest: {digest}")]);
            pull.extend(is_pulled.then_some(path));
            json!({ "digest": digest, "size": body.len() })
        };
        let manifests =
            [("amd64", layers), ("arm64", &[&b"arm"[..]])].map(|(architecture, layers)| {
                let is_pulled = architecture == "amd64";
                let layers: Vec<_> =
                    layers.iter().map(|layer| add("blobs", layer, is_pulled)).collect();
                let mut manifest =
                    add("manifests", json!({ "layers": layers }).to_string().as_bytes(), is_pulled);
                manifest["platform"] = json!({ "os": "linux", "architecture": architecture });
                manifest
            });
        let index = json!({ "manifests": manifests }).to_string();
        let digest =
            add("manifests", index.as_bytes(), false)["digest"].as_str().unwrap().to_owned();
        let by_tag = format!("/v2/{name}/manifests/{tag}");
        self.add(by_tag.clone(), index, [format!("docker-content-digest: {digest}")]);
        (digest, [vec![by_tag], pull].concat())
    }

    pub(super) fn add(
        &self,
        target: String,
        body: impl AsRef<[u8]>,
        lines: impl IntoIterator<Item = String>,
    ) {
        let response = (body.as_ref().to_vec(), lines.into_iter().collect());
        self.responses.lock().unwrap().insert(target, response);
    }
}

pub(super) fn description(name: &str, commit: &str) -> String {
    json!({ "id": name, "sha": commit, "unknown": { "of": commit } }).to_string()
}

fn hub_digest(body: &[u8]) -> String {
    if body.len() > MAX_GIT_BYTES {
        return sha256(body);
    }
    let any = Digest::from_hex(Algorithm::GitSha1, &"0".repeat(40)).unwrap();
    let mut hasher = any.hasher(Some(body.len() as u64)).unwrap();
    hasher.update(body);
    hasher.actual().hex()
}
