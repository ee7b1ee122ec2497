//! A hub's newer repositories: those with Git's SHA-256, and those whose large files have only a Xet hash.
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde_json::{Value, json};
use straightway_testing::http::Client;
use straightway_testing::{Node, flip_on_disk, offset_of, random_bytes, wait_until};

use super::sample::sha256;
use super::{assert_refused, done, folder, git_sha1, run, start};
use crate::origins::{Asked, Origin, Reply};
use crate::support::pattern;

const CONFIG: &[u8] = b"{}";
const XET_HASH: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const MODEL: &str = "huggingface:org/m";

/// A repository with the files `config` and `weights`.
#[derive(Clone)]
struct Repository {
    name: &'static str,
    commit: String,
    weights: Bytes,
    /// The fields of the weights in the list.
    entry: Value,
    /// The headers that identify the weights.
    headers: Vec<String>,
}

impl Repository {
    fn with_sha256(name: &'static str, digits: usize, weights: &[u8]) -> Self {
        let oid = sha256(weights);
        Self {
            name,
            commit: "c".repeat(digits),
            weights: Bytes::copy_from_slice(weights),
            entry: json!({ "oid": "d".repeat(digits), "lfs": { "oid": oid, "size": weights.len() } }),
            headers: vec![format!("x-linked-etag: \"{oid}\"")],
        }
    }

    /// A repository that states the Xet hash [`XET_HASH`] in its list, and sends `headers` with the weights.
    fn with_xet_hash(name: &'static str, weights: &[u8], headers: &[String]) -> Self {
        Self {
            entry: json!({ "oid": "d".repeat(40), "xetHash": XET_HASH }),
            headers: headers.to_vec(),
            ..Self::with_sha256(name, 40, weights)
        }
    }

    fn config_id(&self) -> String {
        if self.commit.len() == 40 { git_sha1(CONFIG) } else { sha256(b"blob 2\0{}") }
    }

    fn list(&self) -> Value {
        let mut weights = self.entry.clone();
        weights["type"] = "file".into();
        weights["path"] = "weights".into();
        weights["size"] = self.weights.len().into();
        json!([{ "type": "file", "path": "config", "oid": self.config_id(), "size": 2 }, weights])
    }

    fn answer(&self, target: &str, range: Option<&str>) -> Reply {
        let commit = format!("x-repo-commit: {}", self.commit);
        let json =
            |value: Value| Reply::ok(value.to_string()).with("content-type: application/json");
        match target.rsplit('/').next().unwrap() {
            "stored" => Reply::ranged(range, self.weights.len(), |part| self.weights.slice(part))
                .with("accept-ranges: bytes"),
            "config" => {
                Reply::ok(CONFIG).with(commit).with(format!("etag: \"{}\"", self.config_id()))
            }
            "weights" => {
                let redirect = Reply::status(302)
                    .with(format!("location: /{}/stored", self.name))
                    .with(commit)
                    .with(format!("x-linked-size: {}", self.weights.len()));
                self.headers.iter().fold(redirect, Reply::with)
            }
            _ if target.contains("/tree/") => json(self.list()),
            _ => json(json!({ "sha": self.commit })),
        }
    }

    /// Asserts that `node` has both files under `revision`, with the headers that `hf` needs.
    #[track_caller]
    fn assert_served(&self, node: &Node, revision: &str) {
        for (name, bytes) in [("config", CONFIG), ("weights", &self.weights)] {
            let path = self.path(revision, name);
            let head = node.client().request("HEAD", &path, &[], None).unwrap();
            assert_eq!(head.header("x-repo-commit"), Some(&*self.commit), "{path}");
            assert_eq!(head.header("content-length"), Some(&*bytes.len().to_string()), "{path}");
            assert!(head.header("etag").is_some(), "{path}");
            assert!(node.client().get(&path).unwrap().body == bytes, "{path}");
            let part = node.client().request("GET", &path, &[("range", "bytes=1-1")], None);
            assert_eq!(part.unwrap().body, bytes[1..2], "{path}");
        }
    }

