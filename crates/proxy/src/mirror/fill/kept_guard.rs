//! Protects a kept file, which may be the only copy, from other bytes that the service publishes under its URL.
//!
//! | the client | gets |
//! |---|---|
//! | may read the kept file | the kept file |
//! | has no proof for it, or the file is lost | the service's bytes, which are not stored if they contradict a record |
//!
//! If the service is expected to replace a file, as with the asset of a release, all clients get its bytes, which are not stored under its URL.
//!
//! A commit cannot change, so for all clients a hub that contradicts a kept one has failed. Neither can a path with a digest, so its
//! name entry goes on leading to the kept blob.
mod web_page;

use http::header::{CONTENT_TYPE, ETAG, LAST_MODIFIED};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use percent_encoding::percent_decode_str;
use straightway_caching::ResponseDirectives;
use straightway_mirrors::{Digest, FreshnessClass, HubQuery, HubRequest};

use crate::logged::LoggedResult as _;
use crate::mirror::entries::fields::forbid_storing;
use crate::mirror::entries::{
    NodePath, RecordReader, file_len, is_other_file, readable_former_key,
};
use crate::mirror::hub::HubReader;
use crate::mirror::service_calls::IndexReadError;
use crate::origin::accounts::WARM_TO_REPLACE;
use crate::request::mirrored::{
    DIGEST_HEADER, IMPORTED_HEADER, MirrorRequest, MirrorStep, SharedBodyId, WITNESS_HEADER,
    name_grants_access, parse_header, set_header,
};
use crate::request::{ProxyRequest, WARM_HEADER};
use crate::upstream::OriginError;

/// A request for an entry that may be kept.
pub(super) struct KeptGuard<'a> {
    pub(super) reader: HubReader<'a>,
    pub(super) request: &'a ProxyRequest,
    pub(super) mirror_request: &'a MirrorRequest,
    pub(super) hub_request: Option<&'a HubRequest>,
}

