//! The requests of the specification.
use std::io::Write as _;
use std::net::TcpStream;

use serde_json::{Value, json};
use sha2::{Digest as _, Sha512};
use straightway_testing::{random_bytes, wait_until};

use super::{pipeline, registry, route};
use crate::origins::pushes::{
    CONFIG, MANIFEST_TYPE, descriptor, digest, location, manifest_of, verdict,
};
use crate::origins::site::Site;

fn sha512(bytes: &[u8]) -> String {
    let digits: Vec<_> = Sha512::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha512:{}", digits.concat())
}

#[test]
fn chunks_are_joined_in_their_order_also_from_an_earlier_location_and_after_a_kill() {
    let registry = registry();
    let mut site = Site::connected(&route(&registry, ""));
    let blob = random_bytes(1, 300_000);
    let path = format!("blobs/{}", digest(&blob));
    let first = pipeline(&site).begin();
    let patch = |site: &Site, upload: &str, start: usize| {
        let range = format!("{start}-{}", start + 99_999);
        pipeline(site).send(
            "PATCH",
            upload,
            &[("content-range", &range)],
            &blob[start..][..100_000],
        )
    };
    assert_eq!(patch(&site, &first, 100_000).status, 416);
    location(&patch(&site, &first, 0), 202);
    assert_eq!(patch(&site, &first, 0).status, 416);
    site.kill_and_start();
    let client = pipeline(&site);
    let status = client.ask("GET", &first);
    assert_eq!(status.header("range"), Some("0-99999"));
    let last = location(&patch(&site, &location(&status, 204), 100_000), 202);
    assert_eq!(client.ask("GET", &path).status, 404);
    let end =
        client.send("PUT", &format!("{last}?digest={}", digest(&blob)), &[], &blob[200_000..]);
    assert_eq!(location(&end, 201), format!("/v2/acme/app/{path}"));
    assert!(client.ask("GET", &path).body == blob);
    assert_eq!(verdict(&client.ask("GET", &last)), (404, "BLOB_UPLOAD_UNKNOWN".into()));
}

#[test]
fn a_blob_may_be_empty_or_named_by_its_sha512() {
    let registry = registry();
    let site = Site::connected(&route(&registry, ""));
    let client = pipeline(&site);
    let [whole, chunk] = [1, 2].map(|seed| random_bytes(seed, 5000));
    location(&client.upload_as(&sha512(&whole), &whole), 201);
    let upload = location(&client.send("PATCH", &client.begin(), &[], &chunk), 202);
    location(&client.ask("PUT", &format!("{upload}?digest={}", sha512(&chunk))), 201);
    location(&client.ask("POST", &format!("blobs/uploads/?digest={}", digest(b""))), 201);
    client.upload_as(&digest(CONFIG), CONFIG);
    let mut manifest = manifest_of(b"");
    for layer in [&whole, &chunk] {
        let entry = json!({ "mediaType": "a/b", "digest": sha512(layer), "size": layer.len() });
        manifest["layers"].as_array_mut().unwrap().insert(0, entry);
    }
    let name = sha512(manifest.to_string().as_bytes());
    location(&client.put_manifest(&name, &manifest), 201);
    assert_eq!(client.pull(&name), Ok(chunk.clone()));
    assert_eq!(client.ask("HEAD", &format!("manifests/{name}")).status, 200);

    let far = Site::offline(&route(&registry, ""));
    far.run(&["import", &site.export(&["--kept"])]);
    assert_eq!(pipeline(&far).pull(&name), Ok(chunk));
}

