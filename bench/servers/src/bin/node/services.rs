//! Stand-ins for a model hub, a container registry and two package indexes. Their paths are those of a node's mirrors.
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use data_encoding::{BASE64, HEXLOWER};
use ring::digest::{Algorithm, SHA256, SHA512, digest};
use straightway_testing::origin::{Asked, Origin, Reply};

use crate::data::DataFile;
use crate::rig::{ORIGIN_PORT, Rig};
use crate::sys;
use crate::workload::Object;

pub const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// Stands for the services' address in a document.
const OWN_HOST: &str = "SERVICES";

/// The response that the services give for a path.
enum Resource {
    /// A redirect to the storage, with the hub's fields.
    ModelFile {
        object: Object,
        sha256: String,
    },
    /// A redirect to the storage.
    Layer {
        object: Object,
        sha256: String,
    },
    File(Object),
    Document {
        media_type: &'static str,
        text: String,
    },
}

struct Catalogue {
    data: Arc<DataFile>,
    resources: RwLock<HashMap<String, Resource>>,
    sent_bytes: AtomicU64,
}

/// The stand-in services. Large files lie at the rig's origin. Each method that publishes returns the path of its file.
pub struct Services {
    server: Origin,
    catalogue: Arc<Catalogue>,
    /// The CPU time that the digests of all files have taken. The node computes them with the same library.
    pub hashing_seconds: f64,
}

impl Services {
    pub fn start(rig: &Rig) -> Self {
        let catalogue = Arc::new(Catalogue {
            data: rig.data.clone(),
            resources: RwLock::default(),
            sent_bytes: AtomicU64::new(0),
        });
        let answering = catalogue.clone();
        let server = Origin::unrecorded(move |asked| answering.answer(asked));
        Self { server, catalogue, hashing_seconds: 0.0 }
    }

    pub fn port(&self) -> u16 {
        self.server.address.port()
    }

    /// The bytes of the files that did not come from the storage.
    pub fn sent_bytes(&self) -> u64 {
        self.catalogue.sent_bytes.load(Ordering::Relaxed)
    }

    /// The routes of a node that mirrors all four services. `keys` are further lines for each.
    pub fn routes(&self, keys: &str) -> String {
        let url = self.server.url();
        let route = |(kind, path)| {
            format!(
                "[[route]]\nmirror = \"{kind}\"\norigin = \"{url}{path}\"\n\
                 allow_hosts = [\"http://127.0.0.1:{ORIGIN_PORT}\"]\n{keys}\n"
            )
        };
        [("huggingface", "/huggingface"), ("docker", ""), ("pypi", "/pypi"), ("npm", "/npm")]
            .map(route)
            .concat()
    }

    /// Publishes a model with one file, on its branch `main`. It can also be asked for by [`COMMIT`].
    pub fn publish_model(&mut self, object: Object) -> String {
        let sha256 = HEXLOWER.encode(&self.hash(&SHA256, object));
        let path =
            |revision| format!("/huggingface/org/m{}/resolve/{revision}/weights", object.number);
        self.add(path(COMMIT), Resource::ModelFile { object, sha256: sha256.clone() });
        self.add(path("main"), Resource::ModelFile { object, sha256 })
    }

    pub fn publish_layer(&mut self, object: Object) -> String {
        let sha256 = HEXLOWER.encode(&self.hash(&SHA256, object));
        let path = format!("/v2/team/app{}/blobs/sha256:{sha256}", object.number);
        self.add(path, Resource::Layer { object, sha256 })
    }

    /// Publishes the manifest of an image whose blobs are not published.
    pub fn publish_manifest(&self) -> String {
        let blob = |kind: &str| {
            format!(
                r#"{{"mediaType":"application/vnd.oci.image.{kind}","digest":"sha256:{COMMIT:0<64}","size":1}}"#
            )
        };
        let text = format!(
            r#"{{"schemaVersion":2,"mediaType":"{MANIFEST_TYPE}","config":{},"layers":[{}]}}"#,
            blob("config.v1+json"),
            blob("layer.v1.tar")
        );
        let manifest = Resource::Document { media_type: MANIFEST_TYPE, text };
        self.add("/v2/team/app/manifests/1".to_owned(), manifest)
    }

