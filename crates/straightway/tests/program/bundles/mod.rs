//! `export` and `import`: content travels to a node that has never had an origin.
mod conflicts;
mod crates;
mod expected_ledger;
mod export_reads;
mod folders;
mod hub_formats;
mod image_shapes;
mod large;
mod needed;
mod on_demand;
mod output_file;
mod plain_files;
mod releases;
mod repairs;
mod restored_disks;
mod resumes;
mod routes;
mod sample;
mod seals;
mod site_facts;
mod space;
mod updates;

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};
use straightway_mirrors::bundle::{END_OF_ARCHIVE, EntryName, LayoutWriter, padding};
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile};
use straightway_mirrors::{Algorithm, Digest};
use straightway_testing::Node;
use straightway_testing::http::Client;
use tempfile::TempDir;

use self::sample::{COMMIT, NAMES, SAMPLE, assert_served, offline, sha256};
use crate::origins::{Origin, Reply};
use crate::support::pattern;

const LOGIN: (&str, &str) = ("authorization", "Bearer hf_me");

fn start(folder: &Path, cache: &str, size: &str, flags: &[String]) -> Node {
    let flags: Vec<_> =
        ["--size", size].into_iter().chain(flags.iter().map(String::as_str)).collect();
    Node::start(&folder.join(cache), &flags)
}

fn folder() -> TempDir {
    TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Runs a command in a folder.
fn run(node: &Node, folder: &Path, args: &[&str], input: &[u8]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command
        .args(["--url", &node.data.to_string(), "--admin-url", &node.admin.to_string()])
        .args(args);
    let piped = command
        .current_dir(folder)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = piped.spawn().unwrap();
    // A refusal may come before all is read.
    drop(child.stdin.take().unwrap().write_all(input));
    child.wait_with_output().unwrap()
}

#[track_caller]
fn done(output: Output) -> Vec<u8> {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    output.stdout
}

#[track_caller]
fn assert_refused(output: &Output, reason: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains(reason), "{reason}: {error}");
}

fn file(node: &Node, name: &str, fields: &[(&str, &str)]) -> Option<Vec<u8>> {
    let path = format!("/huggingface/datasets/org/set/resolve/{COMMIT}/{name}");
    let answer = node.client().request("GET", &path, fields, None).unwrap();
    (answer.status == 200).then_some(answer.body)
}

fn git_sha1(bytes: &[u8]) -> String {
    let mut hasher = Digest::zero(Algorithm::GitSha1).hasher(Some(bytes.len() as u64)).unwrap();
    hasher.update(bytes);
    hasher.actual().hex()
}

/// The bundle of a model whose branch `main` has these files, named `0`, `1` and so on.
fn model_bundle(name: &str, files: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let digests: Vec<_> = files.iter().map(|body| sha256(body.as_ref())).collect();
    let commit = sha256(digests.concat().as_bytes())[..40].to_owned();
    let mut model = ArtifactRecord::new(RecordKind::HuggingFace, name.to_owned(), commit);
    model.tags.insert("main".to_owned());
    for (at, hex) in digests.iter().enumerate() {
        let digest = Digest::from_hex(Algorithm::Sha256, hex).unwrap();
        let file = RecordedFile::new(at.to_string(), files[at].as_ref().len() as u64, digest);
        model.files.push(RecordedFile { blob: Some(hex.clone()), ..file });
    }
    bundle_of(model, files)
}

fn bundle_of(record: ArtifactRecord, files: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let digests: Vec<_> = files.iter().map(|body| sha256(body.as_ref())).collect();
    let mut layout = LayoutWriter::default();
    layout.add_artifact(record).unwrap();
    let contents = layout.finish().unwrap();
    let mut bundle = contents.head();
    for blob in contents.blobs {
        let body = files[digests.iter().position(|hex| *hex == blob.hex).unwrap()].as_ref();
        let header = EntryName::Blob(blob.hex).header(blob.len);
        bundle.extend_from_slice(&[&header[..], body, padding(blob.len)].concat());
    }
    bundle.extend(END_OF_ARCHIVE);
    bundle
}

/// A hub whose gated dataset `org/set` has the files `large` and `small`.
fn hub(large: Vec<u8>) -> Origin {
    let oid = sha256(&large);
    let large = bytes::Bytes::from(large);
    Origin::answering(move |asked| {
        let json =
            |value: Value| Reply::ok(value.to_string()).with("content-type: application/json");
        let file = |reply: Reply, tag: &str| {
            reply.with(format!("etag: \"{tag}\"")).with(format!("x-repo-commit: {COMMIT}"))
        };
        match asked.target.rsplit('/').next().unwrap() {
            _ if asked.field(LOGIN.0) != Some(LOGIN.1) => Reply::status(401),
            "large" => file(Reply::ok(large.clone()), &oid),
            "small" => file(Reply::ok("text"), &git_sha1(b"text")),
            _ if asked.target.contains("/tree/") => json(json!([
                { "type": "file", "path": "large", "oid": COMMIT, "size": large.len(), "lfs": { "oid": oid } },
                { "type": "file", "path": "small", "oid": git_sha1(b"text"), "size": 4 },
            ])),
            _ => json(json!({ "sha": COMMIT })),
        }
    })
}