    /// The path of a page of the list, at the hub.
    fn page_path(&self, number: usize) -> String {
        let first =
            format!("/api/models/{}/tree/{}?recursive=true&expand=false", self.name, self.commit);
        if number == 0 { first } else { format!("{first}&cursor={number}") }
    }

    fn path(&self, revision: &str, name: &str) -> String {
        format!("/huggingface/{}/resolve/{revision}/{name}", self.name)
    }
}

fn hub(repositories: &[&Repository]) -> Origin {
    let repositories: Vec<_> = repositories.iter().copied().cloned().collect();
    Origin::answering(move |asked| {
        match repositories.iter().find(|repository| asked.target.contains(repository.name)) {
            Some(repository) => repository.answer(&asked.target, asked.field("range")),
            None => Reply::status(404),
        }
    })
}

fn mirror(dir: &Path, hub: &Origin) -> Node {
    start(dir, "mirror", "96MiB", &["--mirror".into(), format!("huggingface={}", hub.url())])
}

fn offline_site(dir: &Path, hub: &Origin) -> Node {
    let flags = ["--offline".into(), "--mirror".into(), format!("huggingface={}", hub.url())];
    start(dir, "offline", "96MiB", &flags)
}

fn json_of(node: &Node, dir: &Path, args: &[&str]) -> Value {
    serde_json::from_slice(&done(run(node, dir, &[args, &["--json"]].concat(), b""))).unwrap()
}

fn tag(text: &str) -> String {
    format!("x-linked-etag: \"{text}\"")
}

fn is_refused(node: &Node, path: &str) -> bool {
    !node.client().get(path).is_ok_and(|answer| answer.status == 200)
}

/// Downloads, keeps, verifies and exports `org/m`, and serves it at a second site. Returns the digests that `stat` shows there.
fn carry(repository: &Repository) -> [Value; 2] {
    let dir = folder();
    let dir = dir.path();
    let hub = hub(&[repository]);
    let source = mirror(dir, &hub);
    let commit = &repository.commit;
    repository.assert_served(&source, "main");
    done(run(&source, dir, &["warm", MODEL, "--keep", "forever"], b""));
    let downloads =
        || hub.count(|asked| asked.target.ends_with("/stored") && asked.method == "GET");
    let downloads_before = downloads();
    repository.assert_served(&source, commit);
    assert_eq!(downloads(), downloads_before);
    done(run(&source, dir, &["verify", MODEL], b""));
    let bundle = done(run(&source, dir, &["export", "--kept", "-o", "-"], b""));

    let site = offline_site(dir, &hub);
    done(run(&site, dir, &["import", "-", "--keep", "forever"], &bundle));
    repository.assert_served(&site, "main");
    repository.assert_served(&site, commit);
    let list = site.client().get(&format!("/huggingface/api/models/org/m/tree/{commit}")).unwrap();
    assert_eq!(list.json()[0], repository.list()[0]);
    assert_eq!(list.json()[1]["oid"], repository.entry["oid"]);
    done(run(&site, dir, &["verify", MODEL], b""));
    assert!(done(run(&site, dir, &["export", "--kept", "-o", "-"], b"")) == bundle);
    let abbreviated = format!("{MODEL}@{}", &commit[..8]);
    done(run(&site, dir, &["warm", &abbreviated, "--keep", "0"], b""));
    assert_eq!(
        Client::connect(site.admin).unwrap().get("/api/keeps").unwrap().json()["keeps"],
        json!([])
    );
    let mut stat = json_of(&site, dir, &["stat", &abbreviated]);
    done(run(&site, dir, &["rm", &format!("{MODEL}@{}", &commit[..commit.len() - 1])], b""));
    assert!(is_refused(&site, &repository.path(commit, "weights")));
    [0, 1].map(|index| stat["files"][index]["digest"].take())
}

#[test]
fn a_repository_with_sha256_travels() {
    let repository = Repository::with_sha256("org/m", 64, &pattern(1, 100_000));
    let small = format!("git-sha256:{}", repository.config_id());
    assert_eq!(carry(&repository), [small, format!("sha256:{}", sha256(&repository.weights))]);
}

