//! [`Puller`]: sends a node the requests with which real clients fetch a model, an image or a package.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde_json::Value;
use straightway_testing::http::{Answer, Client, Incoming};

use super::kinds::sha256;
use super::releases::{INDEX, MANIFEST, Release, Source};

/// Each error names the request that failed.
#[derive(Debug, Clone, Copy)]
pub struct Puller {
    pub node: SocketAddr,
    /// The name by which it knows the node.
    pub host: &'static str,
    /// The value of `Authorization`.
    pub login: Option<&'static str>,
}

/// The result of a pull. It does not depend on the node's name.
#[derive(Debug, Default)]
pub struct Pulled {
    /// The SHA-256 of each file by its path, as in a lock file.
    pub files: BTreeMap<String, String>,
    /// The entries that the client has read, with all their fields but addresses.
    pub fields: Vec<Value>,
}

impl Pulled {
    pub fn is_of(&self, release: &Release) -> bool {
        self.digests().contains(&sha256(&release.payload()))
    }

    fn digests(&self) -> BTreeSet<&String> {
        self.files.values().collect()
    }
}

/// Ignores the paths, because a page may link to a file at another path after an import.
impl PartialEq for Pulled {
    fn eq(&self, other: &Self) -> bool {
        self.digests() == other.digests() && self.fields == other.fields
    }
}

impl Puller {
    pub fn new(node: SocketAddr) -> Self {
        Self { node, host: "node.example", login: None }
    }

    pub fn get(&self, path: &str) -> Result<Answer, String> {
        let accept = match path.split('/').nth(1) {
            Some("v2") => format!("{INDEX}, {MANIFEST}"),
            Some("npm") => "application/json".to_owned(),
            _ => "*/*".to_owned(),
        };
        let login = self.login.map_or_default(|login| format!("authorization: {login}\r\n"));
        let request = format!(
            "GET {path} HTTP/1.1\r\nhost: {}\r\naccept: {accept}\r\n{login}\r\n",
            self.host
        );
        Client::connect(self.node)
            .and_then(|client| Incoming::after(client, request.as_bytes())?.whole())
            .map_err(|error| format!("{path}: {error}"))
    }

    /// An answer with 200.
    pub fn found(&self, path: &str) -> Result<Answer, String> {
        let answer = self.get(path)?;
        if answer.status == 200 {
            return Ok(answer);
        }
        Err(format!("{path}: {} {}", answer.status, answer.text()))
    }

    /// Fetches exactly this version.
    pub fn pull(&self, release: &Release) -> Result<Pulled, String> {
        self.fetch(release, &release.version)
    }

    /// Fetches the name of this release without a version.
    pub fn pull_newest(&self, release: &Release) -> Result<Pulled, String> {
        match release.source {
            Source::Hub => self.fetch(release, "main"),
            Source::Registry => self.fetch(release, "latest"),
            _ => self.fetch(release, &self.newest(release)?),
        }
    }

    /// The version that [`Self::pull_newest`] would get.
    pub fn newest(&self, release: &Release) -> Result<String, String> {
        let field = match release.source {
            Source::Hub => "/sha",
            Source::Registry => "/annotations/version",
            Source::Npm => "/dist-tags/latest",
            _ => return self.versions(release)?.pop().ok_or_else(|| "an empty page".to_owned()),
        };
        let document = self.found(&release.pointer())?.json();
        let version = document.pointer(field).and_then(Value::as_str);
        version.map(str::to_owned).ok_or_else(|| format!("no {field} in {document}"))
    }

    /// The listed versions of a package or the numbered tags of an image, oldest first. A hub has no such list.
    pub fn versions(&self, release: &Release) -> Result<Vec<String>, String> {
        let mut versions: Vec<String> = match release.source {
            Source::Hub => Vec::new(),
            Source::Registry => {
                let list = self.found(&format!("/v2/{}/tags/list", release.name))?.json();
                let tags = items(&list["tags"]).map(text);
                tags.filter(|tag| tag.starts_with("1.")).map(str::to_owned).collect()
            }
            Source::Npm => {
                let page = self.found(&release.pointer())?.json();
                page["versions"].as_object().unwrap().keys().cloned().collect()
            }
            _ => anchors(self.found(&release.pointer())?.text())
                .into_iter()
                .map(|(version, _)| version)
                .collect(),
        };
        versions.sort_by_key(|version| (version.len(), version.clone()));
        Ok(versions)
    }

