//! Unusual images that the OCI specifications allow are served at the other site.
use std::collections::BTreeMap;
use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use straightway_mirrors::Algorithm::{self, Sha256, Sha512};
use straightway_mirrors::Digest;

use super::sample::offline;
use super::{assert_refused, done, folder, run, start};
use crate::origins::{Origin, Reply};

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const LAYER_TEXT: &str = "the layer for ";

/// The descriptor and the body at each path of the repository `team/app`.
#[derive(Default, Clone)]
struct Repository(BTreeMap<String, (Value, String)>);

impl Repository {
    fn add(&mut self, algorithm: Algorithm, media_type: &str, body: String) -> Value {
        let mut hasher = Digest::zero(algorithm).hasher(None).unwrap();
        hasher.update(body.as_bytes());
        let digest = hasher.actual().to_string();
        let descriptor = json!({ "mediaType": media_type, "digest": digest, "size": body.len() });
        let action = if [MANIFEST, INDEX].contains(&media_type) { "manifests" } else { "blobs" };
        self.0.insert(path(action, &descriptor), (descriptor.clone(), body));
        descriptor
    }

    fn image(&mut self, algorithm: Algorithm, os: &str) -> Value {
        let config = self.add(algorithm, "text/plain", "{}".to_owned());
        let layer = self.add(algorithm, "text/plain", format!("{LAYER_TEXT}{os}"));
        let manifest = json!({ "schemaVersion": 2, "config": config, "layers": [layer] });
        let mut descriptor = self.add(algorithm, MANIFEST, manifest.to_string());
        descriptor["platform"] = json!({ "os": os, "architecture": "amd64" });
        descriptor
    }

    fn index(&mut self, parts: &[Value], subject: Option<&Value>) -> Value {
        let index = json!({ "schemaVersion": 2, "manifests": parts, "subject": subject });
        self.add(Sha256, INDEX, index.to_string())
    }

    fn serve(self) -> Origin {
        Origin::answering(move |asked| {
            let Some((descriptor, body)) = self.0.get(&*asked.target) else {
                return Reply::status(404);
            };
            let reply = Reply::ok(body.clone())
                .with(format!("content-type: {}", descriptor["mediaType"].as_str().unwrap()));
            match descriptor["digest"].as_str() {
                Some(digest) => reply.with(format!("docker-content-digest: {digest}")),
                None => reply,
            }
        })
    }

    /// Takes the image to an offline node, which must then have all of the repository.
    fn assert_travels(mut self, tag: &str, root: &Value, referrers: &[Value]) {
        let tagged = self.0[&path("manifests", root)].clone();
        self.0.insert(format!("/v2/team/app/manifests/{tag}"), tagged);
        let mut served = self.clone();
        let list = json!({ "schemaVersion": 2, "manifests": referrers }).to_string();
        served.0.insert(path("referrers", root), (json!({ "mediaType": INDEX }), list));
        let registry = served.serve();
        let dir = folder();
        let dir = dir.path();
        let name = format!("docker:team/app:{tag}");
        let first = start(
            dir,
            "first",
            "32MiB",
            &["--mirror".into(), format!("docker={}", registry.url())],
        );
        done(run(&first, dir, &["warm", &name, "--platform", "linux/amd64", "--keep", "1d"], b""));
        done(run(&first, dir, &["export", &name, "-o", "bundle"], b""));

        let other = start(dir, "other", "32MiB", &offline(&registry.url()));
        let mut damaged = fs::read(dir.join("bundle")).unwrap();
        let layer =
            damaged.windows(LAYER_TEXT.len()).position(|bytes| bytes == LAYER_TEXT.as_bytes());
        damaged[layer.unwrap()] ^= 1;
        assert_refused(&run(&other, dir, &["import", "-"], &damaged), "digest");
        done(run(&other, dir, &["import", "bundle"], b""));
        for (target, (_, body)) in &self.0 {
            assert_eq!(other.client().get(target).unwrap().text(), body.as_str(), "{target}");
        }
        let listed = other.client().get(&path("referrers", root)).unwrap().json();
        assert_eq!(listed["manifests"].as_array().unwrap().len(), referrers.len());
        let entry = format!("blobs/{}", root["digest"].as_str().unwrap().replace(':', "/"));
        done(
            Command::new("tar").current_dir(dir).args(["-tf", "bundle", &entry]).output().unwrap(),
        );
    }
}

fn path(action: &str, descriptor: &Value) -> String {
    format!("/v2/team/app/{action}/{}", descriptor["digest"].as_str().unwrap())
}

#[test]
fn a_tag_may_begin_with_underscores() {
    let mut repository = Repository::default();
    let image = repository.image(Sha256, "linux");
    repository.assert_travels("__.1", &image, &[]);
}

#[test]
fn a_referrer_may_be_an_index_for_other_platforms_or_for_none() {
    let mut repository = Repository::default();
    let image = repository.image(Sha256, "linux");
    let report = repository.image(Sha256, "unknown");
    let inner = repository.index(&[report], None);
    let referrers = [repository.index(&[inner], Some(&image)), repository.index(&[], Some(&image))];
    repository.assert_travels("1", &image, &referrers);
}

#[test]
fn manifests_and_layers_may_be_named_by_sha512() {
    let mut repository = Repository::default();
    let image = repository.image(Sha512, "linux");
    repository.assert_travels("1", &image, &[]);
}

#[test]
fn the_signature_of_a_shared_platform_outlasts_either_image() {
    let mut repository = Repository::default();
    let [shared, other, signature] =
        ["linux", "windows", "signature"].map(|os| repository.image(Sha256, os));
    let signature_tag = shared["digest"].as_str().unwrap().replace(':', "-") + ".sig";
    let one = repository.index(std::slice::from_ref(&shared), None);
    let two = repository.index(&[shared, other], None);
    let path_of = |tag: &str| format!("/v2/team/app/manifests/{tag}");
    for (tag, root) in [("1", one), ("2", two), (&signature_tag, signature)] {
        repository.0.insert(path_of(tag), repository.0[&path("manifests", &root)].clone());
    }
    let registry = repository.serve();
    let dir = folder();
    let dir = dir.path();
    let mirror = ["--mirror".into(), format!("docker={}", registry.url())];
    let first = start(dir, "first", "32MiB", &mirror);
    let names = ["docker:team/app:1", "docker:team/app:2"];
    done(run(&first, dir, &["warm", names[0], names[1], "--platform", "linux/amd64"], b""));
    let bundle = done(run(&first, dir, &["export", "docker:", "-o", "-"], b""));
    let second = start(dir, "second", "32MiB", &offline(&registry.url()));
    for name in names {
        done(run(&second, dir, &["import", "-", "--keep", "forever"], &bundle));
        done(run(&second, dir, &["rm", name], b""));
        assert_eq!(second.client().get(&path_of(&signature_tag)).unwrap().status, 200, "{name}");
    }
}
