//! Answers for a package from its records, without contacting its service.
//!
//! The page of an own package lists the lost files of kept versions too, so that an install fails in place of taking an older version. A
//! version that is no longer kept goes with its files.
use bytes::Bytes;
use futures_util::FutureExt as _;
use http::header::CACHE_CONTROL;
use http::{HeaderMap, Method};
use percent_encoding::percent_decode_str;
use straightway_mirrors::record::RecordedFile;
use straightway_mirrors::{Digest, StorageForm, UpstreamLocation};

use super::pages::PackagePages;
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::mirror::entries::{NodePath, RecordReader};
use crate::mirror::kept::{MUTABLE_CACHE_CONTROL, OwnResponder, RecordRole};
use crate::request::mirrored::{DIGEST_HEADER, MirrorStep, parse_header};
use crate::upstream::OriginError;

/// A request about a package, and its records.
pub(crate) struct RecordedPackage<'a> {
    pub(crate) pages: PackagePages<'a>,
    pub(crate) records: &'a RecordReader<'a>,
    pub(crate) role: RecordRole<'a>,
}

impl RecordedPackage<'_> {
    /// Returns `None` if the records have no answer, or add nothing to the service's last page.
    pub(crate) async fn answer(&self) -> Result<Option<ProxyResponse>, ProxyError> {
        let Self { pages, records, role } = *self;
        let lookup = pages.lookup;
        let place = &lookup.mirror_request.located.place;
        let headers = lookup.range_and_conditions(&MirrorStep::Whole);
        Ok(match (lookup.mirror_request.form(), role) {
            (StorageForm::Document(_), RecordRole::Own(responder)) => {
                pages.own_page(records).await?.map(|page| responder.send_page(page))
            }
            (StorageForm::Document(_), RecordRole::Substitute(_)) => {
                pages.recorded_page(records).await
            }
            (_, RecordRole::Own(responder)) => self.own_file(responder, place, headers).await?,
            (_, RecordRole::Substitute(last_headers)) => {
                match records.serve_moved_file(place, headers.clone()).await {
                    None if last_headers.is_none() => {
                        records.serve_in_any_case(place, headers).await
                    }
                    response => response,
                }
            }
        })
    }

    /// Fails if the file is kept, but lost.
    async fn own_file(
        &self,
        responder: &OwnResponder<'_>,
        place: &UpstreamLocation,
        headers: HeaderMap,
    ) -> Result<Option<ProxyResponse>, OriginError> {
        let Self { pages, records, .. } = *self;
        let uploads = records.kind.family().uploads();
        if let Some(uploads) = uploads
            && let Some(path) = uploads.archive_of_metadata(&place.path)
        {
            let place = UpstreamLocation { path: path.to_owned(), ..place.clone() };
            let found = self.find_own_file(&place, Method::HEAD, HeaderMap::new()).await?;
            let Some((head, path, file)) = found else { return Ok(None) };
            let metadata =
                pages.caches.own_metadata.of(records, uploads, (&path, file)).boxed().await;
            let metadata = metadata.ok_or(OriginError::OwnName)?;
            return Ok(Some(responder.send_metadata(Bytes::clone(&metadata), &head)));
        }
        let method = pages.lookup.client_request.method.clone();
        Ok(self.find_own_file(place, method, headers).await?.map(|(mut stored, ..)| {
            // After `rm`, the name can be published with other bytes.
            stored.head.headers_mut().insert(CACHE_CONTROL, MUTABLE_CACHE_CONTROL);
            responder.send_file(stored, place)
        }))
    }

    async fn find_own_file(
        &self,
        place: &UpstreamLocation,
        method: Method,
        headers: HeaderMap,
    ) -> Result<Option<(ProxyResponse, NodePath, &RecordedFile)>, OriginError> {
        let records = self.records;
        // Spelling out the paths of thousands of nightly builds would slow down each download.
        let name = percent_decode_str(place.path.rsplit('/').next().unwrap_or_default())
            .decode_utf8_lossy();
        let versions = records.own_versions_with(&name);
        let is_kept = versions.iter().any(|record| record.is_kept);
        let Some((record, file)) = records.file_at(versions, place) else {
            return Ok(None);
        };
        let path = records.locate(&record.path_of(file)).ok_or(OriginError::OwnName)?;
        let stored = records.public_file(&path, method, headers).await;
        // A tarball of the service has the same key, and may have the same length and no digest. An import always stores the digest.
        let stored = stored.filter(|stored| {
            let digest = parse_header::<Digest>(stored.head.headers(), &DIGEST_HEADER);
            !stored.head.status().is_success() || digest.as_ref() == Some(&file.digest)
        });
        if stored.is_none() && is_kept {
            return Err(OriginError::OwnName);
        }
        Ok(stored.map(|stored| (stored, path, file)))
    }
}
