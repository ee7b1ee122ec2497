//! Answers for an own package. Its page lists the lost files of kept versions too, so that an install fails in place of taking an older
//! version. A version that is no longer kept goes with its files.
use percent_encoding::percent_decode_str;
use straightway_caching::Forward;
use straightway_mirrors::{Digest, StorageForm};

use super::{NOT_FOUND_MESSAGE, OwnVisit, listed_versions, mark_as_derived, own_versions};
use crate::cache::response::CacheResult;
use crate::mirror::reader::MirrorReader;
use crate::mirror::recorded::RecordReader;
use crate::mirror::response::finish;
use crate::mirror::steps::MirrorResult;
use crate::mirror::visit::MirrorHandler;
use crate::reason::Reason;
use crate::request::mirrored::{DIGEST_HEADER, MirrorStep, parse_header};
use crate::route::LocatedResource;
use crate::upstream::OriginError;

impl OwnVisit<'_> {
    pub(super) async fn answer_package(
        &self,
        records: &RecordReader<'_>,
        located: LocatedResource,
    ) -> MirrorResult {
        let MirrorReader { mirrors, client_request: client, source, .. } = self.reader;
        let (mut visit, _) =
            MirrorHandler::new(mirrors, client, self.preset, located, source.clone());
        visit.mirror_request.credentials = None;
        if matches!(visit.mirror_request.form(), StorageForm::Document(_)) {
            let Some(mut page) = visit.own_page(records, listed_versions(records)).await? else {
                return Ok(self.not_found(NOT_FOUND_MESSAGE));
            };
            page.result = CacheResult::bypass(Forward::Bypass, Reason::OwnAnswer);
            return Ok(mark_as_derived(finish(client, self.preset, page), None));
        }
        let place = &visit.mirror_request.located.place;
        // Spelling out the paths of thousands of nightly builds would slow down each download.
        let name = percent_decode_str(place.path.rsplit('/').next().unwrap_or_default())
            .decode_utf8_lossy();
        let mut versions = own_versions(records);
        versions.retain(|record| record.artifact.files.iter().any(|file| file.name == name));
        let is_kept = versions.iter().any(|record| record.is_kept);
        let Some((record, file)) = records.file_at(versions, place) else {
            return Ok(self.not_found(NOT_FOUND_MESSAGE));
        };
        let path = records.locate(&record.path_of(file)).ok_or(OriginError::OwnName)?;
        let headers = visit.range_and_conditions(&MirrorStep::Whole);
        let stored = records.public_file(&path, client.method.clone(), headers).await;
        // A tarball of the service has the same key, and may have the same length and no digest. An import always stores the digest.
        let stored = stored.filter(|stored| {
            let digest = parse_header::<Digest>(stored.head.headers(), &DIGEST_HEADER);
            !stored.head.status().is_success() || digest.as_ref() == Some(&file.digest)
        });
        match stored {
            Some(stored) => Ok(self.send_file(stored, place)),
            None if is_kept => Err(OriginError::OwnName.into()),
            None => Ok(self.not_found(NOT_FOUND_MESSAGE)),
        }
    }
}
