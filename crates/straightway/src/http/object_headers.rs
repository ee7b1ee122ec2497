//! The header values of a stored object, cached for the next request for it.
//!
//! Formatting a date, two digests and a length takes about as long as finding the object, yet only `Age` and `Date` change between
//! requests. Each network thread therefore caches the formatted values of recent objects, and the whole header map of frequently read ones.
//! The cache is a direct-mapped table of [`SLOTS`] entries, indexed by [`Version`]. A new entry replaces the one in its slot, so there is
//! no eviction order, and no lock is needed.
use std::cell::RefCell;
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use http::header::{
    ACCEPT_RANGES, AGE, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_LOCATION,
    CONTENT_TYPE, DATE, ETAG, EXPIRES, HeaderMap, LAST_MODIFIED, VARY,
};
use http::{HeaderName, HeaderValue};
use straightway_cache::{Object, ObjectMeta, Version};

use super::cache_status::{CACHE_STATUS, HIT};
use super::conditional::{Current, format_date};
use super::{cache_control, date, digest, etag};
use crate::objects::ObjectDescription;
use crate::objects::fields::{CDN_CACHE_CONTROL, StoredHeaders};

/// Number of slots in each network thread's header cache. Must be a power of two.
const SLOTS: usize = 1024;
/// An object's formatted headers are cached only if its stored headers (its attributes) take at most this many bytes. The cached values
/// point into the attributes buffer, so they keep all of it in memory.
const MAX_ATTRIBUTES_BYTES: usize = 2048;

thread_local! {
    static HEADS: RefCell<Box<[Option<ObjectHeaders>]>> = RefCell::new((0..SLOTS).map(|_| None).collect());
}

/// A locally cached object, paired with its cluster-wide metadata if it is a cluster object.
pub(crate) type DescribedObject<'a> = (&'a Object, Option<&'a ObjectDescription>);

/// Calls `f` on the object's formatted response headers, which come from a thread-local cache if possible.
pub(crate) fn with_cached<R>(
    (object, description): DescribedObject<'_>,
    f: impl FnOnce(&mut ObjectHeaders) -> R,
) -> R {
    let version = object.version();
    let attributes = description.map_or(object.attributes(), ObjectDescription::attributes);
    // Prefer the cluster-wide metadata, because each member's copy of an object has different timestamps.
    let build_headers = |version| match description {
        Some(description) => {
            ObjectHeaders::new(version, &description.meta(), description.stored_headers())
        }
        None => ObjectHeaders::new(version, object.meta(), StoredHeaders::decode(attributes)),
    };
    // Bypass the header cache if the stored headers are too large, or came from another member's copy. The cache is keyed by the local
    // copy's version, which does not identify another copy's headers.
    if attributes.len() > MAX_ATTRIBUTES_BYTES || attributes.len() != object.attributes().len() {
        return f(&mut build_headers(None));
    }
    HEADS.with_borrow_mut(|header_cache| {
        let slot = &mut header_cache[slot_of(version)];
        match slot {
            Some(head) if head.version == Some(version) => f(head),
            _ => f(slot.insert(build_headers(Some(version)))),
        }
    })
}

/// The headers of one version of an object.
#[derive(Debug)]
pub(crate) struct ObjectHeaders {
    version: Option<Version>,
    etag: HeaderValue,
    last_modified: HeaderValue,
    content_type: HeaderValue,
    repr_digest: Option<HeaderValue>,
    content_length: HeaderValue,
    /// A `Cache-Control: max-age` value with the object's full TTL. Clients subtract `Age` to get the remaining time (RFC 9111 §4.2).
    cache_control: Option<HeaderValue>,
    /// The headers stored with the object. The ones that a 304 response must include come first.
    stored_headers: Vec<(HeaderName, HeaderValue)>,
    /// How many headers at the start of `stored_headers` are also sent in a 304 response.
    not_modified_count: usize,
    has_weak_date: bool,
    /// Whether the `Age` header reports the time since the object was stored. If false, `Age` is always 0. That applies to an object
    /// uploaded with caching headers whose lifetime differs from its TTL. Each response then gives clients the full lifetime from those
    /// headers.
    reports_age: bool,
    stored_ms: u64,
    last_modified_ms: u64,
    /// The Unix time in seconds for which `age` and `hit_headers` were computed.
    cached_second: u64,
    age: HeaderValue,
    /// The cached header map for a 200 response with the full body.
    hit_headers: Option<Box<HeaderMap>>,
}

