//! The responses that a network thread served last, found by what clients send.
//!
//! Most hits are plain `GET`s for few responses. For these, a thread remembers which stored response a host and a target led to, and the
//! fields to send with it. So such a hit makes no key, reads no attributes and formats nothing. Each hit still checks two things: whether
//! the key still leads to the response, and whether that is fresh.
use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;

use http::header::{CONTENT_LENGTH, FORWARDED, HeaderMap, LOCATION, SET_COOKIE, VARY};
use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, StatusCode};
use straightway_cache::{Known, Object};
use straightway_caching::structured::members;
use straightway_caching::{CACHE_STATUS, CacheStatus, Stored, Timestamp};

use crate::proxy::Proxy;
use crate::request::ProxyRequest;
use crate::response::CACHE_NAME;
use crate::sharing::{CachedBody, Grant};
use crate::store::responses::now;
use crate::store::variants::Variants;

/// Responses that a thread remembers; a power of two.
const SLOTS: usize = 1024;
/// Longest head and target of a response that is remembered, in bytes. So all of them take at most 4 MiB and the descriptions that
/// the cache made of them.
const MAX_BYTES: usize = 4096;

thread_local! {
    static HOT: RefCell<Box<[Option<Box<Hot>>]>> = RefCell::new((0..SLOTS).map(|_| None).collect());
}

/// A response, and what leads to it.
struct Hot {
    /// The number of the routes that lead there (`Routes::number`).
    routes: u64,
    host: HeaderValue,
    target: PathAndQuery,
    known: Known,
    /// The list of variants that leads to it.
    list: Option<Known>,
    /// Whether the clients use HTTPS.
    is_https: bool,
    /// The fields that `Vary` names, as the client had them to whom the response was granted.
    varied: Box<[(HeaderName, Option<HeaderValue>)]>,
    head: Arc<Stored>,
    /// The headers to send with it at any time in `valid_ms`.
    fields: HeaderMap,
    valid_ms: Range<u64>,
}

impl Proxy {
    /// The fresh response to a `GET` without conditions, range, cache directives and credentials, if this thread remembers it.
    pub fn find_hot(
        &self,
        host: &HeaderValue,
        target: &PathAndQuery,
        request: &HeaderMap,
        is_https: bool,
    ) -> Option<(Object, HeaderMap)> {
        // Checked first, because a response that is found while this holds cannot be covered by an earlier acknowledged purge.
        if self.members.as_ref().is_some_and(|members| !members.is_surely_current()) {
            return None;
        }
        let (now, routes) = (now(), self.routes.load().number);
        let slot = slot_of(host, target);
        HOT.with_borrow_mut(|slots| {
            let fits = |slot: &usize| {
                slots[*slot].as_ref().is_some_and(|hot| {
                    hot.routes == routes
                        && hot.target == *target
                        && hot.host == *host
                        && hot.is_for(request, is_https)
                })
            };
            let slot = [slot, slot ^ 1].into_iter().find(fits)?;
            let hot = slots[slot].as_mut()?;
            if !hot.turn_to(now) {
                return None;
            }
            let object = self.store.find_again(&hot.known, hot.list.as_ref())?;
            Some((object, hot.fields.clone()))
        })
    }
}