#[test]
fn wrong_bytes_in_a_repository_with_sha256_are_caught_each_time() {
    let dir = folder();
    let repository = Repository::with_sha256("org/m", 64, b"right");
    let hub = hub(&[&repository]);
    let node = mirror(dir.path(), &hub);
    hub.decides("/org/m/stored", |_| Reply::ok("wrong"));
    let commit = repository.commit.clone();
    let headers =
        [format!("x-repo-commit: {commit}"), format!("etag: \"{}\"", repository.config_id())];
    hub.decides(&format!("/org/m/resolve/{commit}/config"), move |_| {
        headers.iter().fold(Reply::ok("[]"), Reply::with)
    });
    for name in ["config", "weights", "config", "weights"] {
        assert!(is_refused(&node, &repository.path(&commit, name)), "{name}");
    }
    assert_refused(&run(&node, dir.path(), &["warm", MODEL], b""), "digest");
}

#[test]
fn weights_with_only_a_xet_hash_travel_with_any_tag() {
    let xet_header = format!("x-xet-hash: {XET_HASH}");
    for headers in [
        vec![tag(XET_HASH)],
        vec![tag(&"d".repeat(40))],
        vec![tag(&"d".repeat(64)), xet_header.clone()],
        vec![tag("opaque"), xet_header],
        vec!["x-linked-etag: W/\"weak\"".to_owned()],
        Vec::new(),
    ] {
        let repository = Repository::with_xet_hash("org/m", &pattern(1, 100_000), &headers);
        assert_eq!(carry(&repository)[1], format!("xet:{XET_HASH}"), "{headers:?}");
    }
}

#[test]
fn weights_with_only_a_xet_hash_are_hashed_as_they_arrive_and_stored_once() {
    // The last one has three slices.
    for len in [1000, 100_000, 17 << 20] {
        let dir = folder();
        let dir = dir.path();
        let repository = Repository::with_xet_hash("org/m", &pattern(1, len), &[tag(XET_HASH)]);
        let hub = hub(&[&repository]);
        let node = mirror(dir, &hub);
        let path = repository.path("main", "weights");
        done(run(&node, dir, &["warm", &path, "--keep", "forever"], b""));
        hub.decides("/org/m/stored", |_| Reply::status(503));
        for revision in ["main", &repository.commit] {
            let answer = node.client().get(&repository.path(revision, "weights")).unwrap();
            assert!(answer.body == repository.weights, "{len} {revision}");
            assert_eq!(answer.header("straightway-computed-digest"), None);
        }
        done(run(&node, dir, &["warm", MODEL, "--keep", "forever"], b""));
        let keeps = Client::connect(node.admin).unwrap().get("/api/keeps").unwrap().json();
        for keep in keeps["keeps"].as_array().unwrap() {
            let bytes = usize::try_from(keep["bytes"].as_u64().unwrap()).unwrap();
            assert!((len..len + 1000).contains(&bytes), "{keep}");
        }
        // The SHA-256 is in no answer, but `verify` finds it with the body.
        let sha256 = format!("sha256:{}", sha256(&repository.weights));
        wait_until("the SHA-256 is stored", || {
            memchr::memmem::find(&fs::read(dir.join("mirror")).unwrap(), sha256.as_bytes())
                .is_some()
        });
    }
}