#[test]
fn a_refusal_has_the_code_of_the_specification_and_changes_nothing() {
    let registry = registry();
    let site = Site::connected(&route(&registry, ""));
    let client = pipeline(&site);
    client.push("1", b"layer");
    let mut resized = manifest_of(b"layer");
    resized["layers"][0]["size"] = 4.into();
    let index = json!({ "schemaVersion": 2, "manifests": [descriptor(MANIFEST_TYPE, b"absent")] });
    let large = vec![0; 80 << 20];
    for (answer, status, code) in [
        (client.upload_as(&digest(b"layer"), b"other"), 400, "DIGEST_INVALID"),
        (client.upload_as(&digest(&large), &large), 403, "DENIED"),
        (client.put_manifest("1", &manifest_of(b"absent")), 400, "MANIFEST_BLOB_UNKNOWN"),
        (client.put_manifest("1", &resized), 400, "MANIFEST_BLOB_UNKNOWN"),
        (client.put_manifest("1", &index), 400, "MANIFEST_BLOB_UNKNOWN"),
        (client.put_manifest("1", &json!("text")), 400, "MANIFEST_INVALID"),
        (client.put_manifest("1", &json!("a".repeat(4 << 20))), 413, "SIZE_INVALID"),
        (client.put_manifest(&digest(b""), &manifest_of(b"layer")), 400, "DIGEST_INVALID"),
        (client.ask("DELETE", "manifests/2"), 404, "MANIFEST_UNKNOWN"),
        (client.ask("DELETE", &format!("blobs/{}", digest(b"layer"))), 405, "UNSUPPORTED"),
        (client.ask("POST", "/v2/other/app/blobs/uploads/"), 405, "UNSUPPORTED"),
    ] {
        assert_eq!(verdict(&answer), (status, code.into()), "{}", answer.text());
    }
    assert_eq!(client.pull("1"), Ok(b"layer".into()));
    assert_eq!(client.tags(), ["1"]);
    assert!(!site.run(&["ls"]).contains("upload"));
}

#[test]
fn an_upload_that_breaks_off_holds_no_room() {
    let registry = registry();
    let site = Site::connected(&route(&registry, ""));
    let client = pipeline(&site);
    let blob = random_bytes(1, 30 << 20);
    let target = format!("{}?digest={}", client.begin(), digest(&blob));
    let mut socket = TcpStream::connect(site.node.data).unwrap();
    write!(socket, "PUT {target} HTTP/1.1\r\nhost: a\r\ncontent-length: {}\r\n\r\n", blob.len())
        .unwrap();
    socket.write_all(&blob[..20 << 20]).unwrap();
    drop(socket);
    let other = random_bytes(2, 30 << 20);
    wait_until("another blob fits", || client.upload_as(&digest(&other), &other).status == 201);
    assert_eq!(client.ask("HEAD", &format!("blobs/{}", digest(&blob))).status, 404);
}

#[test]
fn a_referrer_is_listed_before_and_after_its_subject() {
    let registry = registry();
    let site = Site::connected(&route(&registry, ""));
    let client = pipeline(&site);
    let subject = descriptor(MANIFEST_TYPE, manifest_of(b"layer").to_string().as_bytes());
    let subject_digest = subject["digest"].as_str().unwrap();
    let referrers = || {
        let list = client.ask("GET", &format!("referrers/{subject_digest}")).body;
        serde_json::from_slice::<Value>(&list).unwrap()["manifests"].as_array().map(Vec::len)
    };
    assert_eq!(referrers(), Some(0));
    client.upload_as(&digest(CONFIG), CONFIG);
    let mut sbom = manifest_of(CONFIG);
    sbom["subject"] = subject.clone();
    let created = client.put_manifest(&digest(sbom.to_string().as_bytes()), &sbom);
    assert_eq!(created.header("oci-subject"), Some(subject_digest));
    assert_eq!(referrers(), Some(1));
    client.push("1", b"layer");
    assert_eq!(referrers(), Some(1));
    assert_eq!(client.ask("DELETE", "manifests/1").status, 202);
    assert_eq!(referrers(), Some(0));
}

#[test]
fn a_pushed_layer_takes_no_memory_until_it_is_pulled() {
    let registry = registry();
    let site = Site::connected(&format!("memory = '64MiB'\n{}", route(&registry, "")));
    let client = pipeline(&site);
    let resident = || site.node.stats()["memory"]["resident"].as_u64().unwrap();
    let [whole, chunk] = [1, 2].map(|seed| random_bytes(seed, 12 << 20));
    client.push("1", &whole);
    let upload = location(&client.send("PATCH", &client.begin(), &[], &chunk), 202);
    location(&client.ask("PUT", &format!("{upload}?digest={}", digest(&chunk))), 201);
    assert_eq!(resident(), 0);
    assert!(client.pull("1") == Ok(whole));
    assert!(client.ask("GET", &format!("blobs/{}", digest(&chunk))).body == chunk);
    assert!(resident() > 0);
}
