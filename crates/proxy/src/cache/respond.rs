//! Answers a request from a response in the cache or in flight: applies the client's conditions and ranges.
use std::ops::Range;
use std::sync::Arc;

use http::header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderMap};
use http::{HeaderValue, Method, Response, StatusCode};
use straightway_caching::{Answer, CacheStatus, Forward};

use crate::body::delivery::reader::DeliveryReader;
use crate::body::delivery::stream::Delivery;
use crate::body::fill::reader::SliceSource;
use crate::cache::response::{CacheResult, ProxyBody, ProxyResponse, StoredBody};
use crate::cache::service::HttpCache;
use crate::cache::stripes::reader::StripeReader;
use crate::logged::LoggedResult as _;
use crate::ranges::{MultipartFraming, content_range, remove_checksums};
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{OWN_HEADER, VERIFIED_HEADER};
use crate::request::stripe::{STRIPE_LAYOUT_HEADER, StripeLayout, StripeRole};
use crate::shared::sharing::{CachedBody, Grant};
use crate::store::responses::now;

/// The error when a cached response cannot answer a request after all. Nothing has been sent yet, so the origin can
/// still answer.
#[derive(Debug)]
pub(crate) struct UnusableResponse;

/// Builds the client's response from a cached response.
struct Responder<'a> {
    cache: &'a Arc<HttpCache>,
    request: &'a Arc<ProxyRequest>,
    grant: &'a Grant,
    headers: HeaderMap,
    result: CacheResult,
    /// The body's slice layout if its slices must be read from several cluster members, or `None` if it is served locally.
    stripes: Option<StripeLayout>,
}

/// What a 416 keeps of the `stored` headers. It tells the file's length, so a mirror must still know an own file.
pub(super) fn unsatisfiable_headers(stored: &HeaderMap) -> HeaderMap {
    stored.get(OWN_HEADER).map(|mark| (OWN_HEADER, mark.clone())).into_iter().collect()
}

/// Builds the client's response from the cached response in `grant`, applying the request's conditions and ranges.
pub(crate) async fn respond(
    cache: &Arc<HttpCache>,
    request: &Arc<ProxyRequest>,
    grant: &Grant,
    result: CacheResult,
) -> Result<ProxyResponse, UnusableResponse> {
    let head = grant.head();
    let now = now();
    let len = grant.body().len();
    let stripes = stripes_of(cache, request, grant, result);
    // Evaluate conditions only for `GET` and `HEAD`. The origin has already evaluated the conditions of a `POST`, and a `POST` must not be
    // sent again.
    let is_read = matches!(request.method, Method::GET | Method::HEAD);
    let answer = if is_read {
        head.answer(&request.client_head(), len.unwrap_or(u64::MAX), now)
    } else {
        Answer::Whole
    };
    // Ignore the range if another member only takes the head of a striped body, because that member applies the range itself.
    let layout_for_member = stripes.filter(|_| request.stripe_role == StripeRole::AcceptsHeadOnly);
    let answer = match answer {
        Answer::Forward | Answer::NotModified => answer,
        _ if layout_for_member.is_some() => Answer::Whole,
        _ => answer,
    };
    let mut headers = match answer {
        Answer::NotModified => head.not_modified_headers_at(now),
        Answer::Unsatisfiable if len.is_some() => unsatisfiable_headers(head.headers()),
        _ => head.headers_at(now),
    };
    grant.personalize(&mut headers, request, result.served == ProxyCacheOutcome::Miss);
    let mut responder = Responder { cache, request, grant, headers, result, stripes };
    let (status, body) = match (answer, len) {
        (Answer::Forward, _) => return Err(UnusableResponse),
        (Answer::NotModified, _) => (StatusCode::NOT_MODIFIED, ProxyBody::Empty),
        (Answer::Unsatisfiable, Some(len)) => {
            (StatusCode::RANGE_NOT_SATISFIABLE, ProxyBody::Unsatisfiable(len))
        }
        (Answer::Part(range), Some(len)) => {
            responder.headers.remove(CONTENT_LENGTH);
            responder.headers.insert(CONTENT_RANGE, content_range(&range, len));
            (StatusCode::PARTIAL_CONTENT, responder.body(range.start, Some(range.end)).await?)
        }
        (Answer::Parts(ranges), Some(len)) => {
            (StatusCode::PARTIAL_CONTENT, Box::pin(responder.multipart(ranges, len)).await?)
        }
        // A range cannot be served while the body's length is unknown, so let the origin answer. If this request caused the fetch, the
        // origin has already ignored its range, so send the whole body instead.
        (Answer::Part(_) | Answer::Parts(_) | Answer::Unsatisfiable, None)
            if result.served != ProxyCacheOutcome::Miss =>
        {
            return Err(UnusableResponse);
        }
        _ if request.method == Method::HEAD || len == Some(0) => {
            if let Some(len) = len.filter(|_| head.status() != StatusCode::NO_CONTENT) {
                responder.headers.insert(CONTENT_LENGTH, len.into());
            }
            (head.status(), ProxyBody::Empty)
        }
        _ if layout_for_member.is_some() => {
            responder.headers.insert(CONTENT_LENGTH, 0.into());
            responder.headers.insert(
                STRIPE_LAYOUT_HEADER,
                layout_for_member.and_then(StripeLayout::to_value).ok_or(UnusableResponse)?,
            );
            (head.status(), ProxyBody::Empty)
        }
        _ => {
            // Remove `Content-Length`, because the HTTP server derives it from the body.
            responder.headers.remove(CONTENT_LENGTH);
            (head.status(), responder.body(0, len).await?)
        }
    };
    if status == StatusCode::PARTIAL_CONTENT {
        remove_checksums(&mut responder.headers);
    }
    let mut response = Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = responder.headers;
    Ok(ProxyResponse::new(request, response, body, responder.result))
}

