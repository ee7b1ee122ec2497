//! Answers an image's tag, tag list and referrers requests without contacting its registry.
use std::collections::BTreeSet;

use http::{HeaderMap, Response};
use straightway_mirrors::record::RecordReason;
use straightway_mirrors::record::image::{referrer_list, referrers_tag, tag_list, tags_in};

use super::MirrorHandler;
use super::known::to_stale_response;
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::mirror::lists::read_to_vec;
use crate::mirror::reader::ReadFailure;
use crate::mirror::recorded::RecordReader;
use crate::mirror::response::grants_access;
use crate::request::mirrored::{DIGEST_HEADER, MirrorStep, SharedBodyId, parse_header};

/// Maximum size of a cached tag list, referrers list or manifest that is read into memory.
const MAX_LIST_BYTES: usize = 4 << 20;

impl MirrorHandler<'_> {
    /// Answers a request for an image's tag, tag list or referrers without contacting the registry, using the node's records of the image's
    /// stored versions. `last` holds the headers of the registry's last response. Returns `None` if the records add nothing to that
    /// response.
    pub(super) async fn recorded_image(
        &self,
        records: &RecordReader<'_>,
        last: Option<&HeaderMap>,
    ) -> Option<ProxyResponse> {
        let place = &self.mirror_request.located.place;
        if let Some(tag) = &records.name.version {
            let last = last.and_then(|headers| parse_header::<String>(headers, &DIGEST_HEADER));
            let digest = records
                .resolve_tag(tag, last.as_deref())
                .await
                .filter(|digest| Some(digest) != last.as_ref())?;
            let path = records.locate(&manifest_path(records, &digest))?;
            let name_entry = self.reader().get_stored_or_public(&path, MirrorStep::Name).await?;
            return self.stored_body(name_entry, &[path]).await;
        }
        // Use the registry's last list unless a version was imported, because only an import can add entries to it.
        if last.is_some()
            && records.all().iter().all(|record| record.reason != RecordReason::Imported)
        {
            return None;
        }
        let query = place.query.as_deref().unwrap_or_default();
        let list = if let Some(name) = place.path.strip_suffix("/tags/list") {
            let tags = self.stored_tags(records).await?;
            let path = self.client_request.original.path_and_query.path();
            tag_list(name, &tags, path, query)
        } else {
            let (_, digest) = place.path.rsplit_once("/referrers/")?;
            self.stored_referrers(records, &digest.replace("%3A", ":"), query).await?
        };
        Some(to_stale_response(self.client_request, list))
    }

    /// Returns the tags in the registry's cached tag list, plus the tags whose manifests are cached for this client. Returns `None` if
    /// there are no tags or they cannot be read.
    async fn stored_tags(&self, records: &RecordReader<'_>) -> Option<BTreeSet<String>> {
        let last_list = self.last_list().await.ok_or_log("a stored list cannot be read").flatten();
        let mut tags = BTreeSet::from_iter(tags_in(&last_list.unwrap_or_default()));
        for (tag, digest) in records.tags().await?.iter() {
            if records.may_read(&manifest_path(records, digest)).await
                || records.may_read(&manifest_path(records, tag)).await
            {
                tags.insert(tag.clone());
            }
        }
        Some(tags).filter(|tags| !tags.is_empty())
    }

    /// Builds a manifest's OCI referrers list from artifact records and cached lists. A cached manifest always gets a list, even an empty
    /// one, because clients that have seen the referrers API work treat a 404 as an error.
    async fn stored_referrers(
        &self,
        records: &RecordReader<'_>,
        subject: &str,
        query: &str,
    ) -> Option<Response<String>> {
        if !records.may_read(&manifest_path(records, subject)).await {
            return None;
        }
        let mut descriptors = Vec::new();
        for record in records.all() {
            for (digest, referrer) in &record.artifact.referrers {
                if referrer.subject == subject
                    && records.may_read(&manifest_path(records, digest)).await
                {
                    descriptors.push(referrer.descriptor.clone());
                }
            }
        }
        let tag = referrers_tag(subject);
        let reference = records.resolve_tag(&tag, None).await.unwrap_or(tag);
        let lists = [
            self.last_list().await.ok_or_log("a stored list cannot be read").flatten(),
            read_manifest(records, &reference)
                .await
                .ok_or_log("a stored manifest cannot be read")
                .flatten(),
        ];
        Some(referrer_list(&lists.map(Option::unwrap_or_default), descriptors, query))
    }

    /// Reads the cached registry response for the requested path without its query.
    async fn last_list(&self) -> Result<Option<Vec<u8>>, ReadFailure> {
        let reader = self.reader();
        let Some(path) = reader.locate(self.mirror_request.path()) else { return Ok(None) };
        let Some(list) = reader.get_stored_or_public(&path, MirrorStep::Whole).await else {
            return Ok(None);
        };
        read_to_vec(list, MAX_LIST_BYTES).await.map(Some)
    }
}

fn manifest_path(records: &RecordReader<'_>, reference: &str) -> String {
    format!("{}/manifests/{reference}", records.name.repository)
}

async fn read_manifest(
    records: &RecordReader<'_>,
    reference: &str,
) -> Result<Option<Vec<u8>>, ReadFailure> {
    let reader = records.reader;
    let Some(path) = records.locate(&manifest_path(records, reference)) else { return Ok(None) };
    let Some(name_entry) =
        reader.get_stored_or_public(&path, MirrorStep::Name).await.map(|entry| entry.head)
    else {
        return Ok(None);
    };
    let Some(body_id) = SharedBodyId::from_headers(name_entry.headers()) else { return Ok(None) };
    let Some(body) = reader
        .get_stored(&path, MirrorStep::Body(body_id))
        .await
        .filter(|body| grants_access(&name_entry, &body.head))
    else {
        return Ok(None);
    };
    read_to_vec(body, MAX_LIST_BYTES).await.map(Some)
}
