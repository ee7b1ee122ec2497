//! The `Date` header (RFC 9110 §6.6.1).
//!
//! hyper's cached date only moves forwards, so it is wrong after the system clock is set back. Setting the header here also lets all dates
//! in a response use one clock reading, so `Last-Modified` is never later than `Date`.
use std::cell::RefCell;

use bytes::Bytes;
use http::HeaderValue;
use http::header::{DATE, HeaderMap};

use super::conditional::format_date;
use crate::clock::now_ms;

thread_local! {
    /// Caches the most recently formatted `Date` value with its Unix time in seconds, because formatting a date is as slow as a cache
    /// lookup.
    static LATEST: RefCell<(u64, HeaderValue)> =
        const { RefCell::new((u64::MAX, HeaderValue::from_static(""))) };
}

/// The `Date` value for a time in milliseconds since the Unix epoch.
pub(crate) fn value(now_ms: u64) -> HeaderValue {
    LATEST.with_borrow_mut(|(second, value)| {
        if *second != now_ms / 1000 {
            *second = now_ms / 1000;
            *value = HeaderValue::from_maybe_shared(Bytes::from(format_date(now_ms)))
                .unwrap_or(HeaderValue::from_static(""));
        }
        value.clone()
    })
}

/// Adds `Date` to a response that does not have it.
pub(crate) fn insert_if_missing(headers: &mut HeaderMap) {
    // Scan the names instead of calling `contains_key`. A response has few headers, so this is faster than hashing.
    if !headers.keys().any(|name| name == DATE) {
        headers.insert(DATE, value(now_ms()));
    }
}

#[cfg(test)]
mod tests {
    use super::value;

    #[test]
    fn the_date_follows_the_clock_in_both_directions() {
        for (ms, date) in [
            (784_111_777_999, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (784_111_778_000, "Sun, 06 Nov 1994 08:49:38 GMT"),
            (784_111_717_000, "Sun, 06 Nov 1994 08:48:37 GMT"),
        ] {
            assert_eq!(value(ms), date);
        }
    }
}
