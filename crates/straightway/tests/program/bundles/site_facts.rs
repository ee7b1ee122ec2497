//! A bundle cannot state what the operator of this site has done.
use straightway_mirrors::record::{ArtifactRecord, RecordKind, RecordedFile};
use straightway_mirrors::{Algorithm, Digest};

use super::sample::{COMMIT, offline, sha256};
use super::{bundle_of, done, folder, model_bundle, run, start};
use crate::origins::Origin;

#[test]
fn a_bundle_cannot_pass_its_version_off_as_a_rollback() {
    let dir = folder();
    let origin = Origin::start();
    let node = start(dir.path(), "cache", "32MiB", &offline(&origin.url()));
    let command = |args: &[&str], input: &[u8]| done(run(&node, dir.path(), args, input));
    command(&["import", "-", "--keep", "forever"], &model_bundle("org/m", &["listed"]));
    command(&["export", "--kept", "-o", "full"], b"");
    command(&["export", "--kept", "--since", "full", "-o", "update"], b"");

    let hex = sha256(b"other");
    let file =
        RecordedFile::new("0".to_owned(), 5, Digest::from_hex(Algorithm::Sha256, &hex).unwrap());
    let model = ArtifactRecord {
        tags: ["main".to_owned()].into(),
        files: vec![RecordedFile { blob: Some(hex), ..file }],
        is_retagged: true,
        ..ArtifactRecord::new(RecordKind::HuggingFace, "org/m".to_owned(), COMMIT.to_owned())
    };
    command(&["import", "-"], &bundle_of(model, &["other"]));
    command(&["warm", "huggingface:org/m", "--keep", "forever"], b"");
    command(&["import", "update"], b"");
    assert_eq!(node.client().get("/huggingface/org/m/resolve/main/0").unwrap().text(), "listed");
}
