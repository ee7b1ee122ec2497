//! [`ImageManifest`]: what the manifest of an image refers to.
use std::collections::HashMap;

use serde::Deserialize;

/// The annotation by which an attestation names its image.
const ATTESTS: &str = "vnd.docker.reference.digest";

/// An index, or the manifest of one platform, in the format of OCI or of Docker's schema 2.
#[derive(Debug, Deserialize)]
pub struct ImageManifest {
    /// The manifests of an index.
    pub manifests: Option<Vec<ImagePart>>,
    /// The manifest that this manifest says something about.
    pub subject: Option<ImagePart>,
    /// The configuration of one platform.
    pub config: Option<ImagePart>,
    layers: Option<Vec<ImagePart>>,
}

/// A manifest, a configuration or a layer that a manifest refers to.
#[derive(Debug, Deserialize)]
pub struct ImagePart {
    /// The digest as the manifest spells it, unchecked.
    pub digest: String,
    /// The part's length in bytes.
    pub size: Option<u64>,
    /// The platform of a manifest.
    pub platform: Option<ImagePlatform>,
    /// Present if the content is embedded in the manifest, in which case some clients never request it.
    pub data: Option<serde::de::IgnoredAny>,
    annotations: Option<HashMap<String, String>>,
    urls: Option<Vec<String>>,
}

/// The machines on which an image runs.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct ImagePlatform {
    /// The operating system, such as `linux`.
    pub os: String,
    /// The processor architecture, such as `arm64`.
    pub architecture: String,
    /// The variant of the architecture, such as `v8`.
    pub variant: Option<String>,
}

impl ImageManifest {
    /// Whether the JSON has `manifests`, `config` or `layers`. This check is needed because unrelated JSON also deserializes successfully.
    pub fn is_known(&self) -> bool {
        self.manifests.is_some() || self.config.is_some() || self.layers.is_some()
    }

    /// The configuration and the layers, without those that clients fetch from other servers.
    pub fn blobs(&self) -> impl Iterator<Item = &ImagePart> {
        let blobs = self.config.iter().chain(self.layers.iter().flatten());
        blobs.filter(|blob| blob.urls.as_ref().is_none_or(Vec::is_empty))
    }
}

impl ImagePart {
    /// The digest of the image that this manifest makes statements about, if it is an attestation.
    pub fn attested(&self) -> Option<&str> {
        self.annotations.as_ref()?.get(ATTESTS).map(String::as_str)
    }
}

impl std::fmt::Display for ImagePlatform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        self.variant.as_ref().map_or(Ok(()), |variant| write!(f, "/{variant}"))
    }
}