    /// Publishes an npm package with a version `1.N.0` for each object. Returns the path of the first tarball.
    pub fn publish_npm(&mut self, name: &str, objects: &[Object]) -> String {
        let path = |minor: usize| format!("/npm/{name}/-/{name}-1.{minor}.0.tgz");
        let mut versions = Vec::new();
        for (minor, object) in objects.iter().enumerate() {
            let sha512 = BASE64.encode(&self.hash(&SHA512, *object));
            let path = self.add(path(minor), Resource::File(*object));
            let dist =
                format!(r#"{{"tarball":"http://{OWN_HOST}{path}","integrity":"sha512-{sha512}"}}"#);
            versions.push(format!(
                r#""1.{minor}.0":{{"name":"{name}","version":"1.{minor}.0","dist":{dist}}}"#
            ));
        }
        let text = format!(
            r#"{{"name":"{name}","dist-tags":{{"latest":"1.0.0"}},"versions":{{{}}}}}"#,
            versions.join(",")
        );
        self.add(
            format!("/npm/{name}"),
            Resource::Document { media_type: "application/json", text },
        );
        path(0)
    }

    /// Publishes a Python package with a version `1.N` for each object. Returns the path of the first wheel.
    pub fn publish_python(&mut self, name: &str, objects: &[Object]) -> String {
        let file = |minor: usize| format!("{name}-1.{minor}-py3-none-any.whl");
        let mut text = String::from("<html><body>\n");
        for (minor, object) in objects.iter().enumerate() {
            let sha256 = HEXLOWER.encode(&self.hash(&SHA256, *object));
            let path = self.add(format!("/pypi/files/{}", file(minor)), Resource::File(*object));
            text += &format!("<a href=\"{path}#sha256={sha256}\">{}</a>\n", file(minor));
        }
        let page = Resource::Document { media_type: "text/html", text: text + "</body></html>" };
        self.add(format!("/pypi/simple/{name}/"), page);
        format!("/pypi/files/{}", file(0))
    }

    fn hash(&mut self, algorithm: &'static Algorithm, object: Object) -> Vec<u8> {
        let cpu_seconds = || sys::processor_seconds(std::process::id()).unwrap_or_default();
        let before = cpu_seconds();
        let hash = digest(algorithm, self.catalogue.bytes_of(object));
        self.hashing_seconds += cpu_seconds() - before;
        hash.as_ref().to_vec()
    }

    fn add(&self, path: String, resource: Resource) -> String {
        let mut resources =
            self.catalogue.resources.write().unwrap_or_else(PoisonError::into_inner);
        resources.insert(path.clone(), resource);
        path
    }
}

impl Catalogue {
    fn bytes_of(&self, Object { number, size }: Object) -> &[u8] {
        self.data.bytes(self.data.start_of(size, number), size)
    }

    fn answer(&self, asked: &Asked) -> Reply {
        let to_storage = |status, Object { number, size }| {
            Reply::status(status)
                .with(format!("location: http://127.0.0.1:{ORIGIN_PORT}/storage/{size}/{number}"))
        };
        let resources = self.resources.read().unwrap_or_else(PoisonError::into_inner);
        match resources.get(&asked.target) {
            None => Reply::status(404),
            Some(Resource::ModelFile { object, sha256 }) => to_storage(302, *object)
                .with(format!("x-repo-commit: {COMMIT}"))
                .with(format!("x-linked-size: {}", object.size))
                .with(format!("x-linked-etag: \"{sha256}\"")),
            Some(Resource::Layer { object, sha256 }) if asked.method == "HEAD" => Reply::ok("")
                .claims(object.size as usize)
                .with(format!("docker-content-digest: sha256:{sha256}")),
            Some(Resource::Layer { object, .. }) => to_storage(307, *object),
            Some(Resource::File(object)) => {
                self.sent_bytes.fetch_add(object.size, Ordering::Relaxed);
                Reply::ok(self.bytes_of(*object).to_vec())
                    .with("content-type: application/octet-stream")
                    .with("cache-control: public, max-age=86400")
            }
            Some(Resource::Document { media_type, text }) => {
                let sha256 = HEXLOWER.encode(digest(&SHA256, text.as_bytes()).as_ref());
                Reply::ok(text.replace(OWN_HOST, asked.field("host").unwrap_or_default()))
                    .with(format!("content-type: {media_type}"))
                    .with(format!("etag: \"{sha256}\""))
                    .with(format!("docker-content-digest: sha256:{sha256}"))
            }
        }
    }
}
