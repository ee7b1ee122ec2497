//! [`ImageManifest`]: what the manifest of an image refers to.
use std::collections::HashMap;

use serde::Deserialize;

/// The annotation that holds the digest of the image to which an attestation belongs.
const ATTESTATION_ANNOTATION: &str = "vnd.docker.reference.digest";
const CHART_CONFIG: &str = "application/vnd.cncf.helm.config.v1+json";
const CHART_ARCHIVE: &str = "application/vnd.cncf.helm.chart.content.v1.tar+gzip";

/// A multi-platform image index or a single-platform image manifest, in OCI or Docker schema 2 format.
#[derive(Debug, Deserialize)]
pub struct ImageManifest {
    /// The child manifests, if this is an image index.
    pub manifests: Option<Vec<ImageDescriptor>>,
    /// The manifest to which this one is attached, such as the image that a signature signs.
    pub subject: Option<ImageDescriptor>,
    /// The image's config blob, if this is a single-platform manifest.
    pub config: Option<ImageDescriptor>,
    layers: Option<Vec<ImageDescriptor>>,
}

/// A manifest, a configuration or a layer that a manifest refers to.
#[derive(Debug, Deserialize)]
pub struct ImageDescriptor {
    /// The digest exactly as written in the manifest. It has not been validated.
    pub digest: String,
    /// The length in bytes of the manifest, configuration or layer.
    pub size: Option<u64>,
    /// The platform of a manifest.
    pub platform: Option<ImagePlatform>,
    /// Present if the content is embedded in the manifest, in which case some clients never request it.
    pub data: Option<serde::de::IgnoredAny>,
    #[serde(rename = "mediaType")]
    media_type: Option<String>,
    annotations: Option<HashMap<String, String>>,
    urls: Option<Vec<String>>,
}

/// The operating system and processor architecture that an image is built for.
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
    pub fn has_manifest_fields(&self) -> bool {
        self.manifests.is_some() || self.config.is_some() || self.layers.is_some()
    }

    /// The configuration and the layers, without those that clients fetch from other servers.
    pub fn blobs(&self) -> impl Iterator<Item = &ImageDescriptor> {
        let blobs = self.config.iter().chain(self.layers.iter().flatten());
        blobs.filter(|blob| blob.urls.as_ref().is_none_or(Vec::is_empty))
    }

    /// Whether this is the manifest of a Helm chart.
    pub fn is_chart(&self) -> bool {
        self.config.iter().any(|config| config.media_type.as_deref() == Some(CHART_CONFIG))
    }

    /// The blobs that have a description: the configuration, and the archive of a chart.
    pub fn describing_blobs(&self) -> impl Iterator<Item = &ImageDescriptor> {
        let mut layers = self.layers.iter().flatten();
        let archive = layers.find(|layer| layer.media_type.as_deref() == Some(CHART_ARCHIVE));
        self.config.iter().chain(archive)
    }
}

impl ImageDescriptor {
    /// The digest of the image that this manifest makes statements about, if it is an attestation.
    pub fn attested_digest(&self) -> Option<&str> {
        self.annotations.as_ref()?.get(ATTESTATION_ANNOTATION).map(String::as_str)
    }
}

impl std::fmt::Display for ImagePlatform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        self.variant.as_ref().map_or(Ok(()), |variant| write!(f, "/{variant}"))
    }
}
