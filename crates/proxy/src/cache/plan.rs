//! Plans how a request is modified to fill the cache, and how to retry without a modification.
use http::header::{CACHE_CONTROL, HeaderMap, IF_MATCH, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE};
use http::{HeaderValue, StatusCode, response};
use straightway_caching::Stored;

use crate::body::fill::reader::SHORT_RANGE_BYTES;
use crate::cache::service::HttpCache;
use crate::extent::may_be_range;
use crate::ranges::range_header;
use crate::request::{CONDITIONAL_HEADERS, ProxyRequest};
use crate::route::OriginAddress;
use crate::shared::collapse::hints::UrlHint;
use crate::shared::sharing::CachedResponse;

/// The changes to a request on its way to the origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FetchPlan {
    range: RangePlan,
    conditions: ConditionPlan,
    /// Whether the response is likely to be of use to other clients.
    is_shareable: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum RangePlan {
    /// Leave the client's `Range` header, if any, unchanged.
    AsSent,
    /// Send this `Range`, so that the body can be stored in slices. It usually covers one slice, but some client ranges, such as
    /// `bytes=-100`, are sent unchanged.
    Slice(HeaderValue),
    /// Remove the `Range` header, to get the whole body.
    Whole,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConditionPlan {
    AsSent,
    /// Replace the client's conditional headers with the stale response's validators.
    Revalidate,
    /// Remove the conditional headers, so that the origin sends a body that other clients can share instead of a 304.
    Removed,
}

impl FetchPlan {
    /// The request as the client sent it.
    pub(crate) const AS_SENT: Self =
        Self { range: RangePlan::AsSent, conditions: ConditionPlan::AsSent, is_shareable: false };

    /// Plans how to modify a request for the origin. Set `needs_body` to fetch a body that other clients can share. Even with no stored
    /// response to revalidate, the client's conditional headers are then removed, so that the origin sends the body instead of a 304.
    pub(crate) fn new(
        cache: &HttpCache,
        request: &ProxyRequest,
        stale: Option<&CachedResponse>,
        needs_body: bool,
    ) -> Self {
        let has_hint = |hint| cache.hints.has(request.key(), hint);
        let is_storable = !request.directives().no_store && !cache.is_hit_for_pass(request);
        let may_slice = || {
            is_storable
                && !request.is_signed
                && !has_hint(UrlHint::ForwardClientRange)
                && !cache.store.is_stalled()
        };
        let slice_range = request
            .range()
            .filter(|_| may_slice())
            .and_then(|range| first_slice_range(range, cache.store.slice_len()));
        // Do not revalidate a stored error. A 304 would only confirm that the error page is unchanged, yet it would extend the error's
        // lifetime.
        let can_revalidate = stale.is_some_and(|stale| {
            stale.head.status().as_u16() < 400 && !predates_ttl(request, &stale.head)
        });
        let conditions = match () {
            () if request.is_signed || has_hint(UrlHint::NoConditionalRequests) => {
                ConditionPlan::AsSent
            }
            () if can_revalidate => ConditionPlan::Revalidate,
            () if needs_body && is_storable => ConditionPlan::Removed,
            () => ConditionPlan::AsSent,
        };
        let is_shareable = is_storable
            && (request.range().is_none()
                || slice_range.is_some()
                || conditions == ConditionPlan::Revalidate);
        Self {
            range: slice_range.map_or(RangePlan::AsSent, RangePlan::Slice),
            conditions,
            is_shareable,
        }
    }

    pub(crate) fn is_shareable(&self) -> bool {
        self.is_shareable
    }

    pub(crate) fn revalidates(&self) -> bool {
        self.conditions == ConditionPlan::Revalidate
    }

    pub(crate) fn requests_slice(&self) -> bool {
        matches!(self.range, RangePlan::Slice(_))
    }

    pub(crate) fn without_range(&self) -> Self {
        Self { range: RangePlan::Whole, ..self.clone() }
    }

    pub(crate) fn for_first_byte(&self) -> Self {
        Self { range: RangePlan::Slice(range_header(&(0..1))), ..self.clone() }
    }

    /// If the origin answered a request for a whole large body with 400 or 413, returns a retry plan that requests only the first slice.
    pub(crate) fn for_sliced_retry(
        &self,
        request: &ProxyRequest,
        status: StatusCode,
        slice_len: u64,
    ) -> Option<Self> {
        let is_whole = request.method == http::Method::GET
            && request.range().is_none_or(|range| range == "bytes=0-")
            && request.expected_len().is_some_and(|len| len > slice_len);
        if !(is_whole && matches!(status.as_u16(), 400 | 413)) {
            return None;
        }
        let first_slice = RangePlan::Slice(range_header(&(0..slice_len)));
        (self.range != first_slice).then(|| Self { range: first_slice, ..self.clone() })
    }

    pub(crate) fn without_revalidation(&self) -> Self {
        Self { conditions: ConditionPlan::AsSent, ..self.clone() }
    }

    /// Applies the planned range and conditions to the fields of the outgoing request.
    pub(crate) fn apply(
        &self,
        headers: &mut HeaderMap,
        request: &ProxyRequest,
        stale: Option<&CachedResponse>,
    ) {
        if self.conditions != ConditionPlan::AsSent {
            for name in &CONDITIONAL_HEADERS {
                headers.remove(name);
            }
        }
        if let Some(stale) = stale.filter(|_| self.revalidates()) {
            let mut validators = HeaderMap::new();
            stale.head.make_conditional(&request.method, &mut validators);
            headers.extend(validators);
        }
        if self.range != RangePlan::AsSent {
            headers.remove(IF_RANGE);
            headers.remove(RANGE);
        }
        if let RangePlan::Slice(range) = &self.range {
            headers.insert(RANGE, range.clone());
        }
    }

    pub(crate) fn changes_range(&self, request: &ProxyRequest) -> bool {
        match &self.range {
            RangePlan::AsSent => false,
            RangePlan::Slice(range) => {
                request.range() != Some(range) || request.headers.contains_key(IF_RANGE)
            }
            RangePlan::Whole => true,
        }
    }

    /// Whether the origin may have sent only the requested range, but with status 200 instead of 206. This is suspected if the body's
    /// length fits that range.
    pub(crate) fn may_be_range(&self, request: &ProxyRequest, head: &response::Parts) -> bool {
        let sent_range = match &self.range {
            RangePlan::AsSent => request.range(),
            RangePlan::Slice(range) => Some(range),
            RangePlan::Whole => None,
        };
        sent_range.is_some_and(|sent_range| may_be_range(sent_range, head.status, &head.headers))
    }

    /// Checks whether the origin's error `status` may be due to this plan's changes to the `Range` or conditional headers. If so, returns a
    /// hint that turns off the suspected change for this URL.
    pub(crate) fn hint_for_error(
        &self,
        request: &ProxyRequest,
        status: StatusCode,
    ) -> Option<UrlHint> {
        match status.as_u16() {
            ..400 | 404 | 410 | 429 => None,
            _ if self.changes_range(request) => Some(UrlHint::ForwardClientRange),
            400 | 412 | 500 | 501 if self.revalidates() => Some(UrlHint::NoConditionalRequests),
            _ => None,
        }
    }

    /// Whether a response with `status` is also valid for the client's unmodified request, and so can be forwarded.
    pub(crate) fn can_forward_response(&self, request: &ProxyRequest, status: StatusCode) -> bool {
        let has_precondition =
            [IF_MATCH, IF_UNMODIFIED_SINCE].iter().any(|name| request.headers.contains_key(name));
        let drops_precondition = has_precondition && self.conditions != ConditionPlan::AsSent;
        match status {
            StatusCode::NOT_MODIFIED => !self.revalidates(),
            _ if status.is_success() => !self.changes_range(request) && !drops_precondition,
            _ => true,
        }
    }
}

/// Whether a response was cached before its route was given a `ttl`, and so still has `no-cache`. Applies only to routes whose origin is a
/// local folder. Such a response must be refetched instead of revalidated, because a 304 would preserve the `no-cache`.
fn predates_ttl(request: &ProxyRequest, head: &Stored) -> bool {
    let settings = &request.route.settings;
    matches!(settings.origins[..], [OriginAddress::Folder(_)])
        && settings.policy.default_lifetime.is_some()
        && settings.response_headers.set.iter().all(|(name, _)| name != CACHE_CONTROL)
        && head.headers().get(CACHE_CONTROL).is_some_and(|value| value == "no-cache")
}

/// Widens the client's `Range` header `header` to the whole slice in which its first range starts. Slices are `slice_len` bytes long.
/// Suffix ranges and `bytes=0-` are not widened. Neither is a short range far into a slice, because the client would have to wait for the
/// bytes before it. Returns `None` if the header cannot be parsed.
fn first_slice_range(header: &HeaderValue, slice_len: u64) -> Option<HeaderValue> {
    let ranges = header.to_str().ok()?.strip_prefix("bytes=")?;
    let first_range = ranges.split(',').next()?.trim();
    // Do not convert these ranges to a slice. `0-` is the whole body, which is better stored whole. The slice of a suffix range depends on
    // the body's length, which is unknown.
    if ranges == "0-" || first_range.starts_with('-') {
        return HeaderValue::try_from(format!("bytes={first_range}")).ok();
    }
    let (first_byte, last_byte) = first_range.split_once('-')?;
    let first_byte = first_byte.parse::<u64>().ok()?;
    let slice_start = first_byte / slice_len * slice_len;
    // Send a short range far into a slice unchanged, so that the client need not wait for the bytes before it. The slice is fetched in the
    // background.
    let is_short = |last_byte: u64| {
        last_byte.checked_sub(first_byte).is_some_and(|span| span < SHORT_RANGE_BYTES)
            && last_byte - slice_start >= SHORT_RANGE_BYTES
    };
    if first_range == ranges && last_byte.parse().is_ok_and(is_short) {
        return Some(header.clone());
    }
    Some(range_header(&(slice_start..slice_start.checked_add(slice_len)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_widened_to_the_slice_in_which_it_begins() {
        for (range, expected) in [
            ("bytes=0-9", Some("bytes=0-99")),
            ("bytes=250-", Some("bytes=200-299")),
            ("bytes=100-109, 0-9", Some("bytes=100-199")),
            ("bytes=0-", Some("bytes=0-")),
            ("bytes=-5,0-9", Some("bytes=-5")),
            ("bytes=18446744073709551615-", None),
            ("lines=1-2", None),
        ] {
            let slice = first_slice_range(&HeaderValue::from_static(range), 100);
            assert_eq!(slice, expected.map(HeaderValue::from_static), "{range}");
        }
    }
}
