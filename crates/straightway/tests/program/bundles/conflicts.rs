//! Bundles with other bytes for a file that the node keeps.
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile};
use straightway_mirrors::{Algorithm, Digest};
use straightway_testing::wait_until;

use super::sample::{COMMIT, offline, sha256};
use super::{assert_refused, bundle_of, done, folder, run, start};
use crate::origins::{Origin, Reply};

const IMPORT: &[&str] = &["import", "-", "--keep", "forever"];
const TARBALL: &str = "/npm/demo/-/demo-1.0.0.tgz";

/// A version with one file, and its bundle.
fn build(kind: &str, algorithm: Algorithm, body: &[u8]) -> (ArtifactRecord, Vec<u8>) {
    let (name, version, file) = match kind {
        "npm" => ("demo", "1.0.0", "demo-1.0.0.tgz"),
        "pypi" => ("demo", "1.0", "demo-1.0-py3-none-any.whl"),
        _ => ("org/demo", COMMIT, "weights"),
    };
    let mut record =
        ArtifactRecord::new(RecordKind::of(kind).unwrap(), name.into(), version.into());
    let mut hasher = Digest::zero(algorithm).hasher(Some(body.len() as u64)).unwrap();
    hasher.update(body);
    let file = RecordedFile::new(file.into(), body.len() as u64, hasher.actual());
    record.files.push(RecordedFile { blob: Some(sha256(body)), ..file });
    (record.clone(), bundle_of(record, &[body]))
}

fn tarball(body: &[u8]) -> Vec<u8> {
    build("npm", Algorithm::Sha512, body).1
}

#[test]
fn a_rebuilt_file_replaces_a_kept_one_only_after_its_removal() {
    let dir = folder();
    let origin = Origin::start();
    let node = start(dir.path(), "cache", "32MiB", &offline(&origin.url()));
    let import = |bundle: &[u8]| run(&node, dir.path(), IMPORT, bundle);
    for (kind, old, new) in [
        ("npm", Algorithm::Sha512, Algorithm::Sha512),
        ("pypi", Algorithm::Sha256, Algorithm::Sha256),
        ("huggingface", Algorithm::Sha256, Algorithm::Sha256),
        ("huggingface", Algorithm::GitSha1, Algorithm::Sha256),
        ("huggingface", Algorithm::Sha256, Algorithm::GitSha1),
    ] {
        let (record, rebuilt) = build(kind, new, b"new");
        let path = format!("/{kind}/{}", record.path_of(&record.files[0]));
        let remove = || done(run(&node, dir.path(), &["rm", &record.name()], b""));
        done(import(&build(kind, old, b"old").1));
        for bundle in [&rebuilt[..rebuilt.len() - 1], &rebuilt] {
            let output = import(bundle);
            assert_eq!(node.client().get(&path).unwrap().text(), "old", "{kind} {old:?}");
            assert_refused(&output, &format!("other bytes for {}", record.name()));
        }
        done(import(&build(kind, new, b"old").1));
        remove();
        done(import(&rebuilt));
        assert_eq!(node.client().get(&path).unwrap().text(), "new");
        remove();
    }
}

#[test]
fn a_file_that_is_kept_by_its_path_is_not_replaced() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::answering(|_| Reply::ok("old"));
    let node = start(dir, "cache", "32MiB", &["--mirror".into(), format!("npm={}", origin.url())]);
    done(run(&node, dir, &["warm", TARBALL, "--keep", "forever"], b""));
    assert_refused(&run(&node, dir, IMPORT, &tarball(b"new")), "other bytes");
    assert_eq!(node.client().get(TARBALL).unwrap().text(), "old");
    done(run(&node, dir, &["warm", TARBALL, "--keep", "0"], b""));
    done(run(&node, dir, IMPORT, &tarball(b"new")));
}

#[test]
fn a_stalled_import_does_not_replace_a_file_that_was_kept_meanwhile() {
    const LEN: usize = 1 << 20;
    let dir = folder();
    let origin = Origin::start();
    let node = start(dir.path(), "cache", "32MiB", &offline(&origin.url()));
    let bundle = tarball(&vec![7; LEN]);
    let cut = &bundle[..bundle.len() - 1];
    let mut stalled = TcpStream::connect(node.admin).unwrap();
    let head = format!(
        "POST /api/import?keep=forever HTTP/1.1\r\nhost: {}\r\ncontent-length: {}\r\n\r\n",
        node.admin,
        cut.len()
    );
    stalled.write_all(&[head.as_bytes(), &cut[..LEN / 2]].concat()).unwrap();
    wait_until("it has a lease", || {
        node.stats()["cache"]["kept_bytes"].as_u64() >= Some(LEN as u64)
    });
    done(run(&node, dir.path(), IMPORT, &tarball(b"kept")));
    stalled.write_all(&cut[LEN / 2..]).unwrap();
    stalled.read_exact(&mut [0]).unwrap();
    assert!(node.client().get(TARBALL).unwrap().body == b"kept", "other bytes");
}
