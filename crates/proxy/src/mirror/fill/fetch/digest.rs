//! Decides which digest a service's response promises, and whether it proves that the client may read a shared body.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::ETAG;
use http::{HeaderMap, Method, Response, StatusCode};
use http_body::Body as _;
use straightway_mirrors::{Digest, FreshnessClass, HubRequest, IndexEntry, StorageForm};

use super::EntryFetch;
use crate::mirror::entries::fields;
use crate::mirror::hub::ListCheck;
use crate::mirror::service_calls::IndexReadError;
use crate::request::CONDITIONAL_HEADERS;
use crate::request::mirrored::{
    DIGEST_HEADER, MirrorRequest, MirrorStep, WITNESS_HEADER, parse_header, set_header,
};
use crate::shared::collapse::hints::UrlHint;
use crate::upstream::{FollowedResponse, OriginBody, OriginError, StatusClass};

/// The search for a file in its index.
pub(super) struct PendingLookup<'a> {
    pub(super) entry: BoxFuture<'a, Result<&'a IndexEntry, IndexReadError>>,
    /// Whether it began before the service answered for the file.
    pub(super) is_early: bool,
}

impl EntryFetch<'_> {
    /// Whether the response will probably need the index's digest, so that both should be requested at once. The index of a mutable file
    /// is read afterwards, because it must not be older than the file.
    pub(super) fn expects_digest_in_index(&self, request_headers: &HeaderMap) -> bool {
        let MirrorRequest { located, step, .. } = self.mirror_request;
        located.resource.form == StorageForm::File
            && located.resource.class == FreshnessClass::Immutable
            && located.resource.digest.is_none()
            && !matches!(step, MirrorStep::Body(_))
            && !self.only_answers_head()
            && !CONDITIONAL_HEADERS.iter().any(|name| request_headers.contains_key(name))
            && !self.entries.hints.has(&located.root, UrlHint::StatesDigests)
    }

    /// Whether this is the anonymous name entry of a plain file, which needs no digest. The exception is an entry that the node requests
    /// itself, with `no-cache`.
    fn only_answers_head(&self) -> bool {
        matches!(self.mirror_request.step, MirrorStep::Name)
            && self.mirror_request.form() == StorageForm::File
            && self.mirror_request.credentials.is_none()
            && !self.request.directives().no_cache
    }

    /// Whether a response for a path with a digest makes a name entry that points to the shared body.
    pub(super) fn identifies_body(&self, followed: &FollowedResponse) -> bool {
        let located = &self.mirror_request.located;
        let stated_digest = followed
            .first_server_headers()
            .find_map(|headers| self.preset.promised_digest(headers));
        followed.response.status() == StatusCode::OK
            && (stated_digest == located.resource.digest
                || followed.response.headers().contains_key(ETAG)
                    && !fields::is_unexpected_web_page(located, followed))
    }

    /// Adds a file's digest and `ETag` to the headers to be stored (`stored_headers`). Also prevents a web page, such as a login form, from
    /// being stored as the file.
    pub(super) async fn examine_file(
        &self,
        followed: &FollowedResponse,
        lookup: PendingLookup<'_>,
        stored_headers: &mut HeaderMap,
    ) -> Result<(), IndexReadError> {
        let MirrorRequest { located, step, .. } = self.mirror_request;
        let mut origin_digest = followed
            .first_server_headers()
            .find_map(|headers| self.preset.promised_digest(headers));
        let mut relayed_digest = fields::relayed_digest(self.preset, followed);
        let list = self
            .hub_access()
            .map(|access| ListCheck { access, mirror_request: self.mirror_request });
        let mut is_unconfirmed = false;
        if let Some(list) = &list {
            let is_relayed = origin_digest.is_none()
                && followed.first_server_headers().all(|hop| HubRequest::commit_of(hop).is_none());
            let stated = if is_relayed { &mut relayed_digest } else { &mut origin_digest };
            is_unconfirmed = Box::pin(list.apply_list(followed, stated, stored_headers)).await?;
        }
        if located.resource.form == StorageForm::File && origin_digest.is_some() {
            self.entries.hints.insert(&located.root, UrlHint::StatesDigests);
        }
        // For a Git LFS object, the stated digest only repeats the digest in the client's path, so it does not prove that the response is
        // the file.
        let is_lfs_object = self.request.route.lfs_object(&located.place.path).is_some();
        let is_web_page = (is_lfs_object || origin_digest.is_none() && relayed_digest.is_none())
            && fields::is_unexpected_web_page(located, followed);
        match step {
            // Remove the `ETag`, so that the web page does not point to a shared body. The client's response is then fetched separately.
            MirrorStep::Name if is_web_page => drop(stored_headers.remove(ETAG)),
            _ if self.only_answers_head() => {}
            _ => {
                self.add_expected_digest(
                    followed,
                    (origin_digest, relayed_digest),
                    lookup,
                    stored_headers,
                )
                .await?;
            }
        }
        if let Some(list) = &list
            && is_unconfirmed
            && matches!(step, MirrorStep::Name)
        {
            list.restrict_name(followed, stored_headers);
        }
        // The response may be the real file with a wrong `Content-Type`. Make the digest check mandatory, so that a web page is rejected
        // before it is stored.
        if let Some(digest) =
            parse_header::<Digest>(stored_headers, &DIGEST_HEADER).filter(|_| is_web_page)
        {
            set_header(stored_headers, DIGEST_HEADER, digest.into_mandatory().to_string());
        }
        let is_verified = stored_headers.contains_key(DIGEST_HEADER)
            && followed.response.status() == StatusCode::OK;
        if is_web_page && !is_verified {
            fields::forbid_storing(stored_headers);
        }
        Ok(())
    }

    /// Adds the file's expected digest to `stored_headers`, before they are stored.
    ///
    /// `origin_digest` is the digest that the origin itself sent. `relayed_digest` is the digest that a redirect target sent. A relayed
    /// digest does not give the client access to a body that is already cached under that digest. Fails with 409 if the origin sent a
    /// different version of the file than was requested.
    async fn add_expected_digest(
        &self,
        followed: &FollowedResponse,
        (origin_digest, relayed_digest): (Option<Digest>, Option<Digest>),
        lookup: PendingLookup<'_>,
        stored_headers: &mut HeaderMap,
    ) -> Result<(), IndexReadError> {
        let response_headers = followed.response.headers();
        let path_digest = &self.mirror_request.resource().digest;
        let is_name = matches!(self.mirror_request.step, MirrorStep::Name);
        let promised_digest =
            path_digest.clone().or_else(|| origin_digest.clone()).or(relayed_digest);
        if let MirrorStep::Body(name) = &self.mirror_request.step {
            let is_other_version = match (&name.digest, promised_digest) {
                (Some(expected_digest), Some(promised_digest)) => {
                    expected_digest.algorithm() == promised_digest.algorithm()
                        && *expected_digest != promised_digest
                }
                (Some(_), None) => false,
                (None, _) => stored_headers.get(ETAG) != Some(&name.etag),
            };
            stored_headers.insert(ETAG, name.etag.clone());
            stored_headers.insert(WITNESS_HEADER, fields::witness(response_headers));
            name.write_headers(stored_headers);
            return if is_other_version {
                Err(IndexReadError::Status(StatusCode::CONFLICT))
            } else {
                Ok(())
            };
        }
        let digest = match promised_digest {
            Some(digest) => Some(digest),
            None => match self.listed_digest(lookup).await {
                Ok(digest) => digest,
                // The client may not read the index, so there is no digest to check the file against.
                Err(IndexReadError::Status(status))
                    if StatusClass::from_status(status) == StatusClass::Denied =>
                {
                    None
                }
                Err(IndexReadError::Refused(..)) => None,
                // The index is unavailable, so the file cannot be verified. Deliver the file without storing it.
                Err(_) => {
                    fields::forbid_storing(stored_headers);
                    if is_name {
                        stored_headers.remove(ETAG);
                    }
                    None
                }
            },
        };
        let Some(digest) = digest else { return Ok(()) };
        if is_name {
            if origin_digest.as_ref() != Some(&digest) {
                // Do not grant access to a shared body on digest and length alone. The client chose the digest in the path, and might also
                // control the length of a web page. Its response is fetched separately.
                if path_digest.is_some() && !response_headers.contains_key(ETAG) {
                    return Ok(());
                }
                stored_headers.insert(WITNESS_HEADER, fields::witness(response_headers));
            }
            set_header(stored_headers, ETAG, format!("\"{}\"", digest.hex()));
        }
        set_header(stored_headers, DIGEST_HEADER, digest.to_string());
        Ok(())
    }

    /// Repeats an early lookup that has found nothing, because the file may have been published between the two answers.
    async fn listed_digest(
        &self,
        lookup: PendingLookup<'_>,
    ) -> Result<Option<Digest>, IndexReadError> {
        let entry = lookup.entry.await?;
        if !lookup.is_early || entry.link.is_some() || entry.digest.is_some() {
            return Ok(entry.digest.clone());
        }
        let mirror_request =
            &MirrorRequest { index_entry: Arc::default(), ..self.mirror_request.clone() };
        let repeated = EntryFetch { mirror_request, ..*self };
        Ok(Box::pin(repeated.index_entry()).await?.digest.clone())
    }

    /// Verifies the digest of an empty body immediately. Other bodies are verified before their last byte is delivered, but an empty body
    /// has no last byte.
    pub(super) async fn check_empty(
        &self,
        method: &Method,
        response: Response<OriginBody>,
    ) -> Result<Response<OriginBody>, OriginError> {
        let is_empty = method == Method::GET && response.body().size_hint().exact() == Some(0);
        let hasher = is_empty.then(|| self.request.hasher(response.headers(), Some(0))).flatten();
        if let Some(hasher) = hasher {
            self.entries.bodies.verify(self.request, &hasher).await?;
        }
        Ok(response)
    }
}
