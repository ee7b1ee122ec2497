//! Describes a stored response for `explain`: its lifetime, where that lifetime comes from, and how many slices are stored.
use std::ops::Range;

use http::header::{CACHE_CONTROL, ETAG, LAST_MODIFIED};
use straightway_caching::{LifetimeSource, Stored, Timestamp};
use straightway_mirrors::HubRequest;

use super::finding::{SliceCount, StoredResponseInfo};
use crate::request::ProxyRequest;
use crate::request::mirrored::{
    DIGEST_HEADER, LENGTH_HEADER, MirrorStep, has_only_xet_hash, parse_header,
};
use crate::shared::sharing::CachedResponse;
use crate::store::responses::ResponseStore;
use crate::store::stored_response::StoredResponse;
use crate::upstream::IMMUTABLE_LIFETIME;

/// Maximum number of slices to look up when counting a body's stored slices. This covers 512 GiB at the usual slice size.
const MAX_SLICES: usize = 64 * 1024;

pub(super) fn describe(
    store: &ResponseStore,
    request: &ProxyRequest,
    response: &CachedResponse,
    now: Timestamp,
) -> StoredResponseInfo {
    let head = &*response.head;
    let entry = response.entry();
    let headers = head.headers();
    let freshness = head.freshness();
    let declared_len =
        request.mirror_request.as_ref().and_then(|_| parse_header(headers, &LENGTH_HEADER));
    // Take the real age from the stored head, because a soft purge inflates the age of the copy that the lookup returns.
    let stored_freshness = entry.map_or(freshness, |entry| entry.head.freshness());
    let commit = if has_only_xet_hash(headers) { HubRequest::commit_of(headers) } else { None };
    StoredResponseInfo {
        status: head.status().as_u16(),
        len: declared_len.or(entry.map(StoredResponse::len)),
        age_s: stored_freshness.age(now).as_secs(),
        lifetime_s: Some(freshness.lifetime().as_secs()),
        lifetime_source: lifetime_source(request, head).to_owned(),
        is_fresh: freshness.is_fresh(now) && !freshness.must_validate(),
        is_soft_purged: stored_freshness.is_fresh(now) && !freshness.is_fresh(now),
        etag: parse_header(headers, &ETAG),
        last_modified: parse_header(headers, &LAST_MODIFIED),
        cache_control: parse_header(headers, &CACHE_CONTROL),
        digest: request.mirror_request.as_ref().and_then(|_| parse_header(headers, &DIGEST_HEADER)),
        commit: commit.map(str::to_owned),
        slices: entry.and_then(|entry| count_slices(store, entry, &(0..entry.len()))),
    }
}

/// Whether eviction is the likely reason why the response to `request`, or some of its slices, is missing.
pub(super) fn was_evicted(
    store: &ResponseStore,
    request: &ProxyRequest,
    response: Option<&CachedResponse>,
) -> bool {
    let is_shared_body = request
        .mirror_request
        .as_ref()
        .is_some_and(|mirror_request| matches!(mirror_request.step, MirrorStep::Body(_)));
    let has_ghost = match response.and_then(CachedResponse::entry) {
        Some(entry) => store.stored_bytes(entry).1,
        None => store.was_evicted(request.key()),
    };
    !store.is_kept(request.key()) && (has_ghost || is_shared_body && store.has_been_full())
}

/// Counts the slices that overlap `range`, and how many of them are stored. Returns `None` if the body is not sliced.
pub(super) fn count_slices(
    store: &ResponseStore,
    entry: &StoredResponse,
    range: &Range<u64>,
) -> Option<SliceCount> {
    let body = entry.sliced_body()?;
    let indices = body.slice_indices(range);
    let total = indices.end.saturating_sub(indices.start);
    let stored_slices =
        indices.take(MAX_SLICES).filter(|index| store.may_contain(&body.slice_key(*index)));
    Some(SliceCount { stored: stored_slices.count() as u64, total })
}

/// Whether the route's current settings would give the response a different lifetime than it was stored with.
pub(super) fn has_outdated_lifetime(request: &ProxyRequest, head: &Stored) -> bool {
    let headers = head.headers().clone();
    let selecting_headers = head.selecting();
    let recomputed_head =
        Stored::restore(request.policy(), head.status(), headers, &selecting_headers, head.times());
    recomputed_head.freshness().lifetime() != head.freshness().lifetime()
}

/// Returns the name of the directive, header or route setting that determines a response's lifetime. The node writes some settings into the
/// stored headers, so a header may only repeat a setting. If both give the same lifetime, this function therefore reports the setting.
fn lifetime_source(request: &ProxyRequest, head: &Stored) -> &'static str {
    let settings = &request.route.settings;
    let policy = request.policy();
    let lifetime = head.freshness().lifetime();
    let headers = head.headers();
    let (setting_name, configured_ttl) = match head.status().as_u16() {
        404 | 410 => ("not_found_ttl", policy.not_found_lifetime),
        _ => ("ttl", policy.default_lifetime),
    };
    let source = policy.lifetime_source(head.status(), headers);
    let (header_name, name) = match source {
        LifetimeSource::Targeted => ("cdn-cache-control", "CDN-Cache-Control"),
        LifetimeSource::SMaxAge => ("cache-control", "s-maxage"),
        LifetimeSource::MaxAge => ("cache-control", "max-age"),
        LifetimeSource::Expires => ("expires", "Expires"),
        _ if has_outdated_lifetime(request, head) => return "earlier settings",
        LifetimeSource::Policy => return setting_name,
        LifetimeSource::Heuristic if headers.contains_key(LAST_MODIFIED) => return "Last-Modified",
        LifetimeSource::Heuristic => return "none",
    };
    let is_set_by_route = |(name, value): &(http::HeaderName, _)| {
        name == header_name && headers.get(name) == Some(value)
    };
    let matches_setting =
        configured_ttl.is_some_and(|configured_ttl| configured_ttl.as_secs() == lifetime.as_secs());
    match settings.mirror {
        _ if settings.response_headers.set.iter().any(is_set_by_route) => "response_headers",
        Some(_) if lifetime == IMMUTABLE_LIFETIME => "mirror",
        Some(_) if matches_setting => setting_name,
        None if settings.immutable && lifetime == IMMUTABLE_LIFETIME => "immutable",
        _ => name,
    }
}
