//! An import from a file reads only the entries that the node needs. A spoiled entry shows whether it is read.
use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::{Command, Output};
use std::time::Duration;

use memchr::memmem;
use serde_json::{Value, json};
use straightway_testing::http::Client;
use straightway_testing::{Disk, Node, wait_until};

use super::sample::{offline, sha256};
use super::{assert_refused, done, folder, model_bundle, run, start};
use crate::origins::releases::{Services, Source};
use crate::origins::site::Site;
use crate::origins::{Origin, Reply};
use crate::support::pattern;

const KEEP: &[&str] = &["--keep", "forever"];

fn settings(hub: &Origin) -> String {
    format!("[[route]]\nmirror = 'huggingface'\norigin = '{}'\n", hub.url())
}

fn offset_of(bytes: &[u8], content: &[u8]) -> usize {
    memmem::find(bytes, &content[..content.len().min(999)]).unwrap()
}

fn spoiled(bundle: &[u8], files: &[Vec<u8>]) -> Vec<u8> {
    let mut copy = bundle.to_vec();
    for content in files {
        copy[offset_of(bundle, content)] ^= 1;
    }
    copy
}

fn import(site: &Site, bundle: &[u8], flags: &[&str]) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, bundle).unwrap();
    site.try_run(&[&["import", file.path().to_str().unwrap()], flags].concat())
}

fn serves(site: &Site, files: &[Vec<u8>]) -> bool {
    let body = |name| site.get(&format!("/huggingface/org/m/resolve/main/{name}")).body;
    files.iter().enumerate().all(|(name, content)| body(name) == *content)
}

/// Stands in for the command, up to the node's first read of a blob.
fn begin_import(node: &Node, files: &[Vec<u8>]) -> BufReader<TcpStream> {
    let bundle = model_bundle("org/m", files);
    let len = offset_of(&bundle, &files[0]);
    let admin = node.admin;
    let mut link = BufReader::new(TcpStream::connect(admin).unwrap());
    link.get_ref().set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    let fields = format!("host: {admin}\r\nconnection: upgrade\r\nupgrade: straightway-import");
    write!(link.get_mut(), "POST /api/import?head_bytes={len} HTTP/1.1\r\n{fields}\r\n\r\n")
        .unwrap();
    let head: Vec<_> =
        (&mut link).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    assert!(head[0].contains("101"), "{head:?}");
    assert_eq!(
        next_message(&mut link),
        json!({ "read": { "part": "head", "offset": 0, "len": len } })
    );
    link.get_mut().write_all(&bundle[..len]).unwrap();
    link
}

fn next_message(link: &mut BufReader<TcpStream>) -> Value {
    let mut messages = link.lines().take(4).map(|line| line.unwrap().parse::<Value>().unwrap());
    messages.find(|message| message != "working").unwrap()
}

#[test]
fn a_cut_import_is_resumed_after_a_kill() {
    let origin = Origin::start();
    let files = [pattern(1, 1_200_000), pattern(2, 999), pattern(3, 2_200_000)];
    let bundle = model_bundle("org/m", &files);
    for flags in [&[], KEEP] {
        let mut site = Site::offline(&settings(&origin));
        let words = [&["import", "-"], flags].concat();
        assert_refused(&run(&site.node, folder().path(), &words, &bundle[..3_000_000]), "cut off");
        site.kill_and_start();
        assert_refused(&import(&site, &spoiled(&bundle, &files[2..]), flags), "digest");
        assert!(!serves(&site, &files[..1]));
        done(import(&site, &spoiled(&bundle, &files[..2]), flags));
        assert!(serves(&site, &files));
    }
}

#[test]
fn only_damaged_and_new_files_are_read_but_a_dry_run_reads_all() {
    let origin = Origin::start();
    let mut site = Site::offline(&settings(&origin));
    let files = [1, 2, 3].map(|seed| pattern(seed, 99_000));
    let bundle = model_bundle("org/m", &files[..2]);
    done(import(&site, &bundle, KEEP));
    let bundle = spoiled(&bundle, &files[..1]);
    for flags in [&[][..], &["--repair"]] {
        assert_refused(&import(&site, &bundle, &[flags, &["--dry-run"]].concat()), "digest");
        site.restart_with_cache(|cache| {
            for offset in memmem::find_iter(cache, &files[1][..999]).collect::<Vec<_>>() {
                cache[offset] ^= 1;
            }
        });
        done(import(&site, &bundle, flags));
        assert!(serves(&site, &files[..2]));
    }
    done(import(&site, &spoiled(&model_bundle("org/m", &files), &files[..2]), KEEP));
    assert!(serves(&site, &files));
}

