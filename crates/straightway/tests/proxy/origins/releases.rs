//! Stand-ins for each service whose artifacts a bundle can carry, with all documents that their clients read.
use std::cell::RefCell;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use sha2::Digest as _;

use super::kinds::sha256;
use super::publisher::{Publisher, description};
use super::{Asked, Reply};

pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// Where a release is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Hub,
    /// An image has two platforms and an attestation. Odd releases have a signature and a referrer too.
    Registry,
    Npm,
    /// The main Python index. The wheels of odd releases lie on another host.
    PyPi,
    /// An index of a second route. Its wheels have the names of those in the main index, and other bytes.
    Cpu,
    /// Another index of that route, with local versions.
    Cuda,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Release {
    pub source: Source,
    pub name: String,
    /// Counts the releases of this name at this source, from 0.
    pub number: usize,
    /// A commit, a tag or a version.
    pub version: String,
    /// The path of the file with its payload at a node.
    pub path: String,
}

pub struct Services {
    hub: Publisher,
    registry: Publisher,
    npm: Publisher,
    pypi: Publisher,
    builds: Publisher,
    storage: Publisher,
    /// Each with its entry in the list of versions.
    listed: RefCell<Vec<(Release, Value)>>,
}

impl Source {
    /// One for each kind of mirror.
    pub const KINDS: [Self; 4] = [Self::Hub, Self::Registry, Self::Npm, Self::PyPi];

    /// The name that selects all artifacts of its kind.
    pub fn prefix(self) -> &'static str {
        match self {
            Self::Hub => "huggingface:",
            Self::Registry => "docker:",
            Self::Npm => "npm:",
            Self::PyPi | Self::Cpu | Self::Cuda => "pypi:",
        }
    }
}

impl Release {
    /// Long enough for Git LFS.
    pub fn payload(&self) -> Vec<u8> {
        format!("{:?} {} {}\n", self.source, self.name, self.number).repeat(200).into_bytes()
    }

    /// The name for commands, without a version.
    pub fn artifact(&self) -> String {
        format!("{}{}", self.source.prefix(), self.name)
    }

    pub fn versioned(&self) -> String {
        let mark = if self.source == Source::Registry { ':' } else { '@' };
        format!("{}{mark}{}", self.artifact(), self.version)
    }

    /// The path at a node of the document that names the newest release.
    pub fn pointer(&self) -> String {
        let name = &self.name;
        match self.source {
            Source::Hub => format!("/huggingface/api/models/{name}/revision/main"),
            Source::Registry => format!("/v2/{name}/manifests/latest"),
            Source::Npm => format!("/npm/{name}"),
            Source::PyPi => format!("/pypi/simple/{name}/"),
            Source::Cpu => format!("/whl/cpu/{name}/"),
            Source::Cuda => format!("/whl/cu128/{name}/"),
        }
    }
}

impl Services {
    pub fn start() -> Self {
        let [hub, registry, npm, pypi, builds, storage] = [(); 6].map(|()| Publisher::start());
        registry.add("/v2/".into(), "{}", []);
        Self { hub, registry, npm, pypi, builds, storage, listed: RefCell::default() }
    }

    /// The tables of all mirrors. They have no lifetime, so a node sees each change at once.
    pub fn routes(&self) -> String {
        self.table("huggingface", &(self.hub.origin.url() + "/hub/"))
            + &self.table("docker", &self.registry.origin.url())
            + &self.package_routes()
            + &self.table("pypi", &self.builds.origin.url())
            + "path = '/whl/'\n"
    }

    /// The tables for npm and the main Python index.
    pub fn package_routes(&self) -> String {
        self.table("npm", &self.npm.origin.url()) + &self.table("pypi", &self.pypi.origin.url())
    }

    /// Publishes the next release of a name. Models and images get `org/` before it.
    pub fn publish(&self, source: Source, name: &str) -> Release {
        let owner = if matches!(source, Source::Hub | Source::Registry) { "org/" } else { "" };
        let name = format!("{owner}{name}");
        let mut release =
            Release { source, name, number: 0, version: String::new(), path: String::new() };
        release.number = self.listed_with(&release).last().map_or(0, |(last, _)| last.number + 1);
        let local = if source == Source::Cuda { "+cu128" } else { "" };
        release.version = format!("1.0.{}{local}", release.number);
        let entry = match source {
            Source::Hub => self.push_model(&mut release),
            Source::Registry => self.push_image(&mut release),
            Source::Npm => self.push_tarball(&mut release),
            Source::PyPi | Source::Cpu | Source::Cuda => self.push_wheel(&mut release),
        };
        self.listed.borrow_mut().push((release.clone(), entry));
        self.write_list(&release);
        release
    }

