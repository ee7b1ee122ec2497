//! The images that a pipeline pushes, with their SBOMs and signatures.
use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use straightway_testing::random_bytes;

use super::catalog::{MANIFEST_TYPE, sha256};

pub(crate) const IMAGE: &str = "acme/app";
pub(crate) const BUILDS: u8 = 5;
const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";
const LAYER_BYTES: usize = 40_000;
/// More than a quarter of a cache, so a cluster stripes it.
const LARGE_LAYER_BYTES: usize = 2_200_000;

/// Each check of a site needs all digests many times, and a digest costs the making and hashing of all layers.
static CONTENTS: Mutex<BTreeMap<Artifact, Content>> = Mutex::new(BTreeMap::new());

/// All builds share their first layer. The odd ones have two platforms, and share the first. The last one has a large layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Artifact {
    Build(u8),
    /// A referrer of a build.
    Sbom(u8),
    /// The signature of a build under the tag of cosign, in one of its editions.
    Signature(u8, u8),
}

/// The files of an artifact, in the order of its push.
#[derive(Debug, Clone, Default)]
pub(crate) struct Content {
    pub(crate) blobs: Vec<Bytes>,
    /// The last one is the artifact's own.
    pub(crate) manifests: Vec<Bytes>,
}

pub(crate) fn digest_of(bytes: &[u8]) -> String {
    format!("sha256:{}", sha256(bytes))
}

impl Artifact {
    /// The number of the build that it is, or belongs to.
    pub(crate) fn build(self) -> u8 {
        let (Self::Build(number) | Self::Sbom(number) | Self::Signature(number, _)) = self;
        number
    }

    pub(crate) fn digest(self) -> String {
        digest_of(self.content().manifests.last().expect("a manifest"))
    }

    pub(crate) fn signature_tag(self) -> Option<String> {
        let Self::Signature(number, _) = self else { return None };
        Some(Self::Build(number).digest().replace(':', "-") + ".sig")
    }

    pub(crate) fn content(self) -> Content {
        CONTENTS.lock().entry(self).or_insert_with(|| self.make_content()).clone()
    }

    fn make_content(self) -> Content {
        let mut content = Content::default();
        let seed = 10 * u64::from(self.build());
        let layer = |seed, len| Bytes::from(random_bytes(7000 + seed, len));
        let base = layer(9, LAYER_BYTES);
        match self {
            Self::Build(number) if number % 2 == 1 => {
                let platforms = [("amd64", 8), ("arm64", seed)].map(|(architecture, seed)| {
                    let mut platform =
                        content.add_image(&[base.clone(), layer(seed, LAYER_BYTES)], None);
                    platform["platform"] = json!({ "os": "linux", "architecture": architecture });
                    platform
                });
                content.add_manifest(INDEX_TYPE, json!({ "manifests": platforms }));
            }
            Self::Build(number) => {
                let len = if number + 1 == BUILDS { LARGE_LAYER_BYTES } else { LAYER_BYTES };
                content.add_image(&[base, layer(seed, len)], None);
            }
            Self::Sbom(number) => {
                let subject =
                    Self::Build(number).make_content().manifests.pop().expect("a manifest");
                content.add_image(&[layer(seed + 1, 500)], Some(describe(MANIFEST_TYPE, &subject)));
            }
            Self::Signature(_, edition) => {
                content.add_image(&[layer(seed + 2 + u64::from(edition), 300)], None);
            }
        }
        content
    }
}

impl Content {
    fn add_image(&mut self, layers: &[Bytes], subject: Option<Value>) -> Value {
        let config = Bytes::from_static(b"{}");
        let described: Vec<_> = layers.iter().map(|it| describe("application/x-tar", it)).collect();
        let mut fields =
            json!({ "config": describe("application/json", &config), "layers": described });
        if let Some(subject) = subject {
            fields["subject"] = subject;
        }
        self.blobs.extend(layers.iter().cloned().chain([config]));
        self.add_manifest(MANIFEST_TYPE, fields)
    }

    fn add_manifest(&mut self, media_type: &str, mut fields: Value) -> Value {
        (fields["schemaVersion"], fields["mediaType"]) = (2.into(), media_type.into());
        describe(media_type, self.manifests.push_mut(fields.to_string().into()))
    }
}

fn describe(media_type: &str, bytes: &[u8]) -> Value {
    json!({ "mediaType": media_type, "digest": digest_of(bytes), "size": bytes.len() })
}