#[test]
fn the_sample_is_served_after_a_kill_and_exported_with_the_same_bytes() {
    let dir = folder();
    let origin = Origin::start();
    let dir = dir.path();
    let sample = fs::read(SAMPLE).unwrap();
    fs::write(dir.join("token"), "a-token-that-is-long-enough").unwrap();
    let flags = [
        &offline(&origin.url())[..],
        &["--token-file".into(), dir.join("token").display().to_string()],
    ]
    .concat();
    let node = start(dir, "cache", "32MiB", &flags);
    assert_refused(&run(&node, dir, &["import", SAMPLE], b""), "--token-file");
    let report = done(run(
        &node,
        dir,
        &["import", "-", "--keep", "30d", "--json", "--token-file", "token"],
        &sample,
    ));
    node.kill();
    let report: Value = serde_json::from_slice(&report).unwrap();
    assert_eq!(report["artifacts"].as_array().unwrap().len(), 4, "{report}");

    let node = start(dir, "cache", "32MiB", &flags);
    assert_served(|path, fields| node.client().request("GET", path, fields, None).unwrap());
    let keeps = Client::connect(node.admin).unwrap().get("/api/keeps").unwrap().json();
    let keeps = keeps["keeps"].as_array().unwrap();
    for kind in ["huggingface:", "docker:", "pypi:", "npm:"] {
        let rows = done(run(&node, dir, &["ls", "--json", kind], b""));
        let row = &serde_json::from_slice::<Value>(&rows).unwrap()[0];
        let is_its = |keep: &Value| keep["name"] == row["versioned_name"];
        assert!(row["complete"] == true && keeps.iter().any(is_its), "{row} {keeps:?}");
    }
    let export = [&["export", "-o", "-"], &NAMES[..]].concat();
    assert_refused(&run(&node, dir, &export, b""), "--token-file");
    assert!(
        done(run(&node, dir, &[&export[..], &["--token-file", "token"]].concat(), b""))
            == sample::exported()
    );
    // Only members store responses for each other.
    let call =
        [("straightway-bundle", "\"Read\""), ("straightway-step", "name"), ("accept", "*/*")];
    let answer =
        node.client().request("PUT", "/v2/team/app/manifests/3", &call, Some(b"")).unwrap();
    assert_eq!((answer.status, origin.lines()), (403, Vec::<String>::new()));
}

#[test]
fn a_bundle_may_be_packed_again_in_any_order_and_its_folder_opens_nothing() {
    let dir = folder();
    let origin = Origin::start();
    let dir = dir.path();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    let tar =
        |args: &[&str]| done(Command::new("tar").current_dir(dir).args(args).output().unwrap());
    fs::create_dir(dir.join("layout")).unwrap();
    tar(&["-xf", SAMPLE, "-C", "layout"]);
    done(run(&node, dir, &["import", "layout"], b""));
    for path in ["/v2/team/app/manifests/3", "/pypi/files/demo-1.0-py3-none-any.whl"] {
        assert_eq!(node.client().get(path).unwrap().status, 504, "{path}");
    }
    let packed =
        tar(&["-c", "--format=pax", "-C", "layout", "./blobs", "./index.json", "./oci-layout"]);
    done(run(&node, dir, &["import", "-"], &packed));
    assert_served(|path, fields| node.client().request("GET", path, fields, None).unwrap());
}

#[test]
fn an_archive_in_the_older_format_of_docker_is_refused_with_advice() {
    let dir = folder();
    let origin = Origin::start();
    let node = start(dir.path(), "cache", "32MiB", &offline(&origin.url()));
    let archive =
        [&EntryName::Other("manifest.json".into()).header(0)[..], END_OF_ARCHIVE].concat();
    assert_refused(&run(&node, dir.path(), &["import", "-"], &archive), "oci-archive");
}

