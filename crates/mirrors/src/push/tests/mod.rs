//! The requests of a push, and the records of its manifests.
use http::Method;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::{PushAction, PushError, PushRequest, PushedImage, Reference, Upload};
use crate::bundle::BundleBlob;
use crate::digest::Digest;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

fn digest() -> Digest {
    BundleBlob::of(b"").digest().unwrap()
}

fn action(method: &str, target: &str) -> Option<Result<PushAction, PushError>> {
    let target =
        target.replace("DIGEST", &digest().to_string()).replace("ID", &Upload::new(7).to_string());
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    Some(PushRequest::parse(&method.parse().unwrap(), path, query)?.action)
}

fn descriptor(media_type: &str, bytes: &[u8]) -> Value {
    json!({ "mediaType": media_type, "digest": BundleBlob::of(bytes).digest_text(), "size": bytes.len() })
}

fn read(tag: &str, manifest: &Value) -> Result<PushedImage, PushError> {
    PushedImage::new(&Reference::Tag(tag.to_owned()), manifest.to_string().into())
}

#[test]
fn each_request_has_its_action() {
    use PushAction::{Append, Begin, CheckManifest, Finish, PutManifest, ReadBlob};
    let upload = Upload::new(7);
    let encoded = format!("a/blobs/uploads/ID?digest=sha256%3A{}", digest().hex());
    for (method, target, expected) in [
        ("POST", "a/blobs/uploads/", Some(Ok(Begin(None)))),
        ("POST", "a/blobs/uploads?mount=DIGEST", Some(Ok(Begin(None)))),
        (
            "POST",
            "a/blobs/uploads/?mount=DIGEST&from=b%2Fc",
            Some(Ok(Begin(Some((digest(), "b/c".into()))))),
        ),
        ("POST", "a/blobs/uploads/?mount=DIGEST&from=b/../c", Some(Ok(Begin(None)))),
        ("POST", "a/blobs/uploads/?digest=DIGEST", Some(Ok(Finish(None, digest())))),
        ("PATCH", "a/blobs/blobs/uploads/ID", Some(Ok(Append(upload)))),
        ("PATCH", "a/blobs/uploads/other", Some(Err(PushError::UnknownUpload))),
        ("PUT", &encoded, Some(Ok(Finish(Some(upload), digest())))),
        ("PUT", "a/blobs/uploads/ID", Some(Err(PushError::Digest))),
        ("PUT", "a/manifests/_v1.0-a", Some(Ok(PutManifest(Reference::Tag("_v1.0-a".into()))))),
        ("PUT", "a/manifests/sha256:wrong", Some(Err(PushError::Digest))),
        ("PUT", "A/manifests/1", Some(Err(PushError::Name))),
        ("HEAD", "a/blobs/DIGEST", Some(Ok(ReadBlob(digest())))),
        ("DELETE", "a/blobs/DIGEST", None),
        ("GET", "a/manifests/1", None),
        ("HEAD", "a/manifests/1", Some(Ok(CheckManifest(Reference::Tag("1".into()))))),
        ("HEAD", "a/manifests/sha256:wrong", None),
    ] {
        assert_eq!(action(method, target), expected, "{method} {target}");
    }
}

#[test]
fn a_chunk_must_begin_where_its_upload_ends() {
    let upload = Upload::new(7).after(10).unwrap();
    for (range, len, is_next) in [
        ("10-14", Some(5), true),
        ("bytes 10-14/*", None, true),
        ("10-14", Some(4), false),
        ("0-4", Some(5), false),
        ("", None, false),
    ] {
        assert_eq!(upload.check_next(range, len).is_ok(), is_next, "{range}");
    }
}

#[test]
fn a_manifest_that_no_bundle_could_carry_is_refused() {
    let image = |config_type| json!({ "schemaVersion": 2, "config": descriptor(config_type, b"{}"), "layers": [] });
    let layer = descriptor("application/vnd.oci.image.layer.v1.tar+gzip", b"layer");
    for (manifest, advice) in [
        (image("application/vnd.straightway.own-model.v1+json"), "import that bundle"),
        (json!({ "schemaVersion": 2, "manifests": [layer] }), "image-manifest=true"),
        (json!({ "schemaVersion": 1, "fsLayers": [] }), "format of OCI"),
    ] {
        assert!(read("1", &manifest).unwrap_err().to_string().contains(advice), "{manifest}");
    }
}

#[test]
fn an_index_needs_each_manifest_once_and_a_bounded_length_of_them() {
    let platform =
        json!({ "schemaVersion": 2, "config": descriptor("a/b", b"{}"), "layers": [] }).to_string();
    let mut entry = descriptor(MANIFEST, platform.as_bytes());
    let mut index = read("1", &json!({ "schemaVersion": 2, "manifests": [entry, entry] })).unwrap();
    let wanted = index.next_wanted().unwrap().unwrap();
    index.add(wanted, platform.into()).unwrap();
    assert_eq!(index.next_wanted(), Ok(None));
    assert_eq!(index.record("acme/app").unwrap().files.len(), 3);
    entry["size"] = (1 << 30).into();
    assert!(
        read("1", &json!({ "schemaVersion": 2, "manifests": [entry] }))
            .unwrap()
            .next_wanted()
            .is_err()
    );
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn an_upload_is_read_as_it_was_written(id: u128, lens in prop::collection::vec(any::<u64>(), 0..4)) {
        let upload = lens.into_iter().try_fold(Upload::new(id), Upload::after).unwrap();
        prop_assert_eq!(upload.to_string().parse(), Ok(upload));
    }

    #[test]
    fn no_write_names_a_repository_outside_its_path(
        path in "(a|A|\\.\\.|%2e|é|_|/|/blobs|/uploads/|/manifests/|1){0,8}",
        method in prop::sample::select(vec![Method::POST, Method::PUT, Method::DELETE]),
    ) {
        if let Some(PushRequest { name, action: Ok(_) }) = PushRequest::parse(&method, &path, "") {
            prop_assert!(path.starts_with(name) && name.split('/').all(|it| it.starts_with(char::is_alphanumeric)));
            prop_assert!(name.is_ascii() && !name.contains(['%', 'A']));
        }
    }
}
