//! Reproduces the requests with which docker, containerd and skopeo pull an image.
//!
//! No token exchange or `Accept` header is needed, because the mirror accepts credentials directly and always requests all manifest types.
use std::collections::HashSet;

use data_encoding::HEXLOWER;
use http::StatusCode;
use serde::de::IgnoredAny;
use straightway_mirrors::record::image::{SIGNATURE_ENDINGS, referrers_tag};
use straightway_mirrors::{ArtifactName, ImageManifest, Sha256};

use super::kept_platforms;
use crate::client::error::WarmError;
use crate::client::listing::{FetchedDocument, TargetLister, WantedResponse};
use crate::client::platform::{Platform, choose_manifests};
use crate::client::requests::{header_str, next_link};

/// Maximum number of manifests per image.
const MAX_MANIFESTS: usize = 1024;

/// Adds an image's manifests, blobs, signatures and referrers for the selected platforms to `lister`. Returns the digest of the top-level
/// manifest. Prefixes `name` with `library/` if the registry requires it.
pub(crate) async fn list(
    lister: &mut TargetLister<'_>,
    name: &mut ArtifactName,
) -> Result<String, WarmError> {
    let reference = name.version.clone().unwrap_or_else(|| "latest".into());
    let top_manifest = fetch_top_manifest(lister, name, &reference).await?;
    let repository = format!("{}{}", lister.mirror_path, name.repository);
    let mut platforms = lister.options.platforms.clone();
    if platforms.is_empty() {
        platforms.push(Platform::host());
    }
    let header_digest = header_str(&top_manifest.headers, "docker-content-digest");
    let known_digest = Some(&*reference).filter(|reference| is_digest(reference)).or(header_digest);
    let version = known_digest.map_or_else(|| sha256(&top_manifest.bytes), str::to_owned);
    // Most clients resolve a tag, and then fetch the manifest again by digest. Ollama does not, because its registry reports no digest and
    // serves manifests only by tag.
    let has_digests = known_digest.is_some();
    let mut manifest_by_tag = known_digest.is_none().then_some(top_manifest);
    let digest_path = |action: &str, digest: &str| {
        let path = format!("{repository}/{action}/{digest}");
        let bad_digest_error =
            || WarmError::unusable(&repository, "has a manifest with a faulty digest");
        is_digest(digest).then_some(path).ok_or_else(bad_digest_error)
    };
    let mut pending = vec![version.clone()];
    let mut seen = HashSet::new();
    let mut child_digests = Vec::new();
    let mut signatures = HashSet::new();
    // Track attachments, such as signatures, to exempt them from the platform filter. The platforms in an attachment's index need not match
    // the image's.
    let mut attachments = HashSet::new();
    while let Some(digest) = pending.pop() {
        let path = digest_path("manifests", &digest)?;
        if !seen.insert(digest.clone()) {
            continue;
        }
        if seen.len() + pending.len() > MAX_MANIFESTS {
            let reason = format!("has more than {MAX_MANIFESTS} manifests; name a --platform");
            return Err(WarmError::unusable(&repository, reason));
        }
        // Do not retry if the registry reported no digest. A registry that serves manifests only by tag answers every request by digest
        // with 500.
        let by_digest = lister
            .fetch_document_with(lister.build_get(path.clone()), manifest_by_tag.is_none())
            .await;
        let manifest: ImageManifest = match (by_digest, manifest_by_tag.take()) {
            (Err(_), Some(document)) => document.json()?,
            (by_digest, _) => by_digest?.json()?,
        };
        if !manifest.has_manifest_fields() {
            return Err(WarmError::unusable(&path, "is no manifest of OCI or of schema 2"));
        }
        if digest == version && (has_digests || manifest.manifests.is_some()) {
            kept_platforms::carry_over(lister, &repository, &version, &manifest, &mut platforms)
                .await?;
        }
        if let Some(children) = &manifest.manifests {
            let selected_digests = if attachments.contains(&digest) {
                attachments.extend(children.iter().map(|part| part.digest.clone()));
                Ok(children.iter().map(|part| part.digest.clone()).collect())
            } else {
                choose_manifests(children, &platforms)
            };
            child_digests.extend(children.iter().map(|part| part.digest.clone()));
            pending.extend(selected_digests.map_err(|reason| WarmError::unusable(&path, reason))?);
        }
        for blob in manifest.blobs() {
            let file = WantedResponse::file(
                lister.build_get(digest_path("blobs", &blob.digest)?),
                blob.size,
            );
            let digest = Some(blob.digest.clone()).filter(|digest| digest.starts_with("sha256:"));
            lister.wanted_responses.push(WantedResponse { digest, ..file });
        }
        if has_digests && !signatures.contains(&digest) {
            let (referrers, tagged_digests) =
                find_attachments(lister, &repository, &digest).await?;
            signatures.extend(tagged_digests.clone());
            attachments.extend(referrers.iter().chain(&tagged_digests).cloned());
            pending.extend(referrers.into_iter().chain(tagged_digests));
        }
    }
    // Also fetch the manifests and configurations of the unselected platforms, because containerd reads them all.
    child_digests.retain(|digest| seen.len() < MAX_MANIFESTS && seen.insert(digest.clone()));
    for digest in child_digests {
        let manifest = lister
            .fetch_optional::<ImageManifest>(lister.build_get(digest_path("manifests", &digest)?))
            .await?;
        if let Some(config) = manifest.and_then(|(manifest, _)| manifest.config)
            && lister
                .wanted_responses
                .iter()
                .all(|wanted| wanted.digest.as_ref() != Some(&config.digest))
        {
            lister
                .fetch_optional::<IgnoredAny>(
                    lister.build_get(digest_path("blobs", &config.digest)?),
                )
                .await?;
        }
    }
    Ok(version)
}

