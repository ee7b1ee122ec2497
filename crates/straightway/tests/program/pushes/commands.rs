//! What the operator's commands and settings make of pushed images.
use std::fs;

use serde_json::json;

use super::{IMAGE, pipeline, registry, route};
use crate::origins::pushes::{MANIFEST_TYPE, descriptor, digest, location, manifest_of};
use crate::origins::site::Site;

const PRUNE: [&str; 5] = ["prune", "--keep-last", "1", "--yes", "docker:acme/app"];

#[test]
fn keep_last_leaves_the_newest_builds_and_the_releases() {
    let registry = registry();
    let site = Site::connected(&route(&registry, "keep_last = 2\nkeep_tags = 'v*'"));
    let client = pipeline(&site);
    for (tag, layer) in [("v1", "0"), ("a", "1"), ("b", "2"), ("c", "1"), ("d", "3")] {
        client.push(tag, layer.as_bytes());
    }
    assert_eq!(client.tags(), ["a", "c", "d", "v1"]);
    assert!(site.run(&["history", "docker:acme/app"]).contains("pruned"));
}

#[test]
fn only_untag_takes_tagged_builds_and_no_platform_of_an_index_that_stays() {
    let registry = registry();
    let site = Site::connected(&route(&registry, "keep_tags = 'v*'"));
    let client = pipeline(&site);
    for tag in ["v1", "old", "new-amd64", "new-arm64"] {
        client.push(tag, tag.as_bytes());
    }
    let platforms = ["new-amd64", "new-arm64"]
        .map(|tag| descriptor(MANIFEST_TYPE, manifest_of(tag.as_bytes()).to_string().as_bytes()));
    location(
        &client.put_manifest("new", &json!({ "schemaVersion": 2, "manifests": platforms })),
        201,
    );
    site.run(&PRUNE);
    site.run(&["prune", "--untag", "--keep-last", "1", "--yes", "docker:acme/"]);
    site.run(&[&PRUNE[..], &["--untag", "--dry-run"]].concat());
    assert_eq!(client.tags().len(), 5);
    let plan = site.run(&[&PRUNE[..], &["--untag"]].concat());
    assert!(plan.contains("belongs to docker:acme/app@"), "{plan}");
    assert_eq!(client.tags(), ["new", "new-amd64", "new-arm64", "v1"]);
}

#[test]
fn keep_tags_of_any_route_to_the_same_images_spares_a_release() {
    let registry = registry();
    let retaining = route(&registry, "keep_last = 1\nkeep_tags = 'v*'");
    let site = Site::connected(&(route(&registry, "host = 'other.example'\n") + &retaining));
    let client = pipeline(&site);
    for tag in ["v1", "a", "b"] {
        client.push(tag, tag.as_bytes());
    }
    assert_eq!(client.tags(), ["b", "v1"]);
}

#[test]
fn a_referrer_with_a_tag_is_no_build_and_stays_with_its_subject() {
    let registry = registry();
    let site = Site::connected(&route(&registry, "keep_last = 1\nkeep_tags = 'v*'"));
    let client = pipeline(&site);
    for tag in ["v1", "a", "b"] {
        client.push(tag, tag.as_bytes());
        let mut sbom = manifest_of(tag.as_bytes());
        sbom["subject"] = descriptor(MANIFEST_TYPE, sbom.to_string().as_bytes());
        location(&client.put_manifest(&format!("of-{tag}"), &sbom), 201);
    }
    assert_eq!(client.tags(), ["b", "of-b", "of-v1", "v1"]);
}

#[test]
fn prune_without_untag_takes_no_former_build_that_its_plan_does_not_show() {
    let registry = registry();
    let site = Site::connected(&route(&registry, ""));
    let client = pipeline(&site);
    let platform = client.push("latest", b"first");
    let platforms = [descriptor(MANIFEST_TYPE, manifest_of(b"first").to_string().as_bytes())];
    let index = json!({ "schemaVersion": 2, "manifests": platforms });
    location(&client.put_manifest("latest", &index), 201);
    client.push("latest", b"last");
    assert!(!site.run(&PRUNE).contains(&platform));
    assert_eq!(client.pull(&digest(index.to_string().as_bytes())), Err(404));
    assert_eq!(client.pull(&platform), Ok(b"first".into()));
}