impl KeptGuard<'_> {
    /// Judges the service's response for a kept file by the `headers` to be stored. Returns `true` if the stored entry, which has
    /// `request_etag`, is to be renewed in its place. Fails if the kept file has to answer as in an outage.
    pub(super) async fn guard_kept_file(
        &self,
        headers: &mut HeaderMap,
        request_etag: Option<&HeaderValue>,
    ) -> Result<bool, IndexReadError> {
        let Self { reader, request, mirror_request, .. } = *self;
        if mirror_request.resource().digest.is_some() {
            return self.guard_kept_blob(headers, request_etag).await;
        }
        let records = RecordReader::load(*reader, &mirror_request.located.place).await;
        let recorded =
            records.as_ref().and_then(|records| records.kept_file(&mirror_request.located.place));
        let contradicts_record = |headers: &HeaderMap| {
            recorded.as_ref().is_some_and(|(_, file)| is_other_file(headers, file))
        };
        let stored = self.stored_headers().await.filter(|stored| !contradicts_record(stored));
        // A gateway revokes a login by answering with a page of its own.
        if mirror_request.is_private()
            && (ResponseDirectives::of(headers, &[]).no_store
                || stored.as_ref().is_some_and(|stored| is_other_text(stored, headers)))
        {
            return Ok(false);
        }
        let is_name = matches!(mirror_request.step, MirrorStep::Name);
        let is_other = contradicts_record(headers);
        let has_changed =
            is_other || stored.as_ref().is_some_and(|stored| may_differ(stored, headers));
        let has_copy = has_changed && self.is_stored_whole().await;
        if !is_other && !has_copy {
            // Only the bytes can tell now.
            if let Some((_, file)) = &recorded
                && !is_name
                && !headers.contains_key(DIGEST_HEADER)
            {
                set_header(headers, DIGEST_HEADER, file.digest.to_string());
            }
            return Ok(false);
        }
        let renewed = stored.as_ref().filter(|stored| {
            has_copy && request_etag.is_some() && stored.get(ETAG) == request_etag
        });
        // An import's `ETag` is its digest, so another one from the service shows no change.
        let may_be_same = renewed.is_some_and(|stored| {
            stored.contains_key(IMPORTED_HEADER) && !states_other_bytes(stored, headers)
        });
        if is_other || !may_be_same {
            reader.entries.cache.warn_republished(request);
        }
        if renewed.is_some() {
            return Ok(true);
        }
        let is_readable = match (&stored, records.as_ref().zip(recorded.as_ref())) {
            _ if !has_copy => false,
            (None, Some((records, (path, file)))) => records.serves(path, file).await,
            _ => stored.is_some(),
        };
        if is_readable {
            return Err(republished_error());
        }
        forbid_storing(headers);
        if is_name {
            headers.remove(ETAG);
        }
        Ok(false)
    }

    /// Whether the request is for a kept plain file that its service may replace.
    pub(super) fn is_kept_and_mutable(&self) -> bool {
        let Some(preset) = self.request.preset() else { return false };
        self.mirror_request.class() == FreshnessClass::Revalidate
            && preset.family().plain_files().is_some()
            && preset.subject(&self.mirror_request.located.place).is_some()
            && self.reader.entries.store.is_kept_anywhere(self.request.key())
    }

    /// Lets the service's response for such a file pass to its client without replacing the recorded bytes. Only a command that keeps the
    /// file again replaces them, and a repair must bring the same ones. Returns `true` as [`Self::guard_kept_file`] does.
    pub(super) async fn guard_mutable_file(
        &self,
        headers: &mut HeaderMap,
        request_etag: Option<&HeaderValue>,
    ) -> bool {
        let Self { reader, request, mirror_request, .. } = *self;
        let place = &mirror_request.located.place;
        let Some(records) = RecordReader::load(*reader, place).await else {
            forbid_storing(headers);
            return false;
        };
        let Some((_, file)) = records.kept_file(place) else { return false };
        // A service that ignores the condition would send the kept bytes to each client again.
        if request_etag.is_some()
            && headers.get(ETAG) == request_etag
            && !is_other_file(headers, file)
        {
            return true;
        }
        let replaces = request.headers.get(WARM_HEADER).is_some_and(|it| it == WARM_TO_REPLACE);
        if replaces && records.source.is_leased_through(request.key(), &request.route) {
            return false;
        }
        if request.is_warming() && !is_other_file(headers, file) && !self.is_stored_whole().await {
            set_header(headers, DIGEST_HEADER, file.digest.to_string());
        } else {
            forbid_storing(headers);
        }
        false
    }

    /// As [`Self::guard_kept_file`], for the name entry of a blob. With another `ETag` of the service, a new entry would not open the blob.
    async fn guard_kept_blob(
        &self,
        headers: &HeaderMap,
        request_etag: Option<&HeaderValue>,
    ) -> Result<bool, IndexReadError> {
        let Some(stored) = self.stored_headers().await else { return Ok(false) };
        let may_be_gateway = self.mirror_request.is_private()
            && (is_other_text(&stored, headers) || file_len(&stored) != file_len(headers));
        if may_be_gateway || ResponseDirectives::of(headers, &[]).no_store {
            return Ok(false);
        }
        let Some(blob) = self.blob_headers(&stored).await else { return Ok(false) };
        let opens_blob =
            |name: &HeaderMap| name.contains_key(DIGEST_HEADER) && name_grants_access(name, &blob);
        if opens_blob(headers) || !opens_blob(&stored) {
            return Ok(false);
        }
        if stored.get(ETAG) == request_etag { Ok(true) } else { Err(republished_error()) }
    }

    /// Returns `None` if the blob to which a name entry points is not stored.
    async fn blob_headers(&self, name: &HeaderMap) -> Option<HeaderMap> {
        let reader = self.reader;
        let path = NodePath {
            path_and_query: self.request.original.path_and_query.clone(),
            located: self.mirror_request.located.clone(),
        };
        let step = MirrorStep::Body(SharedBodyId::from_headers(name)?);
        let request = reader.request(&path, step, Method::HEAD, HeaderMap::new());
        let head = reader.get_stored_for(request).await?.head;
        (head.status() == StatusCode::OK).then(|| head.into_parts().0.headers)
    }

    /// Fails if the `headers` of a name entry state other bytes for a file of a kept commit.
    pub(super) async fn guard_kept_commit(
        &self,
        headers: &HeaderMap,
    ) -> Result<(), IndexReadError> {
        if self.contradicts_kept_commit(headers).await == Some(true) {
            self.reader.entries.cache.warn_republished(self.request);
            return Err(republished_error());
        }
        Ok(())
    }

    /// Returns `None` if the file is not of a kept commit.
    async fn contradicts_kept_commit(&self, headers: &HeaderMap) -> Option<bool> {
        let hub_request = self.hub_request?;
        let HubQuery::File(name) = &hub_request.question else { return None };
        // Only the hub states a commit. A gateway's page does not, and must stay able to revoke a login.
        let stated_commit = HubRequest::commit_of(headers)?;
        let commit = hub_request.commit().unwrap_or(stated_commit);
        let records = self.reader.records(&hub_request.repository).await?;
        let record = records.kept_version(commit)?;
        let table = records.table(&record.artifact).await?;
        let row = table.files.file(&percent_decode_str(name).decode_utf8_lossy())?;
        let file = record.artifact.files.get(row.source).filter(|file| !file.is_omitted)?;
        Some(is_other_file(headers, file))
    }

    /// The headers of the kept entry, which may be from before the route got or lost its credentials.
    async fn stored_headers(&self) -> Option<HeaderMap> {
        match self.headers_under(self.request.key()).await {
            Some(headers) => Some(headers),
            None => {
                self.headers_under(&readable_former_key(self.reader.entries, self.request).await?)
                    .await
            }
        }
    }

    async fn headers_under(&self, key: &str) -> Option<HeaderMap> {
        let entry = self.reader.entries.store.uncounted().reopen(key).await;
        let entry = entry.ok_or_log("a kept response cannot be opened")??;
        (entry.head.status() == StatusCode::OK).then(|| entry.head.headers().clone())
    }

    async fn is_stored_whole(&self) -> bool {
        let Some(source) = self.reader.entries.cache.record_source() else { return false };
        let urls = [self.mirror_request.key().to_owned()];
        source.are_stored(&urls).await.contains(&true)
    }
}

