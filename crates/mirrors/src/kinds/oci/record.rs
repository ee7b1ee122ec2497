//! The artifact record rules for OCI images, and the registry responses that list tags and referrers.
use std::collections::{BTreeMap, BTreeSet};

use http::Response;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::document::parse_bounded;
use crate::path::percent_decode;
use crate::record::artifact::{ArtifactRecord, RecordedFile};
use crate::record::names::{is_lower_hex, is_word};
use crate::record::rules::{KindRules, ok_response};

/// The tag suffixes that cosign uses for signatures, attestations and SBOMs.
pub const SIGNATURE_ENDINGS: [&str; 3] = [".sig", ".att", ".sbom"];
pub(crate) const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";

pub(crate) struct ImageRules;

impl KindRules for ImageRules {
    fn is_repository(&self, name: &str) -> bool {
        let (host, path) = name.split_once('/').unwrap_or(("host", name));
        is_word(host, "._-:") && path.split('/').all(|segment| is_word(segment, "._-"))
    }

    fn is_version(&self, version: &str) -> bool {
        is_word(version, ":")
    }

    fn is_tag(&self, tag: &str) -> bool {
        // A tag may have an underscore anywhere, even at the start, so validate underscores as if they were letters.
        is_word(&tag.replace('_', "a"), ".-")
    }

    fn may_have(&self, _image: &ArtifactRecord, file: &RecordedFile) -> bool {
        file.name.ends_with(&file.digest.to_string())
    }

    fn path_of(&self, image: &ArtifactRecord, file: &RecordedFile) -> String {
        format!("{}/{}", image.repository, file.name)
    }

    fn name_fields(
        &self,
        _image: &ArtifactRecord,
        file: &RecordedFile,
    ) -> Option<Vec<(&'static str, String)>> {
        Some(vec![("docker-content-digest", file.digest.to_string())])
    }

    fn pointer_paths(&self, repository: &str, tag: &str) -> Vec<String> {
        vec![format!("{repository}/manifests/{tag}")]
    }

    fn list_path(&self, _record: &ArtifactRecord) -> Option<String> {
        None
    }

    fn describe(
        &self,
        mut record: ArtifactRecord,
        files: Vec<(String, RecordedFile)>,
        _pages: &[(String, Vec<u8>)],
        _earlier_records: &[ArtifactRecord],
    ) -> Vec<ArtifactRecord> {
        record.files = files.into_iter().map(|(_, file)| file).collect();
        vec![record]
    }
}

/// Returns the fallback tag `sha256-HEX`, which lists a manifest's referrers on registries without the referrers API. cosign's tags add a
/// suffix to it.
pub fn referrers_tag(digest: &str) -> String {
    digest.replace(':', "-")
}

/// Extracts the manifest digest from a referrers or signature tag, such as `sha256:HEX` from `sha256-HEX.sig`.
pub fn subject_of_tag(tag: &str) -> Option<String> {
    let hex = tag.strip_prefix("sha256-")?.split('.').next()?;
    is_lower_hex(hex, 64).then(|| format!("sha256:{hex}"))
}

/// Builds a `tags/list` response, paginated according to `query`. `path` is the request's path on the node.
pub fn tag_list(name: &str, tags: &BTreeSet<String>, path: &str, query: &str) -> Response<String> {
    let last_tag = parameter(query, "last");
    let page_size = parameter(query, "n").and_then(|count| count.parse().ok());
    let mut remaining_tags = tags.iter().filter(|tag| Some(*tag) > last_tag.as_ref());
    let page: Vec<_> = remaining_tags.by_ref().take(page_size.unwrap_or(usize::MAX)).collect();
    let mut response =
        ok_response("application/json", json!({ "name": name, "tags": page }).to_string());
    if let Some(last_tag) = remaining_tags.next().and(page.last())
        && let Ok(link) =
            format!("<{path}?n={}&last={last_tag}>; rel=\"next\"", page.len()).try_into()
    {
        response.headers_mut().insert("link", link);
    }
    response
}

/// Extracts the tags from a registry's `tags/list` response.
pub fn tags_in(list: &[u8]) -> Vec<String> {
    #[derive(Deserialize)]
    struct TagList {
        tags: Vec<String>,
    }
    serde_json::from_slice(list).map_or_default(|TagList { tags }| tags)
}

/// Builds an OCI referrers response by merging the registry's cached `lists` with the descriptors in `recorded_referrers`.
pub fn referrer_list(
    lists: &[Vec<u8>],
    recorded_referrers: Vec<Value>,
    query: &str,
) -> Response<String> {
    let artifact_type = parameter(query, "artifactType");
    let descriptors =
        recorded_referrers.into_iter().chain(lists.iter().flat_map(|list| manifests_in(list)));
    let descriptors = descriptors.filter(|descriptor| {
        artifact_type
            .as_ref()
            .is_none_or(|artifact_type| descriptor["artifactType"] == *artifact_type)
    });
    let descriptors: BTreeMap<_, _> =
        descriptors.map(|descriptor| (descriptor["digest"].to_string(), descriptor)).collect();
    let manifests: Vec<_> = descriptors.into_values().collect();
    let index = json!({ "schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": manifests });
    let mut response = ok_response(OCI_INDEX, index.to_string());
    if artifact_type.is_some() {
        response
            .headers_mut()
            .insert("oci-filters-applied", http::HeaderValue::from_static("artifactType"));
    }
    response
}

fn manifests_in(list: &[u8]) -> Vec<Value> {
    #[derive(Deserialize)]
    struct ReferrerList {
        manifests: Vec<Value>,
    }
    parse_bounded(list).map_or_default(|ReferrerList { manifests }| manifests)
}

pub(crate) fn parameter(query: &str, name: &str) -> Option<String> {
    let value =
        query.split('&').find_map(|parameter| parameter.strip_prefix(name)?.strip_prefix('='))?;
    Some(percent_decode(value).into_owned())
}