impl ObjectHeaders {
    fn new(version: Option<Version>, meta: &ObjectMeta, fields: StoredHeaders) -> Self {
        let stored_ms = meta.stored_ms;
        let is_sent_in_304 =
            |(name, _): &(HeaderName, HeaderValue)| NOT_MODIFIED_HEADERS.contains(name);
        let (mut stored_headers, other_headers): (Vec<_>, Vec<_>) =
            fields.headers.into_iter().partition(is_sent_in_304);
        let not_modified_count = stored_headers.len();
        let has_own_lifetime = stored_headers.iter().any(|(name, value)| {
            [CDN_CACHE_CONTROL, EXPIRES].contains(name)
                || *name == CACHE_CONTROL && cache_control::has_lifetime_directive(value.as_bytes())
        });
        stored_headers.extend(other_headers);
        let lifetime_ms = meta.expires_ms.map(|end_ms| end_ms.saturating_sub(stored_ms));
        let cache_lines = stored_headers.iter().filter(|(name, _)| *name == CACHE_CONTROL);
        let downstream_lifetime =
            cache_control::downstream_lifetime(cache_lines.map(|(_, value)| value.as_bytes()));
        Self {
            version,
            etag: to_header_value(etag::of(meta)),
            last_modified: to_header_value(format_date(meta.last_modified_ms)),
            content_type: meta
                .content_type
                .as_deref()
                .map_or(OCTET_STREAM, |media_type| to_header_value(media_type.to_owned())),
            repr_digest: meta.digest.as_ref().map(|bytes| to_header_value(digest::format(bytes))),
            content_length: HeaderValue::from(meta.len),
            // Generate `max-age` from the TTL only if the upload's caching headers set no lifetime. Those headers take precedence, because
            // they can carry other directives too.
            cache_control: lifetime_ms
                .filter(|_| !has_own_lifetime)
                .map(|lifetime_ms| to_header_value(format!("max-age={}", lifetime_ms / 1000))),
            reports_age: !has_own_lifetime
                || downstream_lifetime.is_some_and(|stated_lifetime| {
                    lifetime_ms == u64::try_from(stated_lifetime.as_millis()).ok()
                }),
            stored_headers,
            not_modified_count,
            has_weak_date: fields.shared_second,
            stored_ms,
            last_modified_ms: meta.last_modified_ms,
            cached_second: u64::MAX,
            age: ZERO,
            hit_headers: None,
        }
    }

    /// Builds the response headers from cluster metadata, for an object that has no local copy.
    pub(crate) fn from_description(description: &ObjectDescription) -> Self {
        Self::new(None, &description.meta(), description.stored_headers())
    }

    /// Returns the validators (`ETag` and modification time) for evaluating conditional requests.
    pub(crate) fn current_validators(&self) -> Current<'_> {
        Current { etag: self.etag.as_bytes(), last_modified_ms: self.last_modified_ms }
    }

    /// Whether `Last-Modified` is a strong validator, because no other version of the object was stored in the same second (RFC 9110
    /// §8.8.2.2).
    pub(crate) fn has_strong_date(&self) -> bool {
        !self.has_weak_date
    }

    /// Whether the object was stored with a `Content-Encoding` header.
    pub(crate) fn is_encoded(&self) -> bool {
        self.stored_headers.iter().any(|(name, _)| *name == CONTENT_ENCODING)
    }

    /// The object's `Content-Type`.
    pub(crate) fn content_type(&self) -> &HeaderValue {
        &self.content_type
    }

    /// Adds the validators and caching headers, such as `ETag` and `Age`, that 200, 206 and 304 responses all have.
    pub(crate) fn add_validators(&mut self, headers: &mut HeaderMap, now_ms: u64) {
        self.advance_clock(now_ms);
        let date = date::value(now_ms);
        headers.insert(ETAG, self.etag.clone());
        // `Last-Modified` must not be later than `Date` (RFC 9110 §8.8.2.1). Clamp it, in case the system clock was set back.
        let is_in_past = self.last_modified_ms / 1000 <= now_ms / 1000;
        headers.insert(LAST_MODIFIED, if is_in_past { &self.last_modified } else { &date }.clone());
        headers.insert(DATE, date);
        headers.insert(AGE, self.age.clone());
        if let Some(max_age) = &self.cache_control {
            headers.insert(CACHE_CONTROL, max_age.clone());
        }
        append(headers, &self.stored_headers[..self.not_modified_count]);
    }

    /// Adds the headers that 200 and 206 responses share: the validators, and those that describe the body, such as `Content-Type`.
    pub(crate) fn add_representation(&mut self, headers: &mut HeaderMap, now_ms: u64) {
        self.add_validators(headers, now_ms);
        headers.insert(CONTENT_TYPE, self.content_type.clone());
        headers.insert(ACCEPT_RANGES, BYTES);
        if let Some(digest) = &self.repr_digest {
            headers.insert(digest::REPR_DIGEST, digest.clone());
        }
        append(headers, &self.stored_headers[self.not_modified_count..]);
    }

    /// Sets `Content-Length` to the size of the whole object.
    pub(crate) fn set_full_length(&self, headers: &mut HeaderMap) {
        headers.insert(CONTENT_LENGTH, self.content_length.clone());
    }

    /// Returns the cached headers for a 200 response. They are valid for one clock second. Returns `None` for the object's first request in
    /// each second, and the caller then builds the headers itself.
    ///
    /// Cloning a header map is three times as fast as building it. The map is cached only for a repeated request, so that a rarely read
    /// object does not pay for both building and cloning.
    pub(crate) fn cached_hit_headers(&mut self, now_ms: u64) -> Option<&HeaderMap> {
        if now_ms / 1000 != self.cached_second {
            return None;
        }
        if self.hit_headers.is_none() {
            let mut headers = HeaderMap::from_iter([(CACHE_STATUS, HIT)]);
            self.add_representation(&mut headers, now_ms);
            self.hit_headers = Some(Box::new(headers));
        }
        self.hit_headers.as_deref()
    }

    fn advance_clock(&mut self, now_ms: u64) {
        let second = now_ms / 1000;
        if second == self.cached_second {
            return;
        }
        self.cached_second = second;
        self.hit_headers = None;
        if self.reports_age {
            self.age = HeaderValue::from(now_ms.saturating_sub(self.stored_ms) / 1000);
        }
    }
}