#[test]
fn a_slice_that_is_fetched_again_must_fit_the_sha256_with_which_the_weights_arrived() {
    let dir = folder();
    let dir = dir.path();
    let repository = Repository::with_xet_hash("org/m", &random_bytes(1, 17 << 20), &[]);
    let hub = hub(&[&repository]);
    let node = mirror(dir, &hub);
    done(run(&node, dir, &["warm", MODEL, "--keep", "forever"], b""));
    // This comes first, because the node may find the damage and mend it by itself.
    let other = Repository::with_xet_hash("org/m", &random_bytes(2, 17 << 20), &[]);
    hub.otherwise(move |asked| other.answer(&asked.target, asked.field("range")));
    let cache = dir.join("mirror");
    let content = fs::read(&cache).unwrap();
    // An abandoned download of the slice may have left its beginning in the file too.
    let copies = memchr::memmem::find_iter(&content, &repository.weights[5000..5032]);
    let _writers: Vec<_> = copies.map(|offset| flip_on_disk(&cache, offset as u64)).collect();
    let output = run(&node, dir, &["verify", MODEL], b"");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let path = repository.path("main", "weights");
    assert!(is_refused(&node, &path));
    let script = repository.clone();
    hub.otherwise(move |asked| script.answer(&asked.target, asked.field("range")));
    // A client may still join a repair that has the other bytes.
    wait_until("the weights are served", || {
        let answer = node.client().get(&path).ok().filter(|answer| answer.status == 200);
        answer.inspect(|answer| assert!(answer.body == repository.weights)).is_some()
    });
}

#[test]
fn a_tag_or_a_xet_hash_neither_opens_nor_spoils_the_file_of_another_repository() {
    let secret = Repository::with_sha256("org/secret", 40, b"secret");
    let reader = Repository::with_xet_hash("org/reader", b"reader", &secret.headers);
    let twin = Repository::with_xet_hash("org/twin", b"a twin", &secret.headers);
    for order in [[&secret, &reader, &twin], [&twin, &reader, &secret]] {
        let dir = folder();
        let hub = hub(&order);
        let node = mirror(dir.path(), &hub);
        for repository in order.iter().chain(&order) {
            repository.assert_served(&node, "main");
        }
    }
}

#[test]
fn a_repair_takes_no_file_of_another_repository_for_its_xet_hash() {
    let dir = folder();
    let dir = dir.path();
    let kept = Repository::with_xet_hash("org/m", &pattern(1, 100_000), &[]);
    let twin = Repository::with_xet_hash("org/twin", &pattern(2, 100_000), &[]);
    let hub = hub(&[&kept, &twin]);
    let source = mirror(dir, &hub);
    let [backup, other_bundle] = [MODEL, "huggingface:org/twin"].map(|name| {
        done(run(&source, dir, &["warm", name], b""));
        done(run(&source, dir, &["export", name, "-o", "-"], b""))
    });
    let site = offline_site(dir, &hub);
    done(run(&site, dir, &["import", "-", "--keep", "forever"], &backup));
    let cache = dir.join("offline");
    let _writer = flip_on_disk(&cache, offset_of(&cache, &kept.weights[5000..5032]));
    assert_eq!(run(&site, dir, &["verify", MODEL], b"").status.code(), Some(1));
    run(&site, dir, &["import", "--repair", "-"], &other_bundle);
    assert!(is_refused(&site, &kept.path("main", "weights")));
    done(run(&site, dir, &["import", "--repair", "-"], &backup));
    kept.assert_served(&site, "main");
}

#[test]
fn weights_with_only_a_xet_hash_must_have_the_length_that_the_hub_states() {
    let dir = folder();
    let repository = Repository::with_xet_hash("org/m", b"weights", &[]);
    let hub = hub(&[&repository]);
    let node = mirror(dir.path(), &hub);
    let path = repository.path("main", "weights");
    hub.decides("/org/m/stored", |_| Reply::ok("an error page"));
    assert!(is_refused(&node, &path));
    hub.decides("/org/m/stored", |_| Reply::ok("an error page").chunked());
    assert!(is_refused(&node, &path));
    hub.decides("/org/m/stored", |_| Reply::ok("weights"));
    assert_eq!(node.client().get(&path).unwrap().text(), "weights");
}