    /// Takes a release off the list of versions.
    pub fn unlist(&self, release: &Release) {
        self.listed.borrow_mut().retain(|(listed, _)| listed != release);
        self.write_list(release);
    }

    /// Answers all further requests with this status.
    pub fn fail(&self, status: u16) {
        for server in self.servers() {
            server.intercept(move |_| Some(Reply::status(status)));
        }
    }

    /// Refuses all requests without one of these values of `Authorization`.
    pub fn admit_only(&self, logins: &'static [&'static str]) {
        let refuse = move |asked: &Asked| {
            let is_known =
                asked.field("authorization").is_some_and(|login| logins.contains(&login));
            (!is_known).then(|| Reply::status(401).with("www-authenticate: Basic realm=\"demo\""))
        };
        for server in self.servers() {
            server.intercept(refuse);
        }
    }

    /// The number of requests to all servers.
    pub fn requests(&self) -> usize {
        self.servers().iter().map(|server| server.origin.count(|_| true)).sum()
    }

    fn servers(&self) -> [&Publisher; 6] {
        [&self.hub, &self.registry, &self.npm, &self.pypi, &self.builds, &self.storage]
    }

    fn table(&self, kind: &str, origin: &str) -> String {
        let storage = self.storage.origin.address;
        format!(
            "[[route]]\nmirror = '{kind}'\norigin = '{origin}'\nallow_hosts = ['{storage}']\nttl = '0s'\n"
        )
    }

    fn listed_with(&self, release: &Release) -> Vec<(Release, Value)> {
        let listed = self.listed.borrow();
        listed.iter().filter(|(other, _)| other.pointer() == release.pointer()).cloned().collect()
    }

    fn write_list(&self, release: &Release) {
        let name = &release.name;
        let listed = self.listed_with(release);
        let texts = listed.iter().filter_map(|(_, entry)| entry.as_str());
        match release.source {
            Source::Hub => {}
            Source::Registry => {
                let tags: Vec<_> = texts.chain(["latest"]).collect();
                let list = json!({ "name": name, "tags": tags }).to_string();
                self.registry.add(format!("/v2/{name}/tags/list"), list, typed("application/json"));
            }
            Source::Npm => {
                let mut page = json!({ "name": name, "unknown": [name] });
                for (Release { version, number, .. }, entry) in &listed {
                    page["dist-tags"]["latest"] = json!(version);
                    page["time"][version] = json!(format!("{}-01-01T00:00:00.000Z", 2000 + number));
                    page["versions"][version] = entry.clone();
                }
                self.npm.add(format!("/{name}"), page.to_string(), typed("application/json"));
            }
            Source::PyPi | Source::Cpu | Source::Cuda => {
                let (server, root) = self.index_of(release.source);
                let target = release.pointer()[root.len()..].to_owned();
                let head = format!("<meta name=\"unknown\" content=\"{name}\">\n");
                server.add(target, head + &texts.collect::<String>(), typed("text/html"));
            }
        }
    }

    /// The server of a Python index, and the path of its route.
    fn index_of(&self, source: Source) -> (&Publisher, &'static str) {
        if source == Source::PyPi { (&self.pypi, "/pypi") } else { (&self.builds, "/whl") }
    }

    fn push_model(&self, release: &mut Release) -> Value {
        let name = &release.name;
        let weights = release.payload();
        let config = json!({ "name": name, "release": release.number }).to_string();
        let commit =
            self.hub.push_model(name, &[("config.json", config.as_bytes()), ("weights", &weights)]);
        let target = format!("/hub/api/models/{name}/revision/{commit}");
        self.hub.add(target, description(name, &commit), []);
        release.path = format!("/huggingface/{name}/resolve/{commit}/weights");
        release.version = commit;
        Value::Null
    }

    fn push_wheel(&self, release: &mut Release) -> Value {
        let (mut server, root) = self.index_of(release.source);
        let mut root = root.to_owned();
        if release.source == Source::PyPi && release.number % 2 == 1 {
            server = &self.storage;
            root = format!("/pypi/-/{}", server.origin.address);
        }
        let file = format!("{}-{}-py3-none-any.whl", release.name, release.version);
        let target = format!("/files/{:?}/{}", release.source, file.replace('+', "%2B"));
        for spelling in [target.clone(), target.replace("%2B", "+")] {
            server.add(spelling, release.payload(), []);
        }
        release.path = root + &target;
        let link = format!("{}{target}#sha256={}", server.origin.url(), sha256(&release.payload()));
        json!(format!(
            "<a href=\"{link}\" data-requires-python=\"~=3.9\" data-unknown=\"{file}\">{file}</a>\n"
        ))
    }

    fn push_tarball(&self, release: &mut Release) -> Value {
        let name = &release.name;
        let version = &release.version;
        let body = release.payload();
        let target = format!("/{name}/-/{name}-{version}.tgz");
        let integrity = format!("sha512-{}", STANDARD.encode(sha2::Sha512::digest(&body)));
        let dist = json!({ "tarball": self.npm.origin.url() + &target, "integrity": integrity, "unknown": [version] });
        release.path = format!("/npm{target}");
        self.npm.add(target, body, []);
        let entry = json!({ "name": name, "version": version, "dependencies": { "a": "^1" }, "dist": dist, "unknown": null });
        self.npm.add(format!("/{name}/{version}"), entry.to_string(), typed("application/json"));
        entry
    }

    fn push_image(&self, release: &mut Release) -> Value {
        let name = &release.name;
        let version = &release.version;
        let payload = release.payload();
        let blob = |media_type, body: &[u8]| self.put(name, "blobs", media_type, body, &[]);
        // The layer for amd64 is the payload, and each other layer has its role after that.
        let manifest = |role: &str| {
            let config = json!({ "name": name, "version": version, "role": role }).to_string();
            let layer = [&payload[..], role.as_bytes()].concat();
            json!({
                "schemaVersion": 2,
                "mediaType": MANIFEST,
                "config": blob("application/vnd.oci.image.config.v1+json", config.as_bytes()),
                "layers": [blob("application/vnd.oci.image.layer.v1.tar", &layer)],
            })
        };
        let platform = |role, os: &str, architecture: &str| {
            let mut descriptor = self.put_manifest(name, &manifest(role), &[]);
            descriptor["platform"] = json!({ "os": os, "architecture": architecture });
            descriptor
        };
        let amd64 = platform("", "linux", "amd64");
        let arm64 = platform("arm", "linux", "arm64");
        let mut attestation = platform("attestation", "unknown", "unknown");
        attestation["annotations"] = json!({
            "vnd.docker.reference.type": "attestation-manifest",
            "vnd.docker.reference.digest": amd64["digest"],
        });
        let mut index = index_with(&[amd64, arm64, attestation]);
        index["annotations"] = json!({ "version": version });
        let image = self.put_manifest(name, &index, &[version, "latest"]);
        if release.number % 2 == 1 {
            let tag = image["digest"].as_str().unwrap().replace(':', "-") + ".sig";
            self.put_manifest(name, &manifest("signature"), &[&tag]);
            let mut sbom = manifest("sbom");
            sbom["subject"] = image.clone();
            sbom["artifactType"] = json!("application/spdx+json");
            let mut referrer = self.put_manifest(name, &sbom, &[]);
            referrer["artifactType"] = sbom["artifactType"].take();
            self.put_referrers(name, &image, &[referrer]);
        }
        release.path = format!("/v2/{name}/blobs/sha256:{}", sha256(&payload));
        json!(version)
    }

    fn put_manifest(&self, name: &str, manifest: &Value, tags: &[&str]) -> Value {
        let media_type = manifest["mediaType"].as_str().unwrap();
        let body = manifest.to_string();
        let descriptor = self.put(name, "manifests", media_type, body.as_bytes(), tags);
        self.put_referrers(name, &descriptor, &[]);
        descriptor
    }

    fn put_referrers(&self, name: &str, subject: &Value, referrers: &[Value]) {
        let target = format!("/v2/{name}/referrers/{}", subject["digest"].as_str().unwrap());
        self.registry.add(target, index_with(referrers).to_string(), typed(INDEX));
    }

    /// Returns the descriptor.
    fn put(&self, name: &str, folder: &str, media_type: &str, body: &[u8], tags: &[&str]) -> Value {
        let digest = format!("sha256:{}", sha256(body));
        for reference in tags.iter().copied().chain([digest.as_str()]) {
            let lines =
                [format!("content-type: {media_type}"), format!("docker-content-digest: {digest}")];
            self.registry.add(format!("/v2/{name}/{folder}/{reference}"), body, lines);
        }
        json!({ "mediaType": media_type, "digest": digest, "size": body.len() })
    }
}

fn index_with(manifests: &[Value]) -> Value {
    json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": manifests })
}

fn typed(media_type: &str) -> [String; 1] {
    [format!("content-type: {media_type}")]
}
