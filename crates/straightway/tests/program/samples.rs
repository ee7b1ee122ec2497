//! Cache files and a cluster folder that earlier builds wrote, each with a manifest of what must be served from them.
//!
//! `fixtures/upgrade` holds them, packed by GNU tar and zstd.
#![allow(unreachable_pub, reason = "a module of each test binary")]
use std::fs::{self, File, Permissions};
use std::io::Read;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use percent_encoding::percent_decode_str;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use crate::process::{Client, Node};

const BLOCK: usize = 512;

/// A folder with `cache`, and `cache.data` if a member of a cluster wrote it.
pub struct Sample {
    folder: TempDir,
    manifest: Value,
}

impl Sample {
    /// Unpacks `NAME.tar.zst` to a new folder.
    pub fn unpack(name: &str) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let place = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/upgrade");
        let archive = File::open(place.join(format!("{name}.tar.zst"))).expect("the archive");
        let archive = zstd::Decoder::new(archive).expect("zstd");
        unpack(archive, folder.path());
        let manifest = fs::read(place.join(format!("{name}.json"))).expect("the manifest");
        Self { folder, manifest: serde_json::from_slice(&manifest).expect("JSON") }
    }

    pub fn cache(&self) -> PathBuf {
        self.folder.path().join("cache")
    }

    /// The size that the cache was made with.
    pub fn size(&self) -> &str {
        text(&self.manifest, "size")
    }

    /// Objects that have this tag.
    pub fn tagged(&self, tag: &str) -> usize {
        self.stored().filter(|object| tags(object).contains(&tag)).count()
    }

    /// Asserts that the node serves and lists all objects as they were stored, and no others.
    pub fn verify(&self, node: &Node) {
        let mut client = node.client();
        for object in self.objects() {
            let key = text(object, "key");
            let answer = client.get(&format!("/{key}")).expect("an answer");
            assert_eq!(answer.status, object["status"], "{key}");
            if answer.status != 200 {
                continue;
            }
            assert_eq!(answer.body.len() as u64, object["size"], "{key}");
            assert_eq!(HEXLOWER.encode(&Sha256::digest(&answer.body)), object["sha256"], "{key}");
            for name in ["etag", "content-type", "cache-control"] {
                let stored = object[name].as_str();
                assert!(stored.is_none() || answer.header(name) == stored, "{key}: {answer:?}");
            }
            assert!(answer.header("last-modified").is_some(), "{key}: {answer:?}");
        }
        let mut admin = Client::connect(node.admin).expect("it accepts");
        let listed = admin.get("/api/objects?limit=1000").expect("a list").body;
        let listed: Value = serde_json::from_slice(&listed).expect("JSON");
        let listed = listed["objects"].as_array().expect("objects");
        let mut listed: Vec<_> =
            listed.iter().map(|object| (text(object, "key").to_owned(), tags(object))).collect();
        let decoded = |key| percent_decode_str(key).decode_utf8().expect("text").into_owned();
        let mut stored: Vec<_> =
            self.stored().map(|object| (decoded(text(object, "key")), tags(object))).collect();
        listed.sort();
        stored.sort();
        assert_eq!(listed, stored);
    }

    fn objects(&self) -> &[Value] {
        self.manifest["objects"].as_array().expect("objects")
    }

    fn stored(&self) -> impl Iterator<Item = &Value> {
        self.objects().iter().filter(|object| object["status"] == 200)
    }
}

fn text<'a>(value: &'a Value, name: &str) -> &'a str {
    value[name].as_str().expect("text")
}

fn tags(object: &Value) -> Vec<&str> {
    let tags = object["tags"].as_array().expect("tags");
    let mut tags: Vec<_> = tags.iter().map(|tag| tag.as_str().expect("text")).collect();
    tags.sort_unstable();
    tags
}

/// Unpacks files and folders of a tar archive, sparse ones among them, and leaves holes where there are only zeros.
fn unpack(mut archive: impl Read, to: &Path) {
    let mut header = [0; BLOCK];
    loop {
        archive.read_exact(&mut header).expect("a header");
        if header.iter().all(|byte| *byte == 0) {
            return;
        }
        let name = header[..100].split(|byte| *byte == 0).next().expect("a name");
        let path = to.join(std::str::from_utf8(name).expect("text"));
        let len = number(&header[124..136]);
        match header[156] {
            b'5' => fs::create_dir_all(&path).expect("a folder"),
            b'0' => write(&mut archive, &path, len, &[(0, len)]),
            b'S' => {
                let map = header[386..482].as_chunks::<24>().0.iter();
                let map = map.map(|part| (number(&part[..12]), number(&part[12..])));
                write(&mut archive, &path, number(&header[483..495]), &map.collect::<Vec<_>>());
            }
            kind => panic!("{}: entries of kind {kind} are not known", path.display()),
        }
        let mode = u32::try_from(number(&header[100..108])).expect("a mode");
        fs::set_permissions(&path, Permissions::from_mode(mode)).expect("its mode");
        let len = usize::try_from(len).expect("it fits");
        let padding = len.next_multiple_of(BLOCK) - len;
        archive.read_exact(&mut header[..padding]).expect("padding");
    }
}

fn number(octal: &[u8]) -> u64 {
    let digits = octal.iter().filter(|byte| byte.is_ascii_digit());
    digits.fold(0, |number, digit| number * 8 + u64::from(digit - b'0'))
}

/// Writes a file of `len` bytes whose parts, by offset and length, follow each other in the archive.
fn write(archive: &mut impl Read, path: &Path, len: u64, parts: &[(u64, u64)]) {
    const CHUNK: usize = 64 * 1024;
    let file = File::create(path).expect("a file");
    file.set_len(len).expect("its length");
    let mut chunk = vec![0; CHUNK];
    let zeros = vec![0; CHUNK];
    for &(mut at, len) in parts {
        let end = at + len;
        while at < end {
            let some = usize::try_from(end - at).expect("small").min(CHUNK);
            archive.read_exact(&mut chunk[..some]).expect("its bytes");
            if chunk[..some] != zeros[..some] {
                file.write_all_at(&chunk[..some], at).expect("written");
            }
            at += some as u64;
        }
    }
}
