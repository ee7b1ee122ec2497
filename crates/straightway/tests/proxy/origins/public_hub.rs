//! A hub and a registry with the habits of the public ones: a quota, signed links that expire and may hold for one range, lists in pages,
//! names in any case, and gates that leave the README and a masked list open.
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use sha1::{Digest as _, Sha1};

use super::documents::encoded;
use super::kinds::sha256;
use super::quota::Quota;
use super::{Asked, Origin, Reply};

const PAGE_ENTRIES: usize = 1000;

pub struct PublicHub {
    pub origin: Origin,
    pub storage: Origin,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub struct State {
    pub repositories: HashMap<String, Repository>,
    pub is_down: bool,
    /// The valid links, each with its file and the only range that it takes.
    pub links: HashMap<String, (Bytes, Option<String>)>,
    layers: HashMap<String, Bytes>,
    signatures: usize,
    storage_url: String,
}

/// Files whose names end in `.bin` are large.
#[derive(Default)]
pub struct Repository {
    pub commits: Vec<BTreeMap<String, Bytes>>,
    /// The tokens that pass the gate. `None`: all is public.
    pub readers: Option<Vec<&'static str>>,
    pub auth_check: AuthCheck,
    /// Whether the files are hidden from other tokens, as in a private repository.
    pub is_hidden: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AuthCheck {
    #[default]
    Honest,
    AlwaysOk,
    LoginPage,
    Missing,
}

pub fn commit_id(number: usize) -> String {
    format!("{number:040}")
}

impl PublicHub {
    pub fn start() -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let shared = state.clone();
        let quota = Quota::default();
        let origin =
            Origin::answering(move |asked| quota.charge(asked, || shared.lock().at_origin(asked)));
        let shared = state.clone();
        let storage = Origin::answering(move |asked| shared.lock().at_storage(asked));
        state.lock().storage_url = storage.url();
        Self { origin, storage, state }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub fn route(&self, kind: &str) -> String {
        format!(
            "[[route]]\nmirror = '{kind}'\norigin = '{}'\nallow_hosts = ['{}']\n",
            self.origin.url(),
            self.storage.address
        )
    }

    /// Changes the repository `org/NAME`.
    pub fn edit<T>(&self, name: &str, change: impl FnOnce(&mut Repository) -> T) -> T {
        change(self.state().repositories.entry(name.to_owned()).or_default())
    }

    /// Moves `main` to a commit with these files, and returns its ID.
    pub fn push(&self, name: &str, files: impl IntoIterator<Item = (String, Bytes)>) -> String {
        self.edit(name, |repository| {
            repository.commits.push(files.into_iter().collect());
            commit_id(repository.commits.len() - 1)
        })
    }

    /// Returns the layer's path.
    pub fn push_layer(&self, layer: &[u8]) -> String {
        let path = format!("/v2/org/app/blobs/sha256:{}", sha256(layer));
        self.state().layers.insert(path.clone(), Bytes::copy_from_slice(layer));
        path
    }

    /// The requests for files or layers, which a quota counts, and those at the storage, while `work` runs.
    pub fn cost_of(&self, work: impl FnOnce()) -> (usize, usize) {
        let is_counted =
            |asked: &Asked| asked.target.contains("/resolve/") || asked.target.contains("/blobs/");
        let count = || (self.origin.count(is_counted), self.storage.count(|_| true));
        let before = count();
        work();
        let after = count();
        (after.0 - before.0, after.1 - before.1)
    }
}

impl Repository {
    pub fn admits(&self, token: &str) -> bool {
        self.readers.as_ref().is_none_or(|readers| readers.contains(&token))
    }

    /// A large file is open only if `auth-check` does not lie, because a hub with both habits cannot be told from an open one.
    pub fn lets_read(&self, token: &str, file: &str) -> bool {
        self.admits(token)
            || file == "README.md"
            || file == "demo.bin" && self.auth_check != AuthCheck::AlwaysOk
    }

    fn commit(&self, revision: &str) -> Option<usize> {
        let number = if revision == "main" {
            self.commits.len().checked_sub(1)
        } else {
            revision.parse().ok()
        };
        number.filter(|number| self.commits.get(*number).is_some_and(|files| !files.is_empty()))
    }

