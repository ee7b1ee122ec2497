//! Describes a stored response for `explain`: its lifetime, where that lifetime comes from, and how many slices are stored.
use std::ops::Range;

use http::header::{CACHE_CONTROL, ETAG, LAST_MODIFIED};
use straightway_caching::{LifetimeSource, Stored, Timestamp};

use super::finding::{SliceCount, StoredFacts};
use crate::request::ProxyRequest;
use crate::request::mirrored::{DIGEST_HEADER, LENGTH_HEADER, MirrorStep, parse_header};
use crate::shared::sharing::CachedResponse;
use crate::store::responses::ResponseStore;
use crate::store::stored_response::StoredResponse;
use crate::upstream::IMMUTABLE_LIFETIME;

/// Maximum number of slices to look up when counting a body's stored slices. This covers 512 GiB at the usual slice size.
const MAX_SLICES: usize = 64 * 1024;

pub(super) fn facts(
    store: &ResponseStore,
    request: &ProxyRequest,
    response: &CachedResponse,
    now: Timestamp,
) -> StoredFacts {
    let head = &*response.head;
    let entry = response.entry();
    let fields = head.headers();
    let freshness = head.freshness();
    let stated = request.mirrored.as_ref().and_then(|_| parse_header(fields, &LENGTH_HEADER));
    // Take the real age from the stored head, because a soft purge inflates the age of the copy that the lookup returns.
    let unpurged = entry.map_or(freshness, |entry| entry.head.freshness());
    StoredFacts {
        status: head.status().as_u16(),
        len: stated.or(entry.map(StoredResponse::len)),
        age_s: unpurged.age(now).as_secs(),
        lifetime_s: Some(freshness.lifetime().as_secs()),
        lifetime_source: lifetime_source(request, head).to_owned(),
        is_fresh: freshness.is_fresh(now) && !freshness.must_validate(),
        is_soft_purged: unpurged.is_fresh(now) && !freshness.is_fresh(now),
        etag: parse_header(fields, &ETAG),
        last_modified: parse_header(fields, &LAST_MODIFIED),
        cache_control: parse_header(fields, &CACHE_CONTROL),
        digest: request.mirrored.as_ref().and_then(|_| parse_header(fields, &DIGEST_HEADER)),
        slices: entry.and_then(|entry| count_slices(store, entry, &(0..entry.len()))),
    }
}

/// Whether eviction is the likely reason why the response to `request`, or some of its slices, is missing.
pub(super) fn was_evicted(
    store: &ResponseStore,
    request: &ProxyRequest,
    response: Option<&CachedResponse>,
) -> bool {
    let is_named = request
        .mirrored
        .as_ref()
        .is_some_and(|mirrored| matches!(mirrored.step, MirrorStep::Body(_)));
    let is_remembered = match response.and_then(CachedResponse::entry) {
        Some(entry) => store.stored_bytes(entry).1,
        None => store.was_evicted(request.key()),
    };
    !store.is_kept(request.key()) && (is_remembered || is_named && store.has_been_full())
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
    let held = indices.take(MAX_SLICES).filter(|index| store.may_hold(&body.slice_key(*index)));
    Some(SliceCount { stored: held.count() as u64, total })
}

/// Whether the route's current settings would give the response a different lifetime than it was stored with.
pub(super) fn has_outdated_lifetime(request: &ProxyRequest, head: &Stored) -> bool {
    let fields = head.headers().clone();
    let selecting = head.selecting();
    let anew = Stored::restore(request.policy(), head.status(), fields, &selecting, head.times());
    anew.freshness().lifetime() != head.freshness().lifetime()
}

/// Returns the name of the directive, header or route setting that determines a response's lifetime. The node writes some settings into the
/// stored headers, so a header may only repeat a setting. If both give the same lifetime, this function therefore reports the setting.
fn lifetime_source(request: &ProxyRequest, head: &Stored) -> &'static str {
    let settings = &request.route.settings;
    let policy = request.policy();
    let lifetime = head.freshness().lifetime();
    let fields = head.headers();
    let (key, chosen) = match head.status().as_u16() {
        404 | 410 => ("not_found_ttl", policy.not_found_lifetime),
        _ => ("ttl", policy.default_lifetime),
    };
    let source = policy.lifetime_source(head.status(), fields);
    let (field, name) = match source {
        LifetimeSource::Targeted => ("cdn-cache-control", "CDN-Cache-Control"),
        LifetimeSource::SMaxAge => ("cache-control", "s-maxage"),
        LifetimeSource::MaxAge => ("cache-control", "max-age"),
        LifetimeSource::Expires => ("expires", "Expires"),
        _ if has_outdated_lifetime(request, head) => return "earlier settings",
        LifetimeSource::Policy => return key,
        LifetimeSource::Heuristic if fields.contains_key(LAST_MODIFIED) => return "Last-Modified",
        LifetimeSource::Heuristic => return "none",
    };
    let is_set =
        |(name, value): &(http::HeaderName, _)| name == field && fields.get(name) == Some(value);
    let is_chosen = chosen.is_some_and(|chosen| chosen.as_secs() == lifetime.as_secs());
    match settings.mirror {
        _ if settings.response_headers.set.iter().any(is_set) => "response_headers",
        Some(_) if lifetime == IMMUTABLE_LIFETIME => "mirror",
        Some(_) if is_chosen => key,
        None if settings.immutable && lifetime == IMMUTABLE_LIFETIME => "immutable",
        _ => name,
    }
}