/// The stored headers that a 304 response includes, because they may change while the body stays the same (RFC 9110 §15.4.5).
static NOT_MODIFIED_HEADERS: [HeaderName; 5] =
    [CACHE_CONTROL, CDN_CACHE_CONTROL, EXPIRES, VARY, CONTENT_LOCATION];

fn append(headers: &mut HeaderMap, extra_headers: &[(HeaderName, HeaderValue)]) {
    for (name, value) in extra_headers {
        headers.append(name.clone(), value.clone());
    }
}

const OCTET_STREAM: HeaderValue = HeaderValue::from_static("application/octet-stream");
const BYTES: HeaderValue = HeaderValue::from_static("bytes");
const ZERO: HeaderValue = HeaderValue::from_static("0");

/// Converts `text` to a header value, or to `application/octet-stream` if it is invalid. That fallback fits because a stored content type
/// is the only input that can be invalid.
fn to_header_value(text: String) -> HeaderValue {
    HeaderValue::from_maybe_shared(Bytes::from(text)).unwrap_or(OCTET_STREAM)
}

fn slot_of(version: Version) -> usize {
    let mut hasher = SlotHasher(0);
    version.hash(&mut hasher);
    usize::try_from(hasher.finish() >> 32).unwrap_or(0) & (SLOTS - 1)
}

/// A fast multiplicative hasher that maps an object version to a slot of the header cache. It needs no DoS resistance, because clients do
/// not choose versions and a collision only evicts one entry.
struct SlotHasher(u64);

impl Hasher for SlotHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta() -> ObjectMeta {
        ObjectMeta {
            key: "k".into(),
            len: 0,
            content_type: None,
            tags: Vec::new(),
            stored_ms: 1_000_000,
            expires_ms: Some(4_600_000),
            last_modified_ms: 1_000_000,
            digest: None,
        }
    }

    #[test]
    fn a_repeated_hit_has_the_headers_of_the_first_hit_of_its_second() {
        for kept in ["public", "no-cache"] {
            let list = vec![(CACHE_CONTROL, HeaderValue::from_static(kept))];
            let mut head = ObjectHeaders::new(
                None,
                &meta(),
                StoredHeaders { headers: list, ..StoredHeaders::default() },
            );
            // At the end, the clock is set back to before the object was stored.
            for now_ms in [1_300_000, 1_301_000, 999_000] {
                assert_eq!(head.cached_hit_headers(now_ms), None);
                let mut first = HeaderMap::from_iter([(CACHE_STATUS, HIT)]);
                head.add_representation(&mut first, now_ms);
                assert_eq!(head.cached_hit_headers(now_ms + 999), Some(&first));
            }
        }
    }

    #[test]
    fn the_age_counts_only_against_the_lifetime_that_the_object_has() {
        for (kept, age, expected) in [
            (None, "300", "max-age=3600"),
            (Some("public, max-age=3600"), "300", "public, max-age=3600"),
            // A browser may keep it for a minute, whenever it asks.
            (Some("max-age=60, s-maxage=3600"), "0", "max-age=60, s-maxage=3600"),
            (Some("no-cache"), "0", "no-cache"),
            (Some("public"), "300", "max-age=3600, public"),
        ] {
            let list = kept.map(|value| (CACHE_CONTROL, HeaderValue::from_static(value)));
            let fields =
                StoredHeaders { headers: list.into_iter().collect(), ..StoredHeaders::default() };
            let mut headers = HeaderMap::new();
            ObjectHeaders::new(None, &meta(), fields).add_validators(&mut headers, 1_300_999);
            assert_eq!(headers[AGE], age, "{expected}");
            let lines: Vec<_> =
                headers.get_all(CACHE_CONTROL).iter().map(HeaderValue::as_bytes).collect();
            assert_eq!(lines.join(&b", "[..]), expected.as_bytes());
        }
    }
}
