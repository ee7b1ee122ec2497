//! Answers for an image from its records, without contacting its registry.
use std::collections::{BTreeMap, BTreeSet};

use http::header::CACHE_CONTROL;
use http::{HeaderMap, Method, Response};
use percent_encoding::percent_decode_str;
use straightway_mirrors::record::image::{referrer_list, referrers_tag, tag_list, tags_in};
use straightway_mirrors::record::{RecordReason, StoredRecord};
use straightway_mirrors::{Digest, UpstreamLocation};

use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{NodePath, ReadFailure, RecordReader, read_to_vec};
use crate::mirror::kept::{MUTABLE_CACHE_CONTROL, OwnResponder, RecordRole};
use crate::mirror::lookup::ResourceLookup;
use crate::mirror::responses::{ResponseDependencies, grants_access, to_stale_response};
use crate::request::mirrored::{DIGEST_HEADER, MirrorStep, SharedBodyId, parse_header};

/// Maximum size of a cached tag list, referrers list or manifest that is read into memory.
const MAX_LIST_BYTES: usize = 4 << 20;

/// A request about an image, and the records of its repository.
pub(crate) struct RecordedImage<'a> {
    pub(crate) lookup: &'a ResourceLookup<'a>,
    pub(crate) records: &'a RecordReader<'a>,
    pub(crate) role: RecordRole<'a>,
}

impl RecordedImage<'_> {
    /// Returns `None` if the records have no answer, or add nothing to the registry's last response.
    pub(crate) async fn answer(&self) -> Result<Option<ProxyResponse>, ProxyError> {
        let Self { lookup, records, role } = *self;
        if let (Some(tag), RecordRole::Substitute(last)) = (&records.name.version, role) {
            return Ok(self.manifest_of_tag(tag, last).await);
        }
        let place = &lookup.mirror_request.located.place;
        let query = place.query.as_deref().unwrap_or_default();
        let path = percent_decode_str(&place.path).decode_utf8_lossy();
        let mut segments = path.rsplitn(3, '/');
        let (Some(reference), Some(endpoint), Some(name)) =
            (segments.next(), segments.next(), segments.next())
        else {
            return Ok(None);
        };
        let is_imported = |record: &&StoredRecord| record.reason == RecordReason::Imported;
        let list = match (endpoint, role) {
            // Use the registry's last list unless a version was imported, because only an import can add entries to it.
            (_, RecordRole::Substitute(Some(_))) if !records.all().iter().any(is_imported) => None,
            ("tags", _) => {
                let node_path = lookup.client_request.original.path_and_query.path();
                self.tags().await.map(|tags| tag_list(name, &tags, node_path, query))
            }
            ("referrers", _) => self.referrers(reference, query).await,
            (_, RecordRole::Own(responder)) => {
                return self.own_file(responder, endpoint, reference).await;
            }
            (_, RecordRole::Substitute(_)) => None,
        };
        Ok(list.map(|list| match role {
            RecordRole::Own(responder) => responder.respond(list),
            RecordRole::Substitute(_) => to_stale_response(lookup.client_request, list),
        }))
    }

    async fn manifest_of_tag(&self, tag: &str, last: Option<&HeaderMap>) -> Option<ProxyResponse> {
        let Self { lookup, records, .. } = *self;
        let last = last.and_then(|headers| parse_header::<String>(headers, &DIGEST_HEADER));
        let digest = records
            .resolve_tag(tag, last.as_deref())
            .await
            .filter(|digest| Some(digest) != last.as_ref())?;
        let path = records.locate(&manifest_path(records, &digest))?;
        let name_entry = lookup.reader().get_stored_or_public(&path, MirrorStep::Name).await?;
        lookup.stored_body(name_entry, &[path]).await
    }

    async fn own_file(
        &self,
        responder: &OwnResponder<'_>,
        endpoint: &str,
        reference: &str,
    ) -> Result<Option<ProxyResponse>, ProxyError> {
        let Self { lookup, records, .. } = *self;
        let mut versions = records.own_versions();
        if versions.iter().any(|record| record.tags.contains_key(reference)) {
            versions.retain(|record| record.tags.contains_key(reference));
            versions = without_evicted(records, versions).await;
        }
        let tag = versions.iter().find_map(|record| record.tags.get(reference));
        let name = format!("{endpoint}/{}", tag.map_or(reference, |tag| &tag.version));
        let found = versions.iter().find_map(|record| {
            let file = record.artifact.chosen_files().find(|file| file.name == name)?;
            Some((record.artifact.path_of(file), &file.digest))
        });
        let Some((path, digest)) = found else { return Ok(None) };
        // A push sends only what `HEAD` does not find, and gives up at any other failure than 404.
        if lookup.client_request.method == Method::HEAD && is_lost(records, &path, digest).await {
            return Ok(None);
        }
        let mut response =
            responder.stored_blob(&path, &lookup.mirror_request.located.place).await?;
        if tag.is_some() {
            response.head.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
        }
        Ok(Some(response))
    }

    /// Returns the tags in the registry's cached tag list, plus the tags whose manifests are cached for this client. Returns `None` if
    /// there are no tags or they cannot be read. An own image has only the tags of its versions.
    async fn tags(&self) -> Option<BTreeSet<String>> {
        let records = self.records;
        if let RecordRole::Own(_) = self.role {
            let versions = without_evicted(records, records.listed_versions().await).await;
            return Some(versions.iter().flat_map(|record| record.tags.keys()).cloned().collect());
        }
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
    async fn referrers(&self, subject: &str, query: &str) -> Option<Response<String>> {
        let records = self.records;
        if let RecordRole::Own(_) = self.role {
            let versions = records.listed_versions().await;
            let referrers: BTreeMap<_, _> =
                versions.iter().flat_map(|record| &record.artifact.referrers).collect();
            let attached = referrers.values().filter(|referrer| referrer.subject == subject);
            let descriptors = attached.map(|referrer| referrer.descriptor.clone()).collect();
            return Some(referrer_list(&[], descriptors, query));
        }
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
        let reader = self.lookup.reader();
        let Some(path) = reader.locate(self.lookup.mirror_request.path()) else { return Ok(None) };
        let Some(list) = reader.get_stored_or_public(&path, MirrorStep::Whole).await else {
            return Ok(None);
        };
        read_to_vec(list, MAX_LIST_BYTES).await.map(Some)
    }
}

/// Answers for what no record of an own image lists.
pub(crate) fn answer_unlisted(
    responder: &OwnResponder<'_>,
    place: &UpstreamLocation,
    message: &str,
) -> ProxyResponse {
    // Clients take a 404 for a registry without this API.
    if place.path.rsplit('/').nth(1) == Some("referrers") {
        let query = place.query.as_deref().unwrap_or_default();
        return responder.respond(referrer_list(&[], Vec::new(), query));
    }
    let mut absence = responder.not_found(message);
    // An upload adds a blob without a change of the records.
    ResponseDependencies::prevent_reuse(&mut absence);
    absence
}

async fn is_lost(records: &RecordReader<'_>, path: &str, digest: &Digest) -> bool {
    let body = records.locate(path).map(|NodePath { located, .. }| {
        located.blob_key(digest).unwrap_or_else(|| located.target.key.clone())
    });
    !records.may_read(path).await || records.source.are_stored(body.as_slice()).await == [false]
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