    fn at_api(&self, asked: &Asked, token: &str, segments: &[&str]) -> Reply {
        let Some(commit) = self.commit(segments.get(1).unwrap_or(&"main")) else {
            return error(404, "RevisionNotFound");
        };
        let files = &self.commits[commit];
        match segments {
            ["auth-check"] => match self.auth_check {
                AuthCheck::Missing => Reply::status(404),
                AuthCheck::LoginPage if !self.admits(token) => {
                    Reply::ok("log in").with("content-type: text/html")
                }
                AuthCheck::Honest if !self.admits(token) => refusal(token),
                _ => Reply::ok("OK"),
            },
            [] | ["revision", _] => {
                let siblings: Value =
                    files.keys().map(|path| json!({ "rfilename": path })).collect();
                Reply::ok(json!({ "sha": commit_id(commit), "siblings": siblings }).to_string())
            }
            ["tree", _] => {
                let (first_page, cursor) =
                    asked.target.split_once("&cursor=").unwrap_or((&asked.target, "0"));
                let start: usize = cursor.parse().unwrap();
                let entries = files.iter().skip(start).take(PAGE_ENTRIES).map(|(path, body)| {
                    let mut entry = json!({ "type": "file", "path": path, "size": body.len(), "oid": git_hash(body) });
                    if is_large(path) {
                        let oid = if self.admits(token) { sha256(body) } else { "*".repeat(64) };
                        entry["lfs"] = json!({ "oid": oid, "size": body.len() });
                    }
                    entry
                });
                let page = encoded(asked, entries.collect::<Value>().to_string().as_bytes());
                let next = start + PAGE_ENTRIES;
                if next < files.len() {
                    page.with(format!("link: <{first_page}&cursor={next}>; rel=\"next\""))
                } else {
                    page
                }
            }
            _ => Reply::status(404),
        }
    }
}

impl State {
    fn at_origin(&mut self, asked: &Asked) -> Reply {
        if self.is_down {
            return Reply::status(503);
        }
        let path = asked.target.split('?').next().unwrap();
        if let Some(layer) = self.layers.get(path).cloned() {
            return Reply::status(307).with(self.sign(layer, None));
        }
        let token = asked.field("authorization").unwrap_or_default().trim_start_matches("Bearer ");
        match path.split('/').skip(1).collect::<Vec<_>>()[..] {
            ["api", "models", "org", name, ref rest @ ..] => {
                self.repositories[&name.to_ascii_lowercase()].at_api(asked, token, rest)
            }
            ["api", "resolve-cache", name, commit, file] => {
                self.file(asked, token, [name, commit, file])
            }
            ["org", name, "resolve", revision, file] => {
                self.file(asked, token, [name, revision, file])
            }
            _ => Reply::status(404),
        }
    }

    fn file(&mut self, asked: &Asked, token: &str, [name, revision, file]: [&str; 3]) -> Reply {
        let repository = &self.repositories[&name.to_ascii_lowercase()];
        if !repository.lets_read(token, file) {
            return if repository.is_hidden { error(404, "RepoNotFound") } else { refusal(token) };
        }
        let Some(number) = repository.commit(revision) else {
            return error(404, "RevisionNotFound");
        };
        let commit = commit_id(number);
        let reply = match repository.commits[number].get(file).cloned() {
            None => error(404, "EntryNotFound"),
            Some(body) if is_large(file) => Reply::status(302)
                .with(format!("x-linked-etag: \"{}\"", sha256(&body)))
                .with(format!("x-linked-size: {}", body.len()))
                .with(self.sign(body, asked.field("range"))),
            Some(body) if asked.target.starts_with("/api/") => {
                bytes_of(asked, &body, &git_hash(&body)).with("content-type: text/plain")
            }
            Some(body) => Reply::status(307)
                .with(format!("x-linked-etag: \"{}\"", git_hash(&body)))
                .with(format!("location: /api/resolve-cache/{name}/{commit}/{file}")),
        };
        reply.with(format!("x-repo-commit: {commit}"))
    }

    /// Returns the field with a new link.
    fn sign(&mut self, body: Bytes, only_range: Option<&str>) -> String {
        self.signatures += 1;
        let target = format!("/file?signature={}", self.signatures);
        self.links.insert(target.clone(), (body, only_range.map(str::to_owned)));
        format!("location: {}{target}", self.storage_url)
    }

    fn at_storage(&self, asked: &Asked) -> Reply {
        match self.links.get(&asked.target) {
            Some((body, only_range))
                if asked.method == "GET"
                    && asked.field("authorization").is_none()
                    && only_range
                        .as_deref()
                        .is_none_or(|range| asked.field("range") == Some(range)) =>
            {
                bytes_of(asked, body, &format!("stored-{}", body.len()))
            }
            _ => Reply::status(403),
        }
    }
}

fn bytes_of(asked: &Asked, body: &Bytes, etag: &str) -> Reply {
    Reply::ranged(asked.field("range"), body.len(), |part| body.slice(part))
        .with(format!("etag: \"{etag}\""))
        .with("accept-ranges: bytes")
}

fn is_large(path: &str) -> bool {
    path.rsplit('.').next() == Some("bin")
}

fn git_hash(body: &[u8]) -> String {
    HEXLOWER.encode(&Sha1::digest([format!("blob {}\0", body.len()).as_bytes(), body].concat()))
}

fn refusal(token: &str) -> Reply {
    error(if token.is_empty() { 401 } else { 403 }, "GatedRepo")
}

fn error(status: u16, code: &str) -> Reply {
    Reply::status(status).with(format!("x-error-code: {code}"))
}