/// Returns the stripe layout if the body must be read from several members, or `None` if it is served locally.
fn stripes_of(
    cache: &HttpCache,
    request: &ProxyRequest,
    grant: &Grant,
    result: CacheResult,
) -> Option<StripeLayout> {
    match grant.body() {
        CachedBody::Striped(stripes) => Some(*stripes),
        CachedBody::Stored(entry) if !request.stripe_role.is_slice() => {
            let body = cache.striped_body(entry)?;
            // Give another member the layout even if every slice is stored here. It then reads from all members, which spreads the load.
            (request.stripe_role == StripeRole::AcceptsHeadOnly
                || !cache.store.has_all_slices(&body))
            .then(|| StripeLayout {
                is_new: result.served == ProxyCacheOutcome::Miss,
                ..body.stripe_layout()
            })
        }
        _ => None,
    }
}

impl Responder<'_> {
    async fn body(&mut self, start: u64, end: Option<u64>) -> Result<ProxyBody, UnusableResponse> {
        if let Some((stripes, end)) = self.stripes.zip(end) {
            return Ok(ProxyBody::Stream(self.open_stripes(stripes, start..end).await?));
        }
        if let (CachedBody::Stored(entry), Some(end)) = (self.grant.body(), end)
            && entry.slices.is_none()
        {
            let bodies = self.cache.bodies.clone();
            let request = self.request.clone();
            return Ok(ProxyBody::Stored(StoredBody {
                object: entry.object.clone(),
                range: start..end,
                bodies,
                request,
            }));
        }
        if let CachedBody::Arriving(body) = self.grant.body()
            && let Some(bytes) = body.whole()
            && (start, end) == (0, Some(bytes.len() as u64))
        {
            return Ok(ProxyBody::Bytes(bytes));
        }
        let mut reader = self.open(start..end.unwrap_or(u64::MAX)).await?;
        reader.start_checksum();
        if self.request.client.is_member
            && self.request.is_mirror_step()
            && let (CachedBody::Stored(entry), Some(end)) = (self.grant.body(), end)
            && let Some(body) = entry.sliced_body()
            && let store = self.cache.store.uncounted()
            && let Some(sums) = store.verified_checksums_header(&body, start..end).await
        {
            self.headers.insert(VERIFIED_HEADER, sums);
            reader.promised_verified = true;
        }
        let mut delivery = Delivery::new(reader, end.map(|end| end - start));
        if let CachedBody::Arriving(body) = self.grant.body()
            && (start, end) == (0, self.grant.body().len())
        {
            delivery.download_id = Some(body.id);
        }
        Ok(ProxyBody::Stream(delivery))
    }

    /// Builds a `multipart/byteranges` body for `ranges` of a file of `len` bytes (RFC 9110 §14.6).
    async fn multipart(
        &mut self,
        ranges: Vec<Range<u64>>,
        len: u64,
    ) -> Result<ProxyBody, UnusableResponse> {
        // A multipart body that is still arriving needs a safe validator. Nothing else could prove that a resumed response has the same
        // version as the earlier parts.
        if matches!(self.grant.body(), CachedBody::Arriving(_))
            && !self.grant.head().has_safe_validator()
        {
            return Err(UnusableResponse);
        }
        let default_type = HeaderValue::from_static("application/octet-stream");
        let boundary = format!("{:016x}", getrandom::u64().map_err(|_| UnusableResponse)?);
        let framing = MultipartFraming::new(
            &boundary,
            self.headers.get(CONTENT_TYPE).cloned().unwrap_or(default_type),
            len,
        );
        self.headers.remove(CONTENT_LENGTH);
        self.headers.insert(CONTENT_TYPE, MultipartFraming::content_type(&boundary));
        let mut parts = Vec::with_capacity(ranges.len());
        let closing_boundary = framing.closing_boundary();
        let mut total_len = closing_boundary.len() as u64;
        for range in ranges {
            let part_header = framing.part_header(&range);
            total_len += part_header.len() as u64 + range.end - range.start;
            // Open each part in advance until the origin has confirmed the version, because fetching a missing slice could reveal a new
            // version.
            let opens_eagerly = parts.is_empty() || self.result.served.is_from_cache();
            let part = match self.stripes {
                Some(stripes) if parts.is_empty() => self.open_stripes(stripes, range).await?,
                Some(stripes) => {
                    let body = (self.grant.head(), stripes);
                    Box::new(StripeReader::new(self.cache, self.request, body, range))
                        .into_delivery()
                }
                None if opens_eagerly => Delivery::new(self.open(range).await?, None),
                None => Delivery::new(self.reader(self.grant.body().clone(), range), None),
            };
            parts.push((part_header, part));
        }
        Ok(ProxyBody::Stream(Delivery::multipart(parts, closing_boundary, total_len)))
    }

    fn reader(&self, body: CachedBody, range: Range<u64>) -> DeliveryReader {
        DeliveryReader::new(
            &self.cache.bodies,
            self.request,
            self.grant.head().clone(),
            body,
            range,
        )
    }

    /// Opens `range` of a body whose slices are spread across members. This member cannot tell whether the other members had their slices
    /// cached, so it changes a cache status of "hit" to "miss".
    async fn open_stripes(
        &mut self,
        stripes: StripeLayout,
        range: Range<u64>,
    ) -> Result<Delivery, UnusableResponse> {
        let pending_delivery =
            self.cache.read_stripes(self.request, (self.grant.head(), stripes), range);
        if self.result.served == ProxyCacheOutcome::Hit {
            let status = CacheStatus::forwarded(Forward::UriMiss);
            self.result = CacheResult::new(status, ProxyCacheOutcome::Miss, Reason::OtherMember);
        }
        pending_delivery.await.ok_or(UnusableResponse)
    }

    /// Opens a reader for `range` and checks that the first bytes are available. Failing before the headers are sent lets the caller fall
    /// back to the origin instead of truncating the response.
    async fn open(&mut self, range: Range<u64>) -> Result<DeliveryReader, UnusableResponse> {
        let body = self.grant.body().clone();
        if let CachedBody::Arriving(shared_body) = &body {
            let shared_reader = shared_body.reader(range.start, shared_body.len.map(|_| range.end));
            if shared_body.is_far_ahead(range.start) || shared_reader.is_too_late() {
                return Err(UnusableResponse);
            }
            return Ok(self
                .reader(body.clone(), range)
                .with_shared_source(shared_body.clone(), shared_reader));
        }
        let mut reader = self.reader(body, range);
        let is_confirmed =
            matches!(self.result.served, ProxyCacheOutcome::Miss | ProxyCacheOutcome::Revalidated);
        let opened = reader.open_first_slice(is_confirmed).await;
        let source = opened.ok_or_log("a sliced response is unusable").ok_or(UnusableResponse)?;
        let status = CacheStatus::forwarded(Forward::Partial).stored();
        let fetch_result = match source {
            SliceSource::Cache => return Ok(reader),
            // For a client that wants the whole body, report a running download as "not yet stored" rather than as a missing slice.
            SliceSource::Joined if self.request.range().is_none() => {
                CacheResult::joined(CacheStatus::forwarded(Forward::UriMiss), Reason::NotYetStored)
            }
            SliceSource::Joined => CacheResult::joined(status, Reason::MissingSlice),
            SliceSource::Origin | SliceSource::PassThrough => {
                CacheResult::new(status, ProxyCacheOutcome::Miss, Reason::MissingSlice)
            }
        };
        if self.result.served.is_from_cache() {
            self.result = fetch_result;
        }
        Ok(reader)
    }
}
