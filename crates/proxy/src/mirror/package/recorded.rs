//! Answers for a package from its records, without contacting its service.
//!
//! The page of an own package lists the lost files of kept versions too, so that an install fails in place of taking an older version. A
//! version that is no longer kept goes with its files.
use http::HeaderMap;
use percent_encoding::percent_decode_str;
use straightway_mirrors::{Digest, StorageForm, UpstreamLocation};

use super::pages::PackagePages;
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::mirror::entries::RecordReader;
use crate::mirror::kept::RecordRole;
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
            (_, RecordRole::Own(responder)) => {
                self.own_file(place, headers).await?.map(|file| responder.send_file(file, place))
            }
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
        place: &UpstreamLocation,
        headers: HeaderMap,
    ) -> Result<Option<ProxyResponse>, OriginError> {
        let Self { pages, records, .. } = *self;
        // Spelling out the paths of thousands of nightly builds would slow down each download.
        let name = percent_decode_str(place.path.rsplit('/').next().unwrap_or_default())
            .decode_utf8_lossy();
        let mut versions = records.own_versions();
        versions.retain(|record| record.artifact.files.iter().any(|file| file.name == name));
        let is_kept = versions.iter().any(|record| record.is_kept);
        let Some((record, file)) = records.file_at(versions, place) else {
            return Ok(None);
        };
        let path = records.locate(&record.path_of(file)).ok_or(OriginError::OwnName)?;
        let stored =
            records.public_file(&path, pages.lookup.client_request.method.clone(), headers).await;
        // A tarball of the service has the same key, and may have the same length and no digest. An import always stores the digest.
        let stored = stored.filter(|stored| {
            let digest = parse_header::<Digest>(stored.head.headers(), &DIGEST_HEADER);
            !stored.head.status().is_success() || digest.as_ref() == Some(&file.digest)
        });
        if stored.is_none() && is_kept { Err(OriginError::OwnName) } else { Ok(stored) }
    }
}
