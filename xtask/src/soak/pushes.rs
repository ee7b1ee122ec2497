//! Pushes one build of an image after the other, and checks that the nodes serve the newest ones and list no older ones.
use std::time::Instant;

use serde_json::{Value, json};
use straightway_testing::http::{Answer, Client};
use straightway_testing::{DescribedBody, Random};

use super::deployment::{Deployment, KEEP_LAST, OWN_IMAGE};
use super::report::Report;
use crate::digest::sha256;

const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
/// A blob that all builds share, so the removal of one build must leave it.
const CONFIG: &[u8] = b"{}";
const LAYER_LENGTHS: [usize; 4] = [100, 70_000, 300_000, 2_000_000];

/// A client that sends each request to any node. A build's tag is its number.
struct Pipeline<'a> {
    deployment: &'a Deployment,
    report: &'a Report,
    random: Random,
    /// When the current push began. Trouble since then may have lost its uploads.
    began: Instant,
}

pub(super) fn run(deployment: &Deployment, report: &Report, random: Random) {
    let mut pipeline = Pipeline { deployment, report, random, began: Instant::now() };
    let mut newest = 0;
    while report.pause_about(1000, &mut pipeline.random) {
        // A failed push is repeated, and may have taken effect. So it may have displaced the oldest build.
        let is_pushed = pipeline.push(newest + 1).is_some();
        if is_pushed {
            newest += 1;
            report.count("images pushed");
            pipeline.check_tags(newest);
        }
        let age = pipeline.random.below(KEEP_LAST - u64::from(!is_pushed));
        if age < newest && pipeline.pull(newest - age).is_some() {
            report.count("pushed images checked");
        }
    }
}

impl Pipeline<'_> {
    fn push(&mut self, build: u64) -> Option<()> {
        self.began = Instant::now();
        for blob in [CONFIG, &layer(build)] {
            let begun = self.send("POST", &path("blobs/uploads/"), &[], 202)?;
            let mut upload = begun.header("location").unwrap_or_default().to_owned();
            // A node stores the bytes of a `PATCH` in another way than those of a `PUT`.
            let (chunk, rest) = blob.split_at(self.random.one_of(&[0, blob.len() / 2, blob.len()]));
            if !chunk.is_empty() {
                let patched = self.send("PATCH", &upload, chunk, 202)?;
                patched.header("location").unwrap_or_default().clone_into(&mut upload);
            }
            self.send("PUT", &format!("{upload}?digest={}", digest(blob)), rest, 201)?;
        }
        self.send("PUT", &path(&format!("manifests/{build}")), &manifest(build), 201).map(drop)
    }

    fn send(&mut self, method: &str, target: &str, body: &[u8], status: u16) -> Option<Answer> {
        let Self { deployment, report, began, .. } = *self;
        let node = deployment.pick(&mut self.random);
        let is_manifest = target.contains("/manifests/");
        let media_type = if is_manifest { MANIFEST_TYPE } else { "application/octet-stream" };
        let result = Client::connect(node.data).and_then(|mut client| {
            client.request(method, target, &[("content-type", media_type)], Some(body))
        });
        // A purge of everything spares the images, but not the uploads for the next one.
        let lacks_upload = result.as_ref().is_ok_and(|answer| {
            matches!(answer.status, 400 | 404)
                || answer.status == 403
                    && String::from_utf8_lossy(&answer.body).contains("evicted or purged")
        });
        if lacks_upload && deployment.kept.may_be_purged_since(began) {
            report.count("pushes that met a purge of all");
            return None;
        }
        let what = format_args!("{method} {target} to {}", node.name);
        deployment.accept(result, &[status], began, what, report)
    }

    fn pull(&mut self, build: u64) -> Option<()> {
        let blob = |bytes: Vec<u8>| (format!("blobs/{}", digest(&bytes)), bytes);
        let by_tag = (format!("manifests/{build}"), manifest(build));
        for (target, expected) in [by_tag, blob(CONFIG.to_vec()), blob(layer(build))] {
            let (answer, what) = self.get(&target)?;
            if answer.body != expected {
                self.report.violation("wrong pushed image", what);
                return None;
            }
        }
        Some(())
    }

    /// Checks the tags right after the push of `newest`.
    fn check_tags(&mut self, newest: u64) {
        let kept: Vec<u64> = (newest.saturating_sub(KEEP_LAST) + 1..=newest).collect();
        let Some((answer, what)) = self.get("tags/list") else { return };
        let list: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let tags = list["tags"].as_array().into_iter().flatten();
        let mut builds: Vec<u64> =
            tags.map(|tag| tag.as_str().and_then(|tag| tag.parse().ok()).unwrap_or(0)).collect();
        builds.sort_unstable();
        // A removal that fails is left to the next push. On a busy machine, a majority may miss one deadline without any trouble.
        let is_in_time = builds.len() <= kept.len() + usize::from(self.deployment.is_cluster());
        if !(builds.ends_with(&kept)
            && (is_in_time || self.deployment.was_troubled_since(self.began)))
        {
            self.report.violation("wrong tags", format_args!("{what}: {builds:?}, not {kept:?}"));
        }
        self.report
            .add("pushes after which an old build stayed", (builds.len() > kept.len()).into());
    }

    /// Returns the answer, and a description of the request.
    fn get(&mut self, target: &str) -> Option<(Answer, String)> {
        let node = self.deployment.pick(&mut self.random);
        let began = Instant::now();
        let result = Client::connect(node.data).and_then(|mut client| {
            client.request("GET", &path(target), &[("accept", MANIFEST_TYPE)], None)
        });
        let what = format!("{} at {}", path(target), node.name);
        let answer = self.deployment.accept(result, &[200, 404], began, &what, self.report)?;
        // Not even trouble excuses the loss of a pushed image.
        if answer.status == 404 {
            self.report.violation("not found", what);
            return None;
        }
        Some((answer, what))
    }
}

fn path(target: &str) -> String {
    format!("/v2/{OWN_IMAGE}/{target}")
}

fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", sha256(bytes))
}

fn layer(build: u64) -> Vec<u8> {
    DescribedBody::new(&format!("layer{build}"), 1)
        .part(0, Random::new(build).one_of(&LAYER_LENGTHS))
}

fn manifest(build: u64) -> Vec<u8> {
    let descriptor = |kind: &str, blob: &[u8]| {
        let media_type = format!("application/vnd.oci.image.{kind}");
        json!({ "mediaType": media_type, "digest": digest(blob), "size": blob.len() })
    };
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST_TYPE,
        "config": descriptor("config.v1+json", CONFIG),
        "layers": [descriptor("layer.v1.tar", &layer(build))],
    });
    manifest.to_string().into_bytes()
}
