//! Which files an export hashes, and how its pieces become a bundle.
use std::fs;
use std::path::Path;
use std::process::Command;

use straightway_testing::http::Client;
use straightway_testing::{Node, flip_on_disk, offset_of, random_bytes, wait_until};

use super::sample::offline;
use super::{assert_refused, done, folder, model_bundle, run};
use crate::origins::{Origin, Reply};

const MODEL: &str = "huggingface:org/model";
const PIECES: &str = "application/vnd.straightway.bundle-pieces";

fn start(dir: &Path, origin: &Origin) -> Node {
    let mirrors = offline(&origin.url());
    let mut flags = vec!["--size", "64MiB", "--memory", "32MiB"];
    flags.extend(mirrors.iter().map(String::as_str));
    Node::start_logged(&dir.join("cache"), &flags, &dir.join("log"))
}

/// What the node's export with this index has logged.
fn hashed_bytes(dir: &Path, index: usize) -> usize {
    let logged = || {
        let log = fs::read_to_string(dir.join("log")).unwrap();
        let rest = log.split("hashed_bytes").nth(index + 1)?.split_once('\n')?.0;
        rest.split(|letter: char| !letter.is_ascii_digit()).find_map(|text| text.parse().ok())
    };
    wait_until("the export is logged", || logged().is_some());
    logged().unwrap()
}

#[test]
fn verified_files_are_hashed_only_on_request_and_no_file_twice() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let node = start(dir, &origin);
    let lens = [5_000_001, 3 << 20, 1_200_000, 70_000, 100, 0];
    let bundle = model_bundle("org/model", &lens.map(|len| random_bytes(len as u64, len)));
    done(run(&node, dir, &["import", "-"], &bundle));
    let all: usize = lens.iter().sum();
    let cases: [(&[&str], usize); 4] = [
        (&[], 100),
        (&["--partial"], 100),
        (&["--verify"], all),
        (&["--verify", "--partial"], all),
    ];
    for (index, (flags, expected)) in cases.into_iter().enumerate() {
        let export = |output| {
            done(run(&node, dir, &[&["export", MODEL, "-o", output], flags].concat(), b""))
        };
        export("all.tar");
        assert_eq!(hashed_bytes(dir, 2 * index), expected, "{flags:?}");
        assert!(export("-") == fs::read(dir.join("all.tar")).unwrap(), "{flags:?}");
        assert_eq!(hashed_bytes(dir, 2 * index + 1), expected, "{flags:?}");
    }
    done(run(&node, dir, &["import", "all.tar", "--dry-run"], b""));

    let request = format!(r#"{{"names": ["{MODEL}"]}}"#);
    let mut admin = Client::connect(node.admin).unwrap();
    let answer =
        admin.request("POST", "/api/export", &[("accept", PIECES)], Some(request.as_bytes()));
    assert_eq!(answer.unwrap().header("content-type"), Some(PIECES));
}

#[test]
fn damage_in_a_verified_file_fails_the_export_and_spares_the_earlier_bundle() {
    let dir = folder();
    let dir = dir.path();
    let origin = Origin::start();
    let mut node = start(dir, &origin);
    let files = [1, 2].map(|seed| random_bytes(seed, 5 << 20));
    done(run(&node, dir, &["import", "-"], &model_bundle("org/model", &files)));
    node.child.terminate();
    let cache = dir.join("cache");
    let _flipped = flip_on_disk(&cache, offset_of(&cache, &files[0][4 << 20..][..32]));
    let node = start(dir, &origin);
    fs::write(dir.join("all.tar"), "earlier").unwrap();
    assert_refused(&run(&node, dir, &["export", MODEL, "-o", "all.tar"], b""), "--partial");
    assert_eq!(fs::read(dir.join("all.tar")).unwrap(), b"earlier");
    assert!(!dir.join("all.tar.part").exists());
}

#[test]
fn pieces_are_put_in_place_and_none_may_be_missing() {
    let dir = folder();
    let node = Origin::start();
    node.otherwise(|_| Reply::status(404));
    // With so many odd pieces, some reads end within a prefix.
    let bundle = random_bytes(1, 30_000);
    let mut body = Vec::new();
    for (index, piece) in bundle.chunks(3).enumerate().rev() {
        body.extend([3 * index as u64, 3].map(u64::to_be_bytes).concat());
        body.extend(piece);
    }
    let replies = [&body[..], &body[19..]]
        .map(|body| Reply::ok(body.to_vec()).with("straightway-bundle-length: 30000"));
    node.answers("/api/export", replies);
    let mut export = Command::new(env!("CARGO_BIN_EXE_straightway"));
    export.args(["--url", &node.url(), "--admin-url", &node.url()]);
    export.args(["export", "--kept", "-o", "all.tar"]).current_dir(&dir);
    done(export.output().unwrap());
    assert_refused(&export.output().unwrap(), "after 29997 of 30000 bytes");
    assert!(fs::read(dir.path().join("all.tar")).unwrap() == bundle);
}