#[test]
fn a_tag_that_was_misread_while_the_list_failed_is_read_again() {
    let dir = folder();
    let repository = Repository::with_xet_hash("org/m", b"weights", &[tag(XET_HASH)]);
    let hub = hub(&[&repository]);
    let node = mirror(dir.path(), &hub);
    let script = repository.clone();
    let is_list_failing = Arc::new(AtomicBool::new(true));
    let is_failing = is_list_failing.clone();
    hub.otherwise(move |asked| {
        if asked.target.contains("/tree/") && is_failing.load(Ordering::SeqCst) {
            return Reply::status(500);
        }
        script.answer(&asked.target, asked.field("range"))
    });
    let path = repository.path(&repository.commit, "weights");
    assert!(is_refused(&node, &path));
    is_list_failing.store(false, Ordering::SeqCst);
    done(run(&node, dir.path(), &["warm", MODEL], b""));
    assert_eq!(node.client().get(&path).unwrap().text(), "weights");
}

#[test]
fn an_id_of_git_that_was_stored_as_a_plain_sha256_is_read_again() {
    let dir = folder();
    let repository = Repository::with_sha256("org/m", 64, b"weights");
    let hub = hub(&[&repository]);
    let node = mirror(dir.path(), &hub);
    let path = repository.path(&repository.commit, "config");
    // Without the commit, the node makes the name entry that an earlier release has made.
    let etag = format!("etag: \"{}\"", repository.config_id());
    hub.otherwise(move |_| Reply::ok(CONFIG).with(etag.clone()));
    assert_eq!(node.client().request("HEAD", &path, &[], None).unwrap().status, 200);
    hub.otherwise(move |asked| repository.answer(&asked.target, asked.field("range")));
    done(run(&node, dir.path(), &["warm", MODEL], b""));
    assert_eq!(node.client().get(&path).unwrap().body, CONFIG);
}

/// Writes the cache of a client in which the weights are named `tag`.
#[cfg(unix)]
fn write_client_cache(dir: &Path, repository: &Repository, tag: &str) {
    let root = dir.join("home/hub/models--org--m");
    let snapshot = root.join("snapshots").join(&repository.commit);
    fs::create_dir_all(root.join("blobs")).and_then(|()| fs::create_dir_all(&snapshot)).unwrap();
    let config_id = repository.config_id();
    for (name, bytes, tag) in
        [("config", CONFIG, &*config_id), ("weights", &repository.weights, tag)]
    {
        fs::write(root.join("blobs").join(tag), bytes).unwrap();
        std::os::unix::fs::symlink(format!("../../blobs/{tag}"), snapshot.join(name)).unwrap();
    }
}

#[test]
#[cfg(unix)]
fn the_cache_of_a_client_with_sha256_spares_the_downloads() {
    let dir = folder();
    let dir = dir.path();
    let repository = Repository::with_sha256("org/m", 64, b"weights");
    write_client_cache(dir, &repository, &sha256(b"weights"));
    let hub = hub(&[&repository]);
    let node = mirror(dir, &hub);
    done(run(&node, dir, &["import", "home"], b""));
    repository.assert_served(&node, &repository.commit);
    assert_eq!(hub.count(|asked| asked.method == "GET" && !asked.target.contains("/api/")), 0);
}

#[test]
#[cfg(unix)]
fn the_cache_of_a_client_has_weights_with_only_a_xet_hash() {
    let dir = folder();
    let dir = dir.path();
    let repository = Repository::with_xet_hash("org/m", b"weights", &[tag(XET_HASH)]);
    write_client_cache(dir, &repository, XET_HASH);
    let config = json!({ "size": 2, "blob_id": repository.config_id() });
    let weights = json!({ "size": 7, "blob_id": "d".repeat(40), "xet_hash": XET_HASH });
    let trees = dir.join("home/hub/models--org--m/trees");
    let tree = json!({ "files": { "config": config, "weights": weights } }).to_string();
    fs::create_dir(&trees).unwrap();
    fs::write(trees.join(format!("{}.json", repository.commit)), tree).unwrap();
    let hub = hub(&[&repository]);
    let node = mirror(dir, &hub);
    done(run(&node, dir, &["import", "home"], b""));
    hub.decides("/org/m/stored", |_| Reply::ok("another"));
    repository.assert_served(&node, "main");
}