#[test]
fn warmed_and_imported_files_of_all_kinds_are_not_read() {
    let services = Services::start();
    let first = Site::connected(&services.routes());
    let second = Site::offline(&services.routes());
    for release in Source::KINDS.map(|source| services.publish(source, "demo")) {
        first.warm(&release.artifact(), &[]);
        let bundle = fs::read(first.export(&[&release.artifact()])).unwrap();
        done(import(&second, &bundle, &[]));
        for site in [&second, &first] {
            done(import(site, &spoiled(&bundle, &[release.payload()]), KEEP));
            site.serves_as_newest(&release);
        }
    }
}

#[test]
fn long_files_are_read_side_by_side_and_a_command_that_leaves_publishes_nothing() {
    let origin = Origin::start();
    let site = Site::offline(&settings(&origin));
    let files = [1, 2].map(|seed| pattern(seed, 5 << 20));
    let mut link = begin_import(&site.node, &files);
    let mut blobs = BTreeSet::new();
    while blobs.len() < 2 {
        blobs.insert(next_message(&mut link)["read"]["part"]["blob"].as_str().unwrap().to_owned());
    }
    drop(link);
    wait_until("the import ends", || site.log().contains("an import "));
    assert!(!serves(&site, &files[..1]));
    done(import(&site, &model_bundle("org/m", &files), KEEP));
    assert!(serves(&site, &files));
}

#[test]
fn a_skipped_file_that_is_purged_before_the_commit_fails_the_import() {
    let origin = Origin::start();
    let site = Site::offline(&settings(&origin));
    let files = [1, 2].map(|seed| pattern(seed, 999));
    done(import(&site, &model_bundle("org/m", &files[..1]), &[]));
    let mut link = begin_import(&site.node, &files);
    let mut message = next_message(&mut link);
    site.run(&["purge", "--all", "--yes"]);
    while let Some(hex) = message["read"]["part"]["blob"].as_str() {
        link.get_mut().write_all(files.iter().find(|file| sha256(file) == hex).unwrap()).unwrap();
        message = next_message(&mut link);
    }
    assert!(message["failed"].to_string().contains("purged"), "{message}");
    assert!(!serves(&site, &files[..1]));
}

#[test]
fn a_file_begins_while_another_one_waits_for_a_stalled_disk() {
    if straightway_testing::skips_long_test() {
        return;
    }
    let Some(disk) = Disk::new("an import and a stalled disk", 128) else { return };
    let origin = Origin::start();
    let node = start(&disk.path(), "cache", "64MiB", &offline(&origin.url()));
    let files = [pattern(1, 999), pattern(2, 17 << 20)];
    let mut link = begin_import(&node, &files);
    let mut message = next_message(&mut link);
    let mut frozen = Some(disk.freeze());
    while let Some(len) = message["read"]["len"].as_u64() {
        let offset = message["read"]["offset"].as_u64().unwrap();
        let file = &files[usize::from(len != 999)];
        link.get_mut()
            .write_all(&file[offset.try_into().unwrap()..][..len.try_into().unwrap()])
            .unwrap();
        if len == 999 && frozen.is_some() {
            let status =
                || Client::connect(node.admin).unwrap().get("/health/ready").unwrap().status;
            wait_until("the disk counts as stalled", || status() == 503);
        }
        frozen.take_if(|_| offset == 3 << 20);
        message = next_message(&mut link);
    }
    assert!(message["done"].is_object(), "{message}");
}

#[test]
fn a_node_that_does_not_upgrade_gets_a_stream() {
    let node = Origin::answering(|asked| {
        if asked.target.contains("head_bytes") { Reply::status(400) } else { Reply::ok("{}") }
    });
    let url = node.url();
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["--url", &url, "--admin-url", &url, "import", super::SAMPLE]);
    done(command.output().unwrap());
    assert_eq!(node.count(|asked| asked.field("content-type") == Some("application/x-tar")), 1);
}

#[test]
fn a_busy_node_gets_no_stream() {
    let node = Origin::answering(|asked| {
        if asked.target.contains("head_bytes") {
            Reply::status(503).with("content-type: application/problem+json")
        } else {
            Reply::ok("{}")
        }
    });
    let url = node.url();
    let mut command = Command::new(env!("CARGO_BIN_EXE_straightway"));
    command.args(["--url", &url, "--admin-url", &url, "import", super::SAMPLE]);
    assert_refused(&command.output().unwrap(), "503");
    assert_eq!(node.count(|asked| asked.field("content-type") == Some("application/x-tar")), 0);
}
