//! Finds out whether a resource that was fetched with credentials is public.
//!
//! An authenticated response is never stored for other users. The node repeats the request without credentials, and stores that response as
//! for an anonymous client. Each path is checked separately, because even a gated model has a public file list and README.
use futures_util::StreamExt as _;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG};
use http::{HeaderMap, Method, StatusCode};
use sha2::{Digest as _, Sha256};
use straightway_arrival::BackgroundHasher;
use straightway_caching::ResponseDirectives;
use straightway_mirrors::{Class, Form, HubRequest};

use super::{Lesson, MAX_PREFETCH_BYTES, path_of};
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::mirror::reader::{NodePath, ReadFailure};
use crate::reason::served::Served;
use crate::request::mirrored::{MirrorStep, parse_header};

impl Lesson {
    /// Returns whether the resource can be fetched without credentials. If so, also caches it for anonymous clients. If the service refuses
    /// the anonymous request, the whole repository counts as private for `ttl`, and is not probed again in that time.
    pub(super) async fn is_public(&self) -> bool {
        let lessons = &self.mirrors.lessons;
        let form = self.mirrored.form();
        let closed = ("closed", self.repository_key());
        let path = path_of(&self.request, &self.mirrored);
        // Skip client errors for blobs. A hub's file list already shows which files are absent, and registry clients do not expect a 404.
        let is_useless = form == Form::Blob && self.status.is_client_error()
            || parse_header(&self.fields, &CONTENT_LENGTH) > Some(MAX_PREFETCH_BYTES);
        if is_useless || lessons.has_failed(&closed) {
            return false;
        }
        let is_immutable = self.mirrored.class() == Class::Immutable;
        if is_immutable && self.is_stored_publicly(&path).await {
            return true;
        }
        let mut is_first = false;
        let first = async {
            is_first = true;
            (self.ask_without_login(&path).await, self.lifetime())
        };
        let key = ("open", self.repository_key(), matches!(form, Form::Document(_)));
        let is_public = lessons.run_once(key, Box::pin(first)).await
            && (is_first
                || self.is_stored_publicly(&path).await
                || self.ask_without_login(&path).await);
        if !is_public {
            lessons.record_failure(&closed, self.lifetime());
        }
        is_public
    }

    async fn is_stored_publicly(&self, path: &NodePath) -> bool {
        let stored = self.reader().anonymous().get_stored(path, self.mirrored.step.clone()).await;
        stored.is_some_and(|stored| {
            let fields = stored.head.headers();
            self.has_status_of(&stored)
                && (self.status.is_client_error() || self.has_etag_of(fields))
                && HubRequest::commit_of(fields) == HubRequest::commit_of(&self.fields)
        })
    }

    /// Repeats the request without credentials, and returns whether the service gives a cacheable response with the same status. An HTML
    /// page must also have the same `ETag` or content, because it could be a login page.
    async fn ask_without_login(&self, path: &NodePath) -> bool {
        let everybody = self.reader().anonymous();
        let step = &self.mirrored.step;
        let was_stored = everybody.get_stored(path, step.clone()).await.is_some();
        let Some(response) = everybody.fetch(path, step.clone()).await else { return false };
        let fields = response.head.headers();
        let is_same = self.has_status_of(&response)
            && response.result.served != Served::Stale
            && !ResponseDirectives::of(fields, &[]).no_store;
        let is_html = fields
            .get(CONTENT_TYPE)
            .is_some_and(|value| value.as_bytes().starts_with(b"text/html"));
        let may_be_login_page =
            is_html && response.head.status().is_success() && !self.has_etag_of(fields);
        if matches!(step, MirrorStep::Name) || !is_same && !may_be_login_page {
            return is_same;
        }
        let bytes = digest_of(response).await.ok_or_log("an anonymous response cannot be read");
        if !may_be_login_page {
            return bytes.is_some();
        }
        // Compare the page with the authenticated copy, because only the content distinguishes an index from a login page. A stored login
        // page would be served to other users in place of their index during an outage.
        let is_index = match self.reader().get_stored(path, MirrorStep::Whole).await {
            Some(response) => {
                bytes.is_some()
                    && digest_of(response).await.ok_or_log("a stored page cannot be read") == bytes
            }
            None => false,
        };
        if !is_index && !was_stored {
            let request = everybody.request(path, MirrorStep::Whole, Method::GET, HeaderMap::new());
            self.mirrors.cache.invalidate(request.key()).await;
        }
        is_same && is_index
    }

    fn has_status_of(&self, other: &ProxyResponse) -> bool {
        let is_confirmed = self.status == StatusCode::NOT_MODIFIED;
        other.head.status() == if is_confirmed { StatusCode::OK } else { self.status }
    }

    fn has_etag_of(&self, other: &HeaderMap) -> bool {
        self.fields.get(ETAG).is_some_and(|etag| other.get(ETAG) == Some(etag))
    }
}

/// Reads the response body and returns its SHA-256. Fails if the body exceeds `MAX_PREFETCH_BYTES`.
async fn digest_of(response: ProxyResponse) -> Result<[u8; 32], ReadFailure> {
    let mut hasher = BackgroundHasher::new(Sha256::new(), |sha, bytes| sha.update(bytes));
    let mut body = response.body.into_delivery();
    let mut left = MAX_PREFETCH_BYTES;
    if parse_header(response.head.headers(), &CONTENT_LENGTH) > Some(left) {
        return Err(ReadFailure::TooLong);
    }
    while let Some(body) = &mut body
        && let Some(bytes) = body.next().await.transpose()?
    {
        left = left.checked_sub(bytes.len()).ok_or(ReadFailure::TooLong)?;
        hasher.update(bytes).await.map_err(ReadFailure::Hashing)?;
    }
    Ok(hasher.finish().await.map_err(ReadFailure::Hashing)?.finalize().into())
}