/// Remembers a fresh response that was granted to a plain request, for [`Proxy::find_hot`].
pub(crate) fn note(
    request: &ProxyRequest,
    variants: Option<&(Arc<Variants>, Known)>,
    grant: &Grant,
) {
    let CachedBody::Stored(entry) = grant.body() else { return };
    let (head, object) = (grant.head(), &entry.object);
    let (host, target) = (&request.original.host, &request.original.path_and_query);
    let names = head.headers().get_all(VARY).iter().flat_map(|line| members(line.as_bytes()));
    // Copies, because the originals are slices of the connection's read buffer.
    let copy = |value: &HeaderValue| HeaderValue::from_bytes(value.as_bytes()).ok();
    let varied: Box<[_]> = names
        .filter_map(|name| HeaderName::from_bytes(name).ok())
        .map(|name| (name.clone(), request.headers.get(name).and_then(copy)))
        .collect();
    // With several `Vary` fields, a newer variant may fit another request better.
    let is_the_only_fit = variants.is_none_or(|(variants, _)| variants.sets.len() == 1);
    let is_personal = varied.iter().any(|(name, _)| name == FORWARDED || name == "x-forwarded-for")
        || [SET_COOKIE, LOCATION].iter().any(|name| head.headers().contains_key(name));
    let values: usize =
        varied.iter().filter_map(|(_, value)| value.as_ref()).map(HeaderValue::len).sum();
    let bytes = object.attributes().len() + target.as_str().len() + values;
    if !is_the_only_fit
        || is_personal
        || entry.slices.is_some()
        || object.is_empty()
        || head.status() != StatusCode::OK
        || head.freshness().must_validate()
        || bytes > MAX_BYTES
    {
        return;
    }
    // A copy, because the original is a slice of the connection's read buffer, and keeps all of it.
    let Ok(copy) = PathAndQuery::try_from(target.as_str()) else { return };
    let hot = Hot {
        routes: request.route.routes,
        host: host.clone(),
        target: copy,
        known: object.known(),
        list: variants.map(|(_, list)| list.clone()),
        is_https: request.client.is_https,
        varied,
        head: head.clone(),
        fields: HeaderMap::new(),
        valid_ms: 0..0,
    };
    let slot = slot_of(host, target);
    HOT.with_borrow_mut(|slots| {
        // Another variant, or another response with this slot, keeps a place beside it.
        let is_replaced =
            |was: &Hot| was.target == hot.target && was.is_for(&request.headers, hot.is_https);
        if slots[slot].as_deref().is_some_and(|was| !is_replaced(was)) {
            slots[slot ^ 1] = slots[slot].take();
        }
        slots[slot] = Some(Box::new(hot));
    });
}

impl Hot {
    /// Whether the rules of sharing would see the same request as the one to which they granted the response.
    fn is_for(&self, request: &HeaderMap, is_https: bool) -> bool {
        self.is_https == is_https
            && self.varied.iter().all(|(name, value)| request.get(name) == value.as_ref())
    }

    /// Makes the fields anew if they are not right for this time. `false`: the response is not fresh any more.
    fn turn_to(&mut self, now: Timestamp) -> bool {
        let now_ms = now.unix_ms();
        if self.valid_ms.contains(&now_ms) {
            return true;
        }
        let freshness = self.head.freshness();
        if !freshness.is_fresh(now) {
            return false;
        }
        // At a whole second of its age, a response has a second more to live than a moment later.
        let left_ms = match freshness.age(now).subsec_millis() {
            0 => 1,
            over => 1000 - u64::from(over),
        };
        self.fields = self.head.headers_at(now);
        // hyper writes the length of the body.
        self.fields.remove(CONTENT_LENGTH);
        self.fields.append(
            CACHE_STATUS,
            CacheStatus::hit(freshness.ttl_seconds(now)).to_value(CACHE_NAME),
        );
        self.valid_ms = now_ms..now_ms + left_ms;
        true
    }
}

/// Not keyed: targets that collide only push each other out, and are then found the long way.
fn slot_of(host: &HeaderValue, target: &PathAndQuery) -> usize {
    let mut hash = 0_u64;
    let mut add =
        |word: u64| hash = (hash.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    for text in [host.as_bytes(), target.as_str().as_bytes()] {
        let (words, rest) = text.as_chunks::<8>();
        for word in words {
            add(u64::from_le_bytes(*word));
        }
        add(rest.iter().fold(1, |word, byte| word << 8 | u64::from(*byte)));
    }
    usize::try_from(hash >> 32).unwrap_or_default() & (SLOTS - 1)
}
