//! Shares a public file's body between anonymous and authenticated clients, so that it is downloaded only once.
//!
//! An anonymous fetch stores the file under its URL. An authenticated fetch stores it behind a name entry (a bodiless response that points
//! to a shared body). Each kind of client also looks for the other kind's copy.
use std::sync::Arc;

use http::header::{CONTENT_LENGTH, ETAG};
use http::{HeaderMap, Method, Response, StatusCode};
use straightway_mirrors::Digest;

use super::resource::ResourceLookup;
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::NodePath;
use crate::mirror::responses::grants_access;
use crate::request::ProxyRequest;
use crate::request::mirrored::{
    DIGEST_HEADER, LENGTH_HEADER, MirrorRequest, MirrorStep, SharedBodyId, parse_header,
};
use crate::route::LocatedResource;

impl ResourceLookup<'_> {
    /// Looks up the entry that maps this file's URL to a shared body for clients without credentials. The entry is a bodiless response, and
    /// is only created from the service's response to an anonymous request. Returns `None` if the shared body is not cached.
    pub(crate) async fn public_name(&self) -> Result<Option<ProxyResponse>, ProxyError> {
        let Some(stored_entry) =
            self.reader().anonymous().get_stored(&self.node_path(), MirrorStep::Name).await
        else {
            return Ok(None);
        };
        // If the index lists a digest, require one in the entry too. An entry that was stored only to answer a `HEAD` was never checked
        // against the index.
        let has_listed_digest = self
            .mirror_request
            .located
            .listing
            .as_ref()
            .is_some_and(|listing| listing.digest.is_some());
        let lacks_digest =
            has_listed_digest && !stored_entry.head.headers().contains_key(DIGEST_HEADER);
        if lacks_digest || !self.has_body(&stored_entry.head).await || self.has_whole().await {
            return Ok(None);
        }
        let name_request = MirrorRequest {
            step: MirrorStep::Name,
            credentials: None,
            ..self.mirror_request.clone()
        };
        if let Some(fresh_entry) = self
            .find_stored(name_request, false)
            .await
            .ok_or_log("a stored response cannot be read")
            .flatten()
            && fresh_entry.head.headers().get(ETAG) == stored_entry.head.headers().get(ETAG)
        {
            return Ok(Some(fresh_entry));
        }
        // The file may no longer be public, so a login asks for its own entry.
        if self.mirror_request.credentials.is_some() {
            return Ok(None);
        }
        let revalidated_entry =
            self.read_entry(&self.request(MirrorStep::Name, Some("no-cache"))).await?;
        Ok(self.has_body(&revalidated_entry.head).await.then_some(revalidated_entry))
    }

    /// Whether any version of the file is cached directly under its URL. Such a copy must be refreshed rather than bypassed, because the
    /// node treats it as the index version that clients have received.
    async fn has_whole(&self) -> bool {
        let located =
            Arc::new(LocatedResource { listing: None, ..(*self.mirror_request.located).clone() });
        let reader = self.reader().anonymous();
        let path = NodePath { located, ..self.node_path() };
        let request = reader.request(&path, MirrorStep::Whole, Method::HEAD, HeaderMap::new());
        reader.get_stored_for(request).await.is_some()
    }

    /// Whether the shared body that `name_entry` points to is cached or being downloaded. `name_entry` is a bodiless response whose headers
    /// identify that body.
    async fn has_body(&self, name_entry: &Response<()>) -> bool {
        let is_found = name_entry.status() == StatusCode::OK;
        let Some(name) = SharedBodyId::from_headers(name_entry.headers()).filter(|_| is_found)
        else {
            return false;
        };
        let reader = self.reader().anonymous();
        let step = MirrorStep::Body(name);
        let request = reader.request(&self.node_path(), step, Method::HEAD, HeaderMap::new());
        let len = parse_header::<u64>(name_entry.headers(), &LENGTH_HEADER);
        if let Some(body) = self.entries.in_flight.find_arriving_body(request.key(), |_| true) {
            return lengths_may_match(len, body.len);
        }
        let body = reader.get_stored_for(request).await;
        body.is_some_and(|body| {
            grants_access(name_entry, &body.head) && lengths_may_match(len, content_length(&body))
        })
    }

    /// Returns the copy of the file that was cached for clients without credentials, which avoids a second download. The copy must have the
    /// digest or `ETag` that `request` asks for.
    pub(super) async fn public_body(
        &self,
        request: &ProxyRequest,
        name_headers: &HeaderMap,
    ) -> Option<ProxyResponse> {
        let step = &request.mirror_request.as_ref()?.step;
        let MirrorStep::Body(name) = step else { return None };
        let anonymous_reader = self.reader().anonymous();
        let path = self.node_path();
        let head_request =
            anonymous_reader.request(&path, MirrorStep::Whole, Method::HEAD, HeaderMap::new());
        if !lengths_may_match(
            parse_header(name_headers, &LENGTH_HEADER),
            content_length(&anonymous_reader.get_stored_for(head_request).await?),
        ) {
            return None;
        }
        let whole = self.request_for_client(
            anonymous_reader,
            &path,
            MirrorStep::Whole,
            self.range_and_conditions(step),
        );
        let whole = anonymous_reader.get_stored_for(whole).await?;
        let headers = whole.head.headers();
        let is_same = match &name.digest {
            Some(digest) => {
                parse_header::<Digest>(headers, &DIGEST_HEADER).as_ref() == Some(digest)
            }
            None => headers.get(ETAG) == Some(&name.etag),
        };
        (is_same && matches!(whole.head.status().as_u16(), 200 | 206 | 304)).then_some(whole)
    }
}

/// Returns the response's `Content-Length`.
fn content_length(response: &ProxyResponse) -> Option<u64> {
    parse_header(response.head.headers(), &CONTENT_LENGTH)
}

/// Whether two lengths are equal, or either is unknown. Matching `ETag`s are not enough, because some services use one `ETag` for all
/// representations of a file.
fn lengths_may_match(len: Option<u64>, other: Option<u64>) -> bool {
    len.zip(other).is_none_or(|(len, other)| len == other)
}