    fn fetch(&self, release: &Release, version: &str) -> Result<Pulled, String> {
        let name = &release.name;
        let mut pulled = Pulled::default();
        let unlisted = || format!("{} does not list {version}", release.pointer());
        match release.source {
            Source::Hub => self.model(name, version, &mut pulled)?,
            Source::Registry => self.image(name, version, &mut pulled)?,
            Source::Npm => {
                let page = self.found(&release.pointer())?.json();
                let entry = page["versions"].get(version).ok_or_else(unlisted)?;
                let dist = &entry["dist"];
                pulled.fields.extend([
                    without(&page, &["dist-tags", "time", "versions"]),
                    without(entry, &["dist"]),
                    without(dist, &["tarball"]),
                    page["time"][version].clone(),
                ]);
                self.file(self.path_of(text(&dist["tarball"]))?, &mut pulled)?;
            }
            Source::PyPi | Source::Cpu | Source::Cuda => {
                let page = self.found(&release.pointer())?.text().to_owned();
                let anchors = anchors(&page);
                let (_, tag) = anchors
                    .iter()
                    .find(|(listed_version, _)| listed_version == version)
                    .ok_or_else(unlisted)?;
                let (link, hash_and_attributes) =
                    tag.strip_prefix("href=\"").unwrap().split_once('#').unwrap();
                let head = page.lines().filter(|line| line.starts_with("<meta"));
                pulled.fields.extend(head.chain([hash_and_attributes]).map(Value::from));
                self.file(self.path_of(link)?, &mut pulled)?;
            }
        }
        Ok(pulled)
    }

    fn model(&self, name: &str, revision: &str, pulled: &mut Pulled) -> Result<(), String> {
        let api = format!("/huggingface/api/models/{name}");
        let revision = self.found(&format!("{api}/revision/{revision}"))?.json();
        let commit = text(&revision["sha"]);
        let tree = self.found(&format!("{api}/tree/{commit}?recursive=true&expand=false"))?.json();
        pulled.fields.push(without(&revision, &["siblings"]));
        for entry in items(&tree) {
            pulled.fields.push(entry.clone());
            let file = text(&entry["path"]);
            self.file(&format!("/huggingface/{name}/resolve/{commit}/{file}"), pulled)?;
        }
        Ok(())
    }

    /// Reads the other platform's manifest as containerd does, attestations and referrers as Docker does, and the signature as skopeo does.
    fn image(&self, name: &str, tag: &str, pulled: &mut Pulled) -> Result<(), String> {
        let at = |folder: &str, reference: &str| format!("/v2/{name}/{folder}/{reference}");
        let digest = format!("sha256:{}", sha256(&self.found(&at("manifests", tag))?.body));
        let mut references = vec![digest.clone()];
        let signature = digest.replace(':', "-") + ".sig";
        if self.get(&at("manifests", &signature))?.status != 404 {
            references.push(signature);
        }
        while let Some(reference) = references.pop() {
            let manifest = self.file(&at("manifests", &reference), pulled)?.json();
            for blob in items(&manifest["layers"]).chain(manifest.get("config")) {
                self.file(&at("blobs", text(&blob["digest"])), pulled)?;
            }
            for child in items(&manifest["manifests"]) {
                if child["platform"]["architecture"] == "arm64" {
                    self.file(&at("manifests", text(&child["digest"])), pulled)?;
                } else {
                    references.push(text(&child["digest"]).to_owned());
                }
            }
            if reference.contains(':') {
                let referrers = self.found(&at("referrers", &reference))?.json();
                for referrer in referrers["manifests"].as_array().unwrap() {
                    pulled.fields.push(referrer.clone());
                    references.push(text(&referrer["digest"]).to_owned());
                }
            }
        }
        Ok(())
    }

    fn path_of<'a>(&self, link: &'a str) -> Result<&'a str, String> {
        let path = link.strip_prefix(&format!("http://{}", self.host)).unwrap_or(link);
        if path.starts_with('/') { Ok(path) } else { Err(format!("{link} is not at this node")) }
    }

    fn file(&self, path: &str, pulled: &mut Pulled) -> Result<Answer, String> {
        let answer = self.found(path)?;
        pulled.files.insert(path.to_owned(), sha256(&answer.body));
        Ok(answer)
    }
}

/// The version and the attributes of each link on a project's page.
fn anchors(page: &str) -> Vec<(String, String)> {
    let read = |anchor: &str| {
        let (attributes, file) = anchor.split_once('>').unwrap();
        (file.split('-').nth(1).unwrap().to_owned(), attributes.to_owned())
    };
    page.split("<a ").skip(1).map(read).collect()
}

fn without(object: &Value, names: &[&str]) -> Value {
    let mut fields = object.as_object().unwrap().clone();
    fields.retain(|name, _| !names.contains(&name.as_str()));
    fields.into()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}
