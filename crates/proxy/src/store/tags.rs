//! The tags of responses, and the warning for a response whose tags or head the cache cannot hold.
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use http::HeaderName;
use parking_lot::Mutex;
use straightway_cache::CacheError;
use straightway_caching::Stored;

use crate::redact::redacted;

/// Tags of a response, comma-separated.
const CACHE_TAG: HeaderName = HeaderName::from_static("cache-tag");
/// Tags as Fastly takes them, separated by white space.
const SURROGATE_KEY: HeaderName = HeaderName::from_static("surrogate-key");
/// Tags as Varnish takes them, separated by white space or commas.
const XKEY: HeaderName = HeaderName::from_static("xkey");
/// At most this many URLs are named in a period, each of them once.
const MAX_WARNINGS: usize = 10;
const PERIOD: Duration = Duration::from_mins(1);

/// The tags of a response, each of them once. Origins that serve several caches send the same tags in several fields.
pub(crate) fn tags(head: &Stored) -> impl Iterator<Item = &str> {
    let fields: [(HeaderName, &[u8]); 3] =
        [(CACHE_TAG, b","), (SURROGATE_KEY, b" \t"), (XKEY, b", \t")];
    let (mut tags, mut seen) = (Vec::new(), BTreeSet::new());
    for (name, separators) in fields {
        for line in head.headers().get_all(name) {
            let words = line.as_bytes().split(|byte| separators.contains(byte));
            // No purge can name a tag that is not UTF-8.
            let words = words.filter_map(|tag| str::from_utf8(tag.trim_ascii()).ok());
            tags.extend(words.filter(|tag| !tag.is_empty() && seen.insert(*tag)));
        }
    }
    tags.into_iter()
}

/// The keys that were warned of in the current period, and when.
#[derive(Debug, Default)]
pub(super) struct Oversized(Mutex<Vec<(String, Instant)>>);

impl Oversized {
    /// Warns if `error` says that a response will never be stored.
    pub(super) fn note(&self, key: &str, error: &CacheError) {
        if let CacheError::MetadataTooLong { what, len, limit } = error
            && self.admits(key, Instant::now())
        {
            tracing::warn!(
                url = &*redacted(key),
                "a response is not stored, because its {what} is {len} long and the limit is {limit}; have the origin send fewer tags or shorter headers"
            );
        }
    }

    fn admits(&self, key: &str, now: Instant) -> bool {
        let mut warned = self.0.lock();
        warned.retain(|(_, when)| now.duration_since(*when) < PERIOD);
        let is_new = warned.len() < MAX_WARNINGS && warned.iter().all(|(known, _)| known != key);
        if is_new {
            warned.push((key.to_owned(), now));
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_names_a_limited_number_of_urls_once_each() {
        let (oversized, now) = (Oversized::default(), Instant::now());
        for now in [now, now + PERIOD] {
            let admitted = (0..100).filter(|turn| oversized.admits(&(turn / 2).to_string(), now));
            assert!(admitted.eq((0..2 * MAX_WARNINGS).step_by(2)));
        }
    }
}
