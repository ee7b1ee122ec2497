//! A stand-in for a model hub. It promises digests, and redirects to signed URLs of a second server, which expire.
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use straightway_testing::Random;
use straightway_testing::http::Answer;
use straightway_testing::origin::{Origin, Reply};

use super::origin::{Exchange, serve};
use super::report::lock;
use super::site::{File, MIRROR, Site};

/// How long a signed URL holds. It counts from the first use, so that a node that was stopped in between is not refused.
const SIGNATURE_LIFETIME: Duration = Duration::from_millis(500);
/// The number of signatures that the hub remembers. It refuses older ones.
const MAX_SIGNATURES: usize = 4096;

#[derive(Debug)]
pub(super) struct Hub {
    names: Origin,
    storage: Origin,
}

#[derive(Default)]
struct State {
    /// The issued signatures, by their numbers.
    signatures: Mutex<BTreeMap<u64, Signature>>,
    /// By path: the version that was last asked for, and its SHA-256.
    digests: Mutex<BTreeMap<String, (u32, String)>>,
}

struct Signature {
    file: Arc<File>,
    version: u32,
    first_use: Option<Instant>,
}

impl Hub {
    pub(super) fn start(site: &Arc<Site>, random: &mut Random) -> Self {
        let state = Arc::<State>::default();
        let shared = state.clone();
        let storage = serve(site.clone(), random, move |exchange| {
            shared.download(exchange).unwrap_or(Reply::status(403))
        });
        let url = storage.url();
        let names = serve(site.clone(), random, move |exchange| {
            state.resolve(exchange, &url).unwrap_or(Reply::status(404))
        });
        Self { names, storage }
    }

    /// The route that mirrors this hub, as a table of the settings file.
    pub(super) fn route(&self) -> String {
        let origin = self.names.url();
        let storage = self.storage.address;
        format!(
            "[[route]]\nmirror = \"huggingface\"\norigin = {origin:?}\nallow_hosts = [\"{storage}\"]\n"
        )
    }

    /// The hub's URL for a path at the node. `None` outside the mirror.
    pub(super) fn url(&self, path: &str) -> Option<String> {
        path.strip_prefix(MIRROR).map(|path| self.names.url() + path)
    }
}

/// The version of a model, from a response head. The commits of its repository are the numbers of its versions.
pub(super) fn version_of(head: &Answer) -> Option<u32> {
    head.header("x-repo-commit")?.parse().ok()
}

impl State {
    fn resolve(&self, exchange: &mut Exchange, storage: &str) -> Option<Reply> {
        let (repository, rest) = exchange.asked.target.split_once("/resolve/")?;
        let path = format!("{MIRROR}{repository}/resolve/main/weights");
        let file = exchange.site.files.iter().find(|file| file.path == path)?;
        // Read before the delay, so that a purge can overtake this response.
        let version = match rest.strip_suffix("/weights")? {
            "main" => file.version(),
            commit => commit.parse().ok()?,
        };
        exchange.delay_or_fail(file).or_else(|| {
            let fields = [
                format!("location: {storage}/blob?signature={}", self.sign(file, version)),
                format!("x-repo-commit: {version:040}"),
                format!("x-linked-etag: \"{}\"", self.digest(file, version)),
                format!("x-linked-size: {}", file.len(version)),
                "cache-control: no-store".to_owned(),
            ];
            Some(fields.into_iter().fold(Reply::status(302), Reply::with))
        })
    }

    fn download(&self, exchange: &mut Exchange) -> Option<Reply> {
        let number = exchange.asked.target.strip_prefix("/blob?signature=")?.parse().ok()?;
        let (file, version) = {
            let mut signatures = lock(&self.signatures);
            let signature = signatures.get_mut(&number)?;
            let age = signature.first_use.get_or_insert_with(Instant::now).elapsed();
            (age < SIGNATURE_LIFETIME).then(|| (signature.file.clone(), signature.version))?
        };
        let failure = exchange.delay_or_fail(&file);
        Some(failure.unwrap_or_else(|| exchange.file(&file, version).with("accept-ranges: bytes")))
    }

    fn sign(&self, file: &Arc<File>, version: u32) -> u64 {
        let mut signatures = lock(&self.signatures);
        let number = signatures.last_key_value().map_or(0, |(last, _)| last + 1);
        signatures.insert(number, Signature { file: file.clone(), version, first_use: None });
        if signatures.len() > MAX_SIGNATURES {
            signatures.pop_first();
        }
        number
    }

    fn digest(&self, file: &File, version: u32) -> String {
        let known = lock(&self.digests).get(&file.path).filter(|entry| entry.0 == version).cloned();
        known.map_or_else(
            || {
                let len = usize::try_from(file.len(version)).unwrap_or_default();
                let digest = crate::digest::sha256(&file.body("", version).part(0, len));
                lock(&self.digests).insert(file.path.clone(), (version, digest.clone()));
                digest
            },
            |(_, digest)| digest,
        )
    }
}