fn republished_error() -> IndexReadError {
    IndexReadError::Error(OriginError::ResponseRejected("it differs from the kept file".into()))
}

/// Whether the `new` response may be text, and has another media type than the `stored` one.
fn is_other_text(stored: &HeaderMap, new: &HeaderMap) -> bool {
    let media_type = new.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    media_type.is_none_or(|name| ["text/", "json", "xml"].iter().any(|part| name.contains(part)))
        && stored.get(CONTENT_TYPE) != new.get(CONTENT_TYPE)
}

/// Equal digests prove nothing, because the new one may come from a page on which the node has stated the kept one.
fn may_differ(stored: &HeaderMap, new: &HeaderMap) -> bool {
    let both = [stored, new];
    let validators = differ(both.map(|headers| headers.get(WITNESS_HEADER).or(headers.get(ETAG))))
        .or_else(|| differ(both.map(|headers| headers.get(LAST_MODIFIED))));
    let digests = differ(both.map(|headers| headers.get(DIGEST_HEADER)));
    [validators, digests, differ(both.map(file_len))].contains(&Some(true))
}

/// Whether the lengths differ, or digests of the same algorithm.
fn states_other_bytes(stored: &HeaderMap, new: &HeaderMap) -> bool {
    let both = [stored, new];
    let digests = both.map(|headers| parse_header::<Digest>(headers, &DIGEST_HEADER));
    matches!(digests, [Some(stored), Some(new)] if stored.algorithm() == new.algorithm() && stored != new)
        || differ(both.map(file_len)) == Some(true)
}

fn differ<T: PartialEq>([stored, new]: [Option<T>; 2]) -> Option<bool> {
    Some(stored? != new?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stating(algorithm: &str, hex: &str, digits: usize) -> HeaderMap {
        let digest = format!("{algorithm}:{}", hex.repeat(digits));
        HeaderMap::from_iter([(DIGEST_HEADER, digest.try_into().unwrap())])
    }

    #[test]
    fn only_a_digest_of_the_same_algorithm_states_other_bytes() {
        let imported = stating("sha512", "a", 128);
        assert!(states_other_bytes(&imported, &stating("sha512", "b", 128)));
        assert!(!states_other_bytes(&imported, &imported));
        assert!(!states_other_bytes(&imported, &stating("sha1", "b", 40)));
    }
}
