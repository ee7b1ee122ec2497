//! Answers for an own image.
use std::collections::{BTreeMap, BTreeSet};

use http::header::CACHE_CONTROL;
use percent_encoding::percent_decode_str;
use straightway_mirrors::UpstreamLocation;
use straightway_mirrors::record::StoredRecord;
use straightway_mirrors::record::image::{referrer_list, tag_list};

use super::{MUTABLE_CACHE_CONTROL, NOT_FOUND_MESSAGE, OwnVisit, listed_versions, own_versions};
use crate::mirror::recorded::RecordReader;
use crate::mirror::steps::MirrorResult;

impl OwnVisit<'_> {
    pub(super) async fn answer_image(
        &self,
        records: &RecordReader<'_>,
        place: &UpstreamLocation,
    ) -> MirrorResult {
        let path = percent_decode_str(&place.path).decode_utf8_lossy();
        let query = place.query.as_deref().unwrap_or_default();
        let mut segments = path.rsplitn(3, '/');
        let (Some(reference), Some(endpoint), Some(name)) =
            (segments.next(), segments.next(), segments.next())
        else {
            return Ok(self.not_found(NOT_FOUND_MESSAGE));
        };
        match endpoint {
            "tags" => {
                let versions = without_evicted(records, listed_versions(records).await).await;
                let tags = versions.iter().flat_map(|record| record.tags.keys()).cloned().collect();
                let node_path = self.reader.client_request.original.path_and_query.path();
                Ok(self.respond(tag_list(name, &tags, node_path, query)))
            }
            "referrers" => {
                let versions = listed_versions(records).await;
                let referrers: BTreeMap<_, _> =
                    versions.iter().flat_map(|record| &record.artifact.referrers).collect();
                let attached = referrers.values().filter(|referrer| referrer.subject == reference);
                let descriptors = attached.map(|referrer| referrer.descriptor.clone()).collect();
                Ok(self.respond(referrer_list(&[], descriptors, query)))
            }
            _ => self.manifest_or_blob(records, endpoint, reference, place).await,
        }
    }

    async fn manifest_or_blob(
        &self,
        records: &RecordReader<'_>,
        endpoint: &str,
        reference: &str,
        place: &UpstreamLocation,
    ) -> MirrorResult {
        let mut versions = own_versions(records);
        if versions.iter().any(|record| record.tags.contains_key(reference)) {
            versions.retain(|record| record.tags.contains_key(reference));
            versions = without_evicted(records, versions).await;
        }
        let tag = versions.iter().find_map(|record| record.tags.get(reference));
        let name = format!("{endpoint}/{}", tag.map_or(reference, |tag| &tag.version));
        let path = versions.iter().find_map(|record| {
            let file = record.artifact.chosen_files().find(|file| file.name == name)?;
            Some(record.artifact.path_of(file))
        });
        let Some(path) = path else { return Ok(self.not_found(NOT_FOUND_MESSAGE)) };
        let mut response = self.stored_blob(&path, place).await?;
        if tag.is_some() {
            response.head.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
        }
        Ok(response)
    }
}

/// Leaves out the images that are not kept and have lost a layer.
async fn without_evicted<'a>(
    records: &RecordReader<'_>,
    mut versions: Vec<&'a StoredRecord>,
) -> Vec<&'a StoredRecord> {
    let mut images = Vec::new();
    let mut blobs = Vec::new();
    for StoredRecord { artifact, .. } in versions.iter().filter(|record| !record.is_kept) {
        for file in artifact.chosen_files() {
            let path = records.locate(&artifact.path_of(file));
            blobs.extend(path.and_then(|path| path.located.blob_key(&file.digest)));
            images.resize(blobs.len(), artifact.version.clone());
        }
    }
    if !blobs.is_empty() {
        let found = images.into_iter().zip(records.source.are_stored(&blobs).await);
        let evicted: BTreeSet<_> =
            found.filter(|(_, is_stored)| !is_stored).map(|(image, _)| image).collect();
        versions.retain(|record| !evicted.contains(&record.artifact.version));
    }
    versions
}