#[test]
fn weights_behind_many_small_files_open_no_blob_of_another_repository() {
    let dir = folder();
    let other = Repository::with_sha256("org/other", 40, b"secret");
    let repository = Repository::with_xet_hash("org/m", b"public", &other.headers);
    let hub = hub(&[&repository, &other]);
    let page_at = |number| repository.page_path(number);
    for number in 0..12 {
        let files = json!([{ "type": "file", "path": format!("{number}"), "oid": "a".repeat(40) }]);
        let next = format!("link: <{}{}>; rel=\"next\"", hub.url(), page_at(number + 1));
        hub.decides(&page_at(number), move |_| Reply::ok(files.to_string()).with(next.clone()));
    }
    let node = mirror(dir.path(), &hub);
    other.assert_served(&node, "main");
    repository.assert_served(&node, "main");
}

#[test]
fn the_sha256_of_other_files_confirms_no_tag() {
    // The node gives up a long list by itself, and a short one because its last page fails.
    for pages in [1, 12] {
        let dir = folder();
        let other = Repository::with_sha256("org/other", 40, b"secret");
        let repository = Repository::with_xet_hash("org/m", b"public", &other.headers);
        let hub = hub(&[&repository, &other]);
        for number in 0..pages {
            let mut large_file = other.list()[1].take();
            large_file["path"] = number.to_string().into();
            let next =
                format!("link: <{}{}>; rel=\"next\"", hub.url(), repository.page_path(number + 1));
            let page = json!([large_file]).to_string();
            hub.decides(&repository.page_path(number), move |_| {
                Reply::ok(page.clone()).with(next.clone())
            });
        }
        hub.decides(&repository.page_path(pages), |_| Reply::status(500));
        let node = mirror(dir.path(), &hub);
        other.assert_served(&node, "main");
        assert!(is_refused(&node, &repository.path("main", "weights")), "{pages}");
        assert_eq!(hub.asked(&repository.page_path(11)).len(), 0);
    }
}

/// The answer of a storage that gives each object an `ETag`.
fn stored_object(repository: &Repository) -> impl Fn(&Asked) -> Reply + use<> {
    let repository = repository.clone();
    let etag = format!("etag: \"object-{}\"", git_sha1(&repository.weights));
    move |asked| repository.answer(&asked.target, asked.field("range")).with(etag.clone())
}

#[test]
fn a_tag_opens_no_blob_of_another_repository_while_the_list_fails() {
    let secret = Repository::with_sha256("org/secret", 40, b"secret");
    let repository = Repository::with_xet_hash("org/m", b"public", &secret.headers);
    let path = repository.path(&repository.commit, "weights");
    for (status, has_etags, is_secret_first) in
        [(429, true, true), (403, true, false), (500, false, true), (503, false, false)]
    {
        let dir = folder();
        let hub = hub(&[&repository, &secret]);
        if has_etags {
            hub.decides("/org/m/stored", stored_object(&repository));
            hub.decides("/org/secret/stored", stored_object(&secret));
        }
        hub.decides(&repository.page_path(0), move |_| Reply::status(status));
        let node = mirror(dir.path(), &hub);
        if !is_secret_first {
            assert_eq!(node.client().request("HEAD", &path, &[], None).unwrap().status, 200);
        }
        secret.assert_served(&node, "main");
        assert!(is_refused(&node, &path), "{status}");
        assert!(is_refused(&node, &repository.path("main", "weights")), "{status}");
        // A revalidation does not ask the storage.
        done(run(&node, dir.path(), &["purge", "--all", "--soft", "--yes"], b""));
        assert!(is_refused(&node, &path), "{status}");
    }
}