/// Finds the manifests attached to the manifest `digest`. Returns their digests as `(OCI referrers, manifests found by signature tags)`.
async fn find_attachments(
    lister: &mut TargetLister<'_>,
    repository: &str,
    digest: &str,
) -> Result<(Vec<String>, Vec<String>), WarmError> {
    let mut referrers = Vec::new();
    let mut tagged_digests = Vec::new();
    let mut has_referrers_api = false;
    let mut next_page = Some(format!("{repository}/referrers/{digest}"));
    let mut referrer_count = 0;
    while let Some(path) = next_page.take().filter(|_| referrer_count <= MAX_MANIFESTS)
        && let Some((list, page)) =
            lister.fetch_optional::<ImageManifest>(lister.build_get(path)).await?
    {
        let parts = list.manifests.unwrap_or_default();
        referrer_count += parts.len();
        next_page = next_link(&page.headers)
            .filter(|_| !parts.is_empty())
            .and_then(|link| lister.resolve_link(&page, link).ok());
        // Check that each referrer still exists, because a registry may go on listing deleted ones.
        for part in parts.into_iter().filter(|part| is_digest(&part.digest)).take(MAX_MANIFESTS) {
            let request = lister.build_get(format!("{repository}/manifests/{}", part.digest));
            let fetched_manifest = lister.fetch_optional::<ImageManifest>(request).await?;
            referrers.extend(
                fetched_manifest
                    .filter(|(manifest, _)| manifest.has_manifest_fields())
                    .map(|_| part.digest),
            );
        }
        has_referrers_api = true;
    }
    for suffix in SIGNATURE_ENDINGS.into_iter().chain((!has_referrers_api).then_some("")) {
        let request =
            lister.build_get(format!("{repository}/manifests/{}{suffix}", referrers_tag(digest)));
        let fetched_manifest = lister.fetch_optional::<ImageManifest>(request).await?;
        tagged_digests.extend(
            fetched_manifest
                .filter(|(manifest, _)| manifest.has_manifest_fields())
                .map(|(_, document)| sha256(&document.bytes)),
        );
    }
    Ok((referrers, tagged_digests))
}

/// Fetches the top-level manifest for the tag or digest `reference`. If a `name` without a slash is not found, prefixes it with `library/`
/// and retries.
async fn fetch_top_manifest(
    lister: &mut TargetLister<'_>,
    name: &mut ArtifactName,
    reference: &str,
) -> Result<FetchedDocument, WarmError> {
    let mirror_path = lister.mirror_path;
    let path = |repository: &str| format!("{mirror_path}{repository}/manifests/{reference}");
    match lister.fetch_document(lister.build_get(path(&name.repository))).await {
        // Retry with `library/`. docker adds that prefix for mirrors of Docker Hub too, but the node adds it only if the origin is Docker
        // Hub itself.
        Err(error) if error.is_absent() && !name.repository.contains('/') => {
            name.repository.insert_str(0, "library/");
            let result = lister.fetch_document(lister.build_get(path(&name.repository))).await;
            result.map_err(|second_error| match second_error {
                // This may be a rule's refusal, whose reason the user needs.
                WarmError::Refused { status: StatusCode::FORBIDDEN, .. } => second_error,
                _ if second_error.is_absent() => error,
                _ => second_error,
            })
        }
        result => result,
    }
}

fn sha256(bytes: &[u8]) -> String {
    format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(bytes)))
}

fn is_digest(text: &str) -> bool {
    text.split_once(':').is_some_and(|(algorithm, digits)| {
        matches!((algorithm, digits.len()), ("sha256", 64) | ("sha512", 128))
            && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}
