//! Reproduces the requests with which npm installs one version of a package.

use straightway_mirrors::lock::LockedPackage;
use straightway_mirrors::{ArtifactName, ReleaseRow};

use super::error::WarmError;
use super::listing::{TargetLister, WantedResponse};
use super::requests::ClientRequest;
use super::target::encode_request_target;

/// The `Accept` header for npm's abbreviated package metadata. When offline, the mirror also serves this form to clients that request the
/// full metadata.
const ACCEPT: &str = "application/vnd.npm.install-v1+json; q=1.0, application/json; q=0.8, */*";

/// Adds an npm package's tarball and metadata to `lister`. `name` may specify a version, or a tag such as `latest`. Returns the resolved
/// version.
pub(super) async fn list(
    lister: &mut TargetLister<'_>,
    registry: &str,
    name: &ArtifactName,
    locked_package: Option<&LockedPackage>,
) -> Result<String, WarmError> {
    let path = format!("{registry}{}", encode_request_target(&name.repository).replace('/', "%2f"));
    let request = ClientRequest { accept: Some(ACCEPT), ..lister.build_get(path) };
    let document = lister.fetch_document(request.clone()).await?;
    let table = document.table(name.kind)?;
    if !table.is_package_page {
        document.json::<serde::de::IgnoredAny>()?;
    }
    let tag_or_version = name.version.as_deref().unwrap_or("latest");
    let version = table.tagged(tag_or_version).unwrap_or(tag_or_version);
    let link = table.entry(version).and_then(ReleaseRow::link);
    let link = &link.ok_or_else(|| {
        if table.restricts(version) {
            let mut lines = table.restriction_message.lines();
            let reason = lines.find(|line| {
                line.split([' ', ',']).any(|word| word.ends_with(&format!("@{version}")))
            });
            return WarmError::NotInIndex(format!(
                "{name} is refused: {}",
                reason.unwrap_or(&table.restriction_message)
            ));
        }
        let suggestion =
            table.tagged("latest").map(|latest| format!(", such as {latest}")).unwrap_or_default();
        WarmError::NotInIndex(format!(
            "{name} is not in the registry; name a tag or an exact version{suggestion}. A new release may take minutes to appear"
        ))
    })?;
    let tarball =
        WantedResponse::file(lister.build_get(lister.resolve_link(&document, link)?), None);
    let allowed_digests =
        locked_package.map(|package| package.digests_of(link)).unwrap_or_default();
    lister.wanted_responses.push(WantedResponse { allowed_digests, ..tarball });
    // Also cache the full metadata. pnpm may require a version's publication time, which the abbreviated form lacks.
    lister.fetch_optional::<serde::de::IgnoredAny>(lister.build_get(request.path.clone())).await?;
    lister.fetch_document(ClientRequest { is_for_any_host: true, ..request }).await?;
    Ok(version.to_owned())
}