#[test]
fn a_tag_opens_no_imported_blob_while_the_list_fails() {
    let secret = Repository::with_sha256("org/secret", 40, b"secret");
    for weights in ["public", "of another length"] {
        let dir = folder();
        let dir = dir.path();
        let repository = Repository::with_xet_hash("org/m", weights.as_bytes(), &secret.headers);
        let hub = hub(&[&repository, &secret]);
        hub.decides("/org/m/stored", stored_object(&repository));
        hub.decides(&repository.page_path(0), |_| Reply::status(500));
        let source = start(
            dir,
            "source",
            "96MiB",
            &["--mirror".into(), format!("huggingface={}", hub.url())],
        );
        done(run(&source, dir, &["warm", "huggingface:org/secret"], b""));
        let bundle = done(run(&source, dir, &["export", "huggingface:org/secret", "-o", "-"], b""));
        let node = mirror(dir, &hub);
        done(run(&node, dir, &["import", "-"], &bundle));
        assert!(is_refused(&node, &repository.path("main", "weights")), "{weights}");
    }
}

#[test]
fn weights_that_were_asked_for_while_the_list_failed_are_kept_with_their_own_bytes() {
    let dir = folder();
    let dir = dir.path();
    let secret = Repository::with_sha256("org/secret", 40, b"secret");
    let repository = Repository::with_xet_hash("org/m", b"public", &secret.headers);
    let hub = hub(&[&repository, &secret]);
    hub.decides("/org/m/stored", stored_object(&repository));
    hub.decides(&repository.page_path(0), |_| Reply::status(500));
    let node = mirror(dir, &hub);
    secret.assert_served(&node, "main");
    assert!(is_refused(&node, &repository.path(&repository.commit, "weights")));
    let list = repository.list().to_string();
    hub.decides(&repository.page_path(0), move |_| Reply::ok(list.clone()));
    done(run(&node, dir, &["warm", MODEL, "--keep", "forever"], b""));
    done(run(&node, dir, &["verify", MODEL], b""));
    let bundle = done(run(&node, dir, &["export", "--kept", "-o", "-"], b""));
    let site = offline_site(dir, &hub);
    done(run(&site, dir, &["import", "-"], &bundle));
    repository.assert_served(&site, "main");
}

#[test]
fn repositories_share_one_object_of_the_storage_while_their_lists_fail() {
    let dir = folder();
    let [first, fork] =
        ["org/m", "org/fork"].map(|name| Repository::with_sha256(name, 40, b"same"));
    let hub = hub(&[&first, &fork]);
    for repository in [&first, &fork] {
        hub.decides(&format!("/{}/stored", repository.name), stored_object(repository));
        hub.decides(&repository.page_path(0), |_| Reply::status(500));
    }
    let node = mirror(dir.path(), &hub);
    first.assert_served(&node, "main");
    fork.assert_served(&node, "main");
    assert_eq!(hub.count(|asked| asked.target.ends_with("/stored") && asked.method == "GET"), 1);

    let list = first.list().to_string();
    hub.decides(&first.page_path(0), move |_| Reply::ok(list.clone()));
    done(run(&node, dir.path(), &["warm", MODEL, "--keep", "forever"], b""));
    let bundle = done(run(&node, dir.path(), &["export", "--kept", "-o", "-"], b""));
    let site = offline_site(dir.path(), &hub);
    done(run(&site, dir.path(), &["import", "-"], &bundle));
    first.assert_served(&site, "main");
}

#[test]
fn the_search_of_a_long_list_goes_on_where_its_time_has_ended() {
    let dir = folder();
    let repository = Repository::with_xet_hash("org/m", b"weights", &[tag(&"e".repeat(64))]);
    let hub = hub(&[&repository]);
    let page_before = |number| {
        let next = format!("link: <{}{}>; rel=\"next\"", hub.url(), repository.page_path(number));
        Reply::ok("[]").with(next)
    };
    let (slow_page, hold) = page_before(2).held();
    hub.answers(&repository.page_path(0), [page_before(1)]);
    hub.answers(&repository.page_path(1), [slow_page, page_before(2)]);
    // The node fetches ten pages in the background anyway.
    for number in 2..12 {
        hub.answers(&repository.page_path(number), [page_before(number + 1)]);
    }
    let node = mirror(dir.path(), &hub);
    let head = node.client().request("HEAD", &repository.path("main", "a/weights"), &[], None);
    assert_eq!(head.unwrap().status, 200);
    hold.release();
    repository.assert_served(&node, "main");
}