#[test]
fn a_gated_dataset_travels_whole_or_in_part_and_a_damaged_bundle_spoils_nothing() {
    // More than two slices.
    let dir = folder();
    let large = pattern(1, 17 << 20);
    let dir = dir.path();
    let hub = hub(large.clone());
    let source =
        start(dir, "source", "64MiB", &["--mirror".into(), format!("huggingface={}", hub.url())]);
    let export = |flags: &[&str]| {
        run(&source, dir, &[&["export", "huggingface:datasets/org/set"], flags].concat(), b"")
    };
    assert_refused(&export(&["-o", "part"]), "404");
    file(&source, "small", &[LOGIN]).unwrap();
    straightway_testing::wait_until("the list and the file are stored", || {
        export(&["-o", "part", "--partial"]).status.success()
    });
    assert_refused(&export(&["-o", "whole"]), "lacks large");
    assert!(!dir.join("whole").exists());
    file(&source, "large", &[LOGIN]).unwrap();
    straightway_testing::wait_until("all is stored", || export(&["-o", "whole"]).status.success());

    let flags = offline(&hub.url());
    let whole = fs::read(dir.join("whole")).unwrap();
    let small = start(dir, "small", "16MiB", &flags);
    assert_refused(&run(&small, dir, &["import", "whole"], b""), "--size");
    let node = start(dir, "cache", "96MiB", &flags);
    assert!(
        String::from_utf8(done(run(&node, dir, &["import", "part"], b"")))
            .unwrap()
            .contains("incomplete")
    );
    let mut damaged = whole.clone();
    damaged[9 << 20] ^= 1;
    for (bad, reason) in [
        (&damaged[..], "digest"),
        (&whole[..9 << 20], "cut off"),
        (&whole[..whole.len() - 1], "cut off"),
    ] {
        assert_refused(&run(&node, dir, &["import", "-"], bad), reason);
        assert_eq!(
            (file(&node, "large", &[]), file(&node, "small", &[])),
            (None, Some(b"text".to_vec()))
        );
    }
    done(run(&node, dir, &["import", "whole"], b""));
    assert_refused(&run(&node, dir, &["import", "-"], &damaged), "digest");
    assert!(file(&node, "large", &[]) == Some(large));
}

#[test]
#[cfg(unix)]
fn the_cache_of_a_client_spares_the_downloads_and_opens_nothing() {
    let dir = folder();
    let hub = hub(b"weights".to_vec());
    let dir = dir.path();
    let repository = dir.join("home/hub/datasets--org--set");
    let snapshot = repository.join("snapshots").join(COMMIT);
    fs::create_dir_all(repository.join("blobs"))
        .and_then(|()| fs::create_dir_all(&snapshot))
        .unwrap();
    let files = [("large", "weights", sha256(b"weights")), ("small", "text", git_sha1(b"text"))];
    for (name, body, digest) in &files {
        fs::write(repository.join("blobs").join(digest), body).unwrap();
        std::os::unix::fs::symlink(format!("../../blobs/{digest}"), snapshot.join(name)).unwrap();
    }
    // The hub's storage is not asked at all.
    let oid = format!("x-linked-etag: \"{}\"", sha256(b"weights"));
    hub.decides(&format!("/datasets/org/set/resolve/{COMMIT}/large"), move |asked| {
        match asked.field(LOGIN.0) {
            Some(_) => Reply::status(302)
                .with("location: /storage")
                .with(oid.clone())
                .with("x-linked-size: 7"),
            None => Reply::status(401),
        }
    });
    let node =
        start(dir, "cache", "32MiB", &["--mirror".into(), format!("huggingface={}", hub.url())]);
    done(run(&node, dir, &["import", "home"], b""));
    for (name, body, _) in files {
        assert_eq!(
            (file(&node, name, &[]), file(&node, name, &[LOGIN])),
            (None, Some(body.into()))
        );
    }
    assert_eq!(
        hub.count(|asked| asked.target.contains("/resolve/")
            && asked.method == "GET"
            && asked.field(LOGIN.0).is_some()),
        0
    );
    assert!(hub.asked("/storage").is_empty());
    fs::write(repository.join("blobs").join(sha256(b"other")), "wrong").unwrap();
    assert_refused(&run(&node, dir, &["import", "home"], b""), "digest");
}

#[test]
fn a_later_import_of_a_model_moves_its_branch() {
    let dir = folder();
    let origin = Origin::start();
    let node = start(dir.path(), "cache", "32MiB", &offline(&origin.url()));
    let get = |name| node.client().get(&format!("/huggingface/org/m/resolve/main/{name}")).unwrap();
    done(run(&node, dir.path(), &["import", "-"], &model_bundle("org/m", &["old", "deleted"])));
    assert_eq!([get(0).text(), get(1).text()], ["old", "deleted"]);
    done(run(&node, dir.path(), &["import", "-"], &model_bundle("org/m", &["new"])));
    assert_eq!((get(0).text(), get(1).status), ("new", 404));
}
