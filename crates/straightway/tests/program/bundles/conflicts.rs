//! Bundles with other bytes for a file that the node keeps.
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile};
use straightway_mirrors::{Algorithm, Digest};
use straightway_testing::{Disk, skips_long_test, wait_until};

use super::sample::{COMMIT, offline, sha256};
use super::{assert_refused, bundle_of, done, folder, model_bundle, run, start};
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
fn a_rebuilt_file_replaces_a_kept_one_only_if_its_bundle_is_sound() {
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
        let served = || node.client().get(&path).unwrap().body;
        let backup = build(kind, old, b"old").1;
        done(import(&backup));
        assert!(!import(&rebuilt[..rebuilt.len() - 1]).status.success());
        assert_eq!(served(), b"old", "{kind} {old:?}");
        for (bundle, body) in [(&rebuilt, b"new"), (&backup, b"old")] {
            done(import(bundle));
            assert_eq!(served(), body, "{kind} {old:?}");
        }
        done(run(&node, dir.path(), &["rm", &record.name()], b""));
    }
}

#[test]
fn a_file_that_is_kept_by_its_path_is_replaced_only_by_a_sound_bundle() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::answering(|_| Reply::ok("old"));
    let node = start(dir, "cache", "32MiB", &["--mirror".into(), format!("npm={}", origin.url())]);
    done(run(&node, dir, &["warm", TARBALL, "--keep", "forever"], b""));
    let rebuilt = tarball(b"new");
    assert!(!run(&node, dir, IMPORT, &rebuilt[..rebuilt.len() - 1]).status.success());
    assert_eq!(node.client().get(TARBALL).unwrap().text(), "old");
    done(run(&node, dir, IMPORT, &rebuilt));
    assert_eq!(node.client().get(TARBALL).unwrap().text(), "new");
}

#[test]
fn a_rebuilt_file_that_cannot_be_kept_replaces_nothing() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, "cache", "32MiB", &offline(&origin.url()));
    done(run(&node, dir, IMPORT, &tarball(b"old")));
    for number in 0.. {
        let model = model_bundle(&format!("org/m{number}"), &[vec![number; 2 << 20]]);
        if !run(&node, dir, IMPORT, &model).status.success() {
            break;
        }
    }
    std::fs::write(dir.join("rebuilt"), tarball(&vec![255; 3 << 20])).unwrap();
    for args in [&["import", "rebuilt", "--keep", "forever"][..], &["import", "rebuilt"]] {
        assert_refused(&run(&node, dir, args, b""), "nothing is imported");
        assert!(node.client().get(TARBALL).unwrap().body == b"old", "other bytes");
    }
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

#[test]
fn a_rebuilt_file_replaces_nothing_while_the_data_directory_is_full() {
    let Some(disk) = Disk::new("a rebuilt file and a full data directory", 16) else { return };
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let mut flags = offline(&origin.url()).to_vec();
    flags.extend(["--data-dir".to_owned(), disk.path().join("data").display().to_string()]);
    let node = start(dir, "cache", "32MiB", &flags);
    done(run(&node, dir, IMPORT, &tarball(b"old")));
    let rebuilt = vec![7; 10_000];
    let bundle = tarball(&rebuilt);
    let body_start = bundle.iter().position(|byte| *byte == 7).unwrap();
    let mut import = TcpStream::connect(node.admin).unwrap();
    let head = format!(
        "POST /api/import HTTP/1.0\r\nhost: {}\r\ncontent-length: {}\r\n\r\n",
        node.admin,
        bundle.len()
    );
    import.write_all(&[head.as_bytes(), &bundle[..body_start]].concat()).unwrap();
    wait_until("the file is being staged", || {
        let open_files =
            std::fs::read_dir(format!("/proc/{}/fd", node.child.id())).unwrap().flatten();
        let mut paths = open_files.filter_map(|file| file.path().read_link().ok());
        paths.any(|path| path.to_string_lossy().contains("/data/import-"))
    });
    disk.fill();
    import.write_all(&bundle[body_start..]).unwrap();
    let mut answer = String::new();
    drop(import.read_to_string(&mut answer));
    assert!(answer.contains("needs 1 MiB of free space"), "{answer}");
    assert_eq!(node.client().get(TARBALL).unwrap().text(), "old");
    disk.make_room();
    done(run(&node, dir, IMPORT, &bundle));
    assert!(node.client().get(TARBALL).unwrap().body == rebuilt);
}

#[test]
fn no_file_is_replaced_if_the_longest_does_not_fit_beside_its_old_bytes() {
    if skips_long_test() {
        return;
    }
    let dir = folder();
    let origin = Origin::start();
    let node = start(dir.path(), "cache", "32MiB", &offline(&origin.url()));
    let import = |byte: u8| {
        let bodies = [1, 2, 3, 17 << 20, 4, 5, 6].map(|len| vec![byte; len]);
        let mut record = ArtifactRecord::new(RecordKind::PyPi, "demo".into(), "1.0".into());
        for (number, body) in bodies.iter().enumerate() {
            let hex = sha256(body);
            let digest = Digest::from_hex(Algorithm::Sha256, &hex).unwrap();
            let name = format!("demo-1.0-py3{number}-none-any.whl");
            let file = RecordedFile::new(name, body.len() as u64, digest);
            record.files.push(RecordedFile { blob: Some(hex), ..file });
        }
        (run(&node, dir.path(), IMPORT, &bundle_of(record.clone(), &bodies)), record)
    };
    done(import(1).0);
    let (output, record) = import(2);
    assert_refused(&output, "enlarge the cache");
    for file in &record.files {
        let path = format!("/pypi/{}", record.path_of(file));
        assert_eq!(node.client().get(&path).unwrap().body[0], 1, "{path}");
    }
}