#[test]
fn a_setting_of_retention_that_cannot_work_is_named() {
    let registry = registry();
    let site = Site::connected(&route(&registry, ""));
    for (settings, advice) in [
        (route(&registry, "keep_last = 0"), "write 1 or more"),
        (route(&registry, "keep_tags = 'acme/app:v*'"), "without its image"),
        (route(&registry, "keep_last = 1").replace("docker", "npm"), "needs mirror = \"docker\""),
        (
            route(&registry, "keep_last = 1").replace("own_names", "allow"),
            "no effect without own_names",
        ),
    ] {
        site.edit_settings(|_| settings);
        let output = site.try_run(&["reload"]);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(printed.contains(advice), "{printed}");
    }
}

#[test]
fn a_later_signature_replaces_one_that_has_come_in_a_bundle() {
    let registry = registry();
    let near = Site::connected(&route(&registry, ""));
    let far = Site::offline(&route(&registry, ""));
    let tag = pipeline(&near).push("1", b"layer").replace(':', "-") + ".sig";
    for signature in ["first", "second"] {
        pipeline(&near).push(&tag, signature.as_bytes());
        far.run(&["import", &near.export(&["--kept"])]);
    }
    pipeline(&far).push(&tag, b"third");
    near.run(&["import", &far.export(&["--kept"])]);
    for site in [near, far] {
        assert_eq!(pipeline(&site).pull(&tag), Ok(b"third".into()));
        assert_eq!(site.run(&["ls", "docker:"]).matches(IMAGE).count(), 1);
        site.run(&["verify", "docker:acme/app"]);
        pipeline(&site).push("2", b"other");
        site.run(&[&PRUNE[..], &["--untag"]].concat());
        assert_eq!(pipeline(&site).tags(), ["2"]);
        assert_eq!(site.run(&["ls", "docker:"]).matches(IMAGE).count(), 1);
    }
}

#[test]
fn an_image_that_is_named_with_the_address_of_the_node_is_imported_without_it() {
    let registry = registry();
    let site = Site::connected(&format!(
        "public_url = 'https://cache.example:8443'\n{}",
        route(&registry, "")
    ));
    let folder = tempfile::tempdir().unwrap();
    let manifest = manifest_of(b"layer").to_string();
    fs::create_dir_all(folder.path().join("blobs/sha256")).unwrap();
    for blob in [manifest.as_str(), "{}", "layer"] {
        let name = format!("blobs/{}", digest(blob.as_bytes()).replace(':', "/"));
        fs::write(folder.path().join(name), blob).unwrap();
    }
    fs::write(folder.path().join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).unwrap();
    let listener = format!("localhost:{}", site.node.data.port());
    for (address, tag) in
        [("cache.example:8443", "1"), (&listener, "2"), ("cache.example:5000", "other")]
    {
        let mut root = descriptor(MANIFEST_TYPE, manifest.as_bytes());
        root["annotations"] =
            json!({ "io.containerd.image.name": format!("{address}/{IMAGE}:{tag}") });
        let index = json!({ "schemaVersion": 2, "manifests": [root] });
        fs::write(folder.path().join("index.json"), index.to_string()).unwrap();
        let saved = tempfile::NamedTempFile::new().unwrap();
        let mut archive = tar::Builder::new(saved.as_file());
        archive.append_dir_all("", folder.path()).unwrap();
        archive.finish().unwrap();
        site.try_run(&["import", saved.path().to_str().unwrap()]);
    }
    assert_eq!(pipeline(&site).tags(), ["1", "2"]);
}
