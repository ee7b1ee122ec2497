//! Carries the platforms that are kept for a tag over to the keep of its next image.
use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use straightway_mirrors::{ImageManifest, ImagePlatform};

use crate::client::carry_over::warnings;
use crate::client::error::WarmError;
use crate::client::listing::TargetLister;
use crate::client::platform::Platform;

/// Adds the kept platforms that `manifest`, whose digest is `version`, still offers to `platforms`.
pub(super) async fn carry_over(
    lister: &mut TargetLister<'_>,
    repository: &str,
    version: &str,
    manifest: &ImageManifest,
    platforms: &mut Vec<Platform>,
) -> Result<(), WarmError> {
    let offered: Vec<_> =
        manifest.manifests.iter().flatten().filter_map(|part| part.platform.as_ref()).collect();
    for choice in lister.kept_choices {
        if choice.version == version {
            continue;
        }
        let kept = kept_platforms(lister, repository, &choice.version, &choice.files).await?;
        // Without an index, the image is taken whole and states no platform.
        if offered.is_empty() && kept.len() == 1 {
            continue;
        }
        let mut added = Vec::new();
        let mut gone = Vec::new();
        for platform in kept.into_iter().map(Platform) {
            if !offered.iter().any(|offer| platform.includes(offer)) {
                gone.push(platform.0.to_string());
            } else if !platforms.iter().any(|wanted| wanted.includes(&platform.0)) {
                added.push(platform.0.to_string());
                platforms.push(platform);
            }
        }
        lister.warnings.extend(warnings(&choice.version, &added, &gone));
    }
    Ok(())
}

/// Finds the platforms of the image `version` whose blobs are all among the `kept_blobs`.
async fn kept_platforms(
    lister: &mut TargetLister<'_>,
    repository: &str,
    version: &str,
    kept_blobs: &BTreeSet<String>,
) -> Result<Vec<ImagePlatform>, WarmError> {
    let path = |digest: &str| format!("{repository}/manifests/{digest}");
    let Some(top) = read::<ImageManifest>(lister, path(version)).await? else {
        lister.warnings.push(format!("may lack platforms of the kept {version}, which cannot be read; name them with --platform"));
        return Ok(Vec::new());
    };
    let mut platforms = Vec::<ImagePlatform>::new();
    if let Some(config) = top.config {
        platforms.extend(
            read::<ImagePlatform>(lister, format!("{repository}/blobs/{}", config.digest)).await?,
        );
    }
    for part in top.manifests.unwrap_or_default() {
        let image = read::<ImageManifest>(lister, path(&part.digest)).await?;
        if image.is_some_and(|image| image.blobs().all(|blob| kept_blobs.contains(&blob.digest))) {
            platforms.extend(part.platform);
        }
    }
    platforms.retain(|platform| !matches!(&*platform.os, "" | "unknown"));
    Ok(platforms)
}

/// Reads a document of an earlier version, without making it a part of the new keep.
async fn read<T: DeserializeOwned>(
    lister: &mut TargetLister<'_>,
    path: String,
) -> Result<Option<T>, WarmError> {
    let count = lister.wanted_responses.len();
    let document = lister.fetch_optional(lister.build_get(path)).await?;
    lister.wanted_responses.truncate(count);
    Ok(document.map(|(json, _)| json))
}
