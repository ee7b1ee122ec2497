//! The import of a folder computes each SHA-256 once. A relay between the command and the node watches and alters the answers.
#![cfg(target_os = "linux")]
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use straightway_artifacts::bundle::{Blake3, Blake3Hasher, SealKey};
use tempfile::TempDir;

use super::sample::sha256;
use super::{assert_refused, done, folder, model_bundle};
use crate::origins::Origin;
use crate::origins::site::Site;
use crate::support::pattern;

const FOLDER: &[&str] = &["m", "--as", "huggingface:org/m"];
const LEN: usize = 2_200_000;

struct Setup {
    site: Site,
    dir: TempDir,
    weights: Vec<u8>,
    /// Takes the place of the node's `key_path`.
    key_path: Option<&'static str>,
    _hub: Origin,
}

impl Setup {
    fn new() -> Self {
        let hub = Origin::start();
        let site = Site::offline(&format!(
            "[[route]]\nmirror = 'huggingface'\norigin = '{}'\n",
            hub.url()
        ));
        let setup =
            Self { site, dir: folder(), weights: pattern(1, LEN), key_path: None, _hub: hub };
        fs::create_dir(setup.dir.path().join("m")).unwrap();
        setup.write("m/0", &setup.weights);
        setup
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        fs::write(self.dir.path().join(name), bytes).unwrap();
    }

    fn serves(&self, bytes: &[u8]) -> bool {
        self.site.get("/huggingface/org/m/resolve/main/0").body == bytes
    }

    /// Runs `import`, and shows `alter` each part that the node reads, with the command's answer.
    fn import(&self, words: &[&str], mut alter: impl FnMut(&Value, &mut Vec<u8>)) -> Output {
        let relay = TcpListener::bind("127.0.0.1:0").unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_straightway"))
            .args(["--url", &self.site.node.data.to_string()])
            .args(["--admin-url", &relay.local_addr().unwrap().to_string(), "import"])
            .args(words)
            .current_dir(&self.dir)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut command = BufReader::new(relay.accept().unwrap().0);
        let mut node = BufReader::new(TcpStream::connect(self.site.node.admin).unwrap());
        pass_head(&mut command, node.get_ref());
        pass_head(&mut node, command.get_ref());
        loop {
            let mut message: Value = (&mut node).lines().next().unwrap().unwrap().parse().unwrap();
            if let Some((path, other)) =
                message.pointer_mut("/read/part/seal/key_path").zip(self.key_path)
            {
                *path = other.into();
            }
            command.get_ref().write_all(format!("{message}\n").as_bytes()).unwrap();
            if let Some(len) = message["read"]["len"].as_u64() {
                let mut answer = vec![0; len.try_into().unwrap()];
                command.read_exact(&mut answer).unwrap();
                alter(&message["read"]["part"], &mut answer);
                node.get_ref().write_all(&answer).unwrap();
            } else if message != "working" {
                break;
            }
        }
        child.wait_with_output().unwrap()
    }

    /// Imports `other` in place of the hashed bytes, with the seal that `seal` makes from the node's key.
    fn import_swapped(&self, other: &[u8], seal: impl Fn(SealKey) -> Vec<u8>) -> Output {
        self.write("m/0", &self.weights);
        self.import(FOLDER, |part, answer| {
            if let Some(key) = key_of(part) {
                self.write("m/0", other);
                *answer = seal(key);
            }
        })
    }
}

fn pass_head(from: &mut BufReader<TcpStream>, mut to: &TcpStream) {
    let lines: Vec<_> =
        from.lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    write!(to, "{}\r\n\r\n", lines.join("\r\n")).unwrap();
}

fn key_of(part: &Value) -> Option<SealKey> {
    Some(SealKey(fs::read(part["seal"]["key_path"].as_str()?).unwrap().try_into().unwrap()))
}

fn blake3(bytes: &[u8]) -> Blake3 {
    Blake3Hasher::new().update(bytes).finalize()
}

#[test]
fn a_file_is_sealed_and_sent_only_once() {
    let setup = Setup::new();
    let mut hashes = Vec::new();
    done(setup.import(FOLDER, |part, answer| {
        hashes.extend(key_of(part).map(|key| key.open(&sha256(&setup.weights), answer)));
    }));
    assert_eq!(hashes, [Some(blake3(&setup.weights))]);
    assert!(setup.serves(&setup.weights));
    for words in [FOLDER, &["m", "--as", "huggingface:org/copy"]] {
        done(setup.import(words, |part, _| assert!(part["blob"].is_null())));
    }
}

#[test]
fn bytes_that_change_after_the_hash_are_not_stored() {
    let setup = Setup::new();
    let rewritten = setup.import(FOLDER, |_, _| setup.write("m/0", &pattern(2, LEN)));
    assert_refused(&rewritten, "/0\" does not have the digest");
    setup.write("m/0", &setup.weights);
    let damaged = setup.import(FOLDER, |_, answer| {
        if answer.len() == LEN % (1 << 20) {
            *answer.last_mut().unwrap() ^= 1;
        }
    });
    assert_refused(&damaged, "digest");
    done(setup.import(FOLDER, |_, _| ()));
    assert!(setup.serves(&setup.weights));
}

#[test]
fn only_a_seal_with_the_key_and_for_that_digest_replaces_the_sha256() {
    let setup = Setup::new();
    let hex = sha256(&setup.weights);
    let other = pattern(2, LEN);
    let hash = blake3(&other);
    assert_refused(
        &setup.import_swapped(&other, |_| SealKey::default().seal(&hex, &hash)),
        "digest",
    );
    assert_refused(&setup.import_swapped(&other, |key| key.seal(&sha256(&other), &hash)), "digest");
    let edited = |key: SealKey| {
        [&hash.as_bytes()[..], &key.seal(&hex, &blake3(&setup.weights))[32..]].concat()
    };
    assert_refused(&setup.import_swapped(&other, edited), "digest");
    // Only a false statement can show that the node computes no SHA-256.
    done(setup.import_swapped(&other, |key| key.seal(&hex, &hash)));
}

#[test]
fn a_command_without_the_key_imports_without_seals() {
    for key_path in ["absent", "m/0"] {
        let setup = Setup { key_path: Some(key_path), ..Setup::new() };
        done(setup.import(FOLDER, |part, answer| {
            assert!(part["seal"].is_null() || *answer == [0; SealKey::SEAL_BYTES]);
        }));
        assert!(setup.serves(&setup.weights));
    }
}

#[test]
fn a_bundle_has_no_seals() {
    let setup = Setup::new();
    setup.write("m.tar", &model_bundle("org/m", &[&setup.weights]));
    done(setup.import(&["m.tar"], |part, _| assert!(part["seal"].is_null())));
}
