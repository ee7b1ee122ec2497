//! Extracts purge tags from response headers, and warns if a response's tags or headers are too large to cache.
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use http::HeaderName;
use parking_lot::Mutex;
use straightway_cache::CacheError;
use straightway_caching::Stored;

use crate::redact::redacted;

/// The response header that lists purge tags, separated by commas.
const CACHE_TAG: HeaderName = HeaderName::from_static("cache-tag");
/// Fastly's response header for purge tags, separated by white space.
const SURROGATE_KEY: HeaderName = HeaderName::from_static("surrogate-key");
/// Varnish's response header for purge tags, separated by white space or commas.
const XKEY: HeaderName = HeaderName::from_static("xkey");
static TAG_HEADERS: [HeaderName; 3] = [CACHE_TAG, SURROGATE_KEY, XKEY];
/// Maximum number of warnings per `WARNING_PERIOD`. Each URL is logged at most once per period.
const MAX_WARNINGS: usize = 10;
/// The rate-limiting period for warnings about oversized tags or headers.
const WARNING_PERIOD: Duration = Duration::from_mins(1);

/// Maximum number of tags per object.
const MAX_TAGS: usize = 64;
/// Maximum length of one tag.
const MAX_TAG_BYTES: usize = 1024;
/// Maximum combined size of an object's tags and attributes.
const MAX_METADATA_BYTES: usize = 17 * 1024;
/// The space in an object's attributes before the response headers: at most a type byte, an 8-byte body ID and an 8-byte slice length.
const ATTRIBUTE_PREFIX_BYTES: usize = 17;

/// Returns a response's purge tags without duplicates. Origins may repeat a tag in several headers, to support different caches.
pub(crate) fn tags(head: &Stored) -> impl Iterator<Item = &str> {
    tags_within_limits(head).0.into_iter()
}

/// Returns the response's purge tags, and whether any were dropped to fit the limits. Only tags from `Surrogate-Key` and `xkey` are
/// dropped. Those headers are meant for other caches, which have different limits, so exceeding this cache's limits should not make the
/// response uncacheable.
fn tags_within_limits(head: &Stored) -> (Vec<&str>, bool) {
    // Most responses have no tag header, and one pass over the header names is cheaper than three lookups.
    if !head.headers().keys().any(|name| TAG_HEADERS.contains(name)) {
        return (Vec::new(), false);
    }
    let mut seen = BTreeSet::new();
    let mut tags: Vec<&str> =
        split_header(head, CACHE_TAG, b",").filter(|tag| seen.insert(*tag)).collect();
    let mut used_bytes = None;
    let mut has_dropped_tags = false;
    let optional_tags =
        split_header(head, SURROGATE_KEY, b" \t").chain(split_header(head, XKEY, b", \t"));
    for tag in optional_tags.filter(|tag| seen.insert(*tag)) {
        let used_bytes: &mut usize = used_bytes.get_or_insert_with(|| {
            let tag_bytes: usize = tags.iter().copied().map(str::len).sum();
            ATTRIBUTE_PREFIX_BYTES + head.to_bytes().len() + tag_bytes
        });
        if tags.len() < MAX_TAGS
            && tag.len() <= MAX_TAG_BYTES
            && *used_bytes + tag.len() <= MAX_METADATA_BYTES
        {
            *used_bytes += tag.len();
            tags.push(tag);
        } else {
            has_dropped_tags = true;
        }
    }
    (tags, has_dropped_tags)
}

fn split_header<'a>(
    head: &'a Stored,
    name: HeaderName,
    separators: &'a [u8],
) -> impl Iterator<Item = &'a str> {
    let lines = head.headers().get_all(name).iter();
    let words =
        lines.flat_map(move |line| line.as_bytes().split(move |byte| separators.contains(byte)));
    // Skip tags that are not UTF-8, because no purge could name them.
    words.filter_map(|tag| str::from_utf8(tag.trim_ascii()).ok()).filter(|tag| !tag.is_empty())
}

/// Rate-limits warnings about oversized tags or headers. Holds each recently logged key with the time of its warning.
#[derive(Debug, Default)]
pub(super) struct OversizeWarnings(Mutex<Vec<(String, Instant)>>);

impl OversizeWarnings {
    /// Logs a rate-limited warning if `error` means that the response's tags or headers are too large to store.
    pub(super) fn warn_if_oversize(&self, key: &str, error: &CacheError) {
        if let CacheError::MetadataTooLong { what, len, limit } = error
            && self.should_warn(key, Instant::now())
        {
            tracing::warn!(
                url = &*redacted(key),
                "a response is not stored, because its {what} is {len} long and the limit is {limit}; have the origin send fewer tags or shorter headers"
            );
        }
    }

    /// Warns if a response is stored without some of its tags.
    pub(super) fn warn_if_tags_dropped(&self, key: &str, head: &Stored) {
        if tags_within_limits(head).1 && self.should_warn(key, Instant::now()) {
            tracing::warn!(
                url = &*redacted(key),
                "a response is stored without some tags of Surrogate-Key or xkey, so a purge by those will miss it; have the origin send fewer or shorter tags"
            );
        }
    }

    fn should_warn(&self, key: &str, now: Instant) -> bool {
        let mut warnings = self.0.lock();
        warnings.retain(|(_, warned_at)| now.duration_since(*warned_at) < WARNING_PERIOD);
        let is_new = warnings.len() < MAX_WARNINGS
            && warnings.iter().all(|(warned_key, _)| warned_key != key);
        if is_new {
            warnings.push((key.to_owned(), now));
        }
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_names_a_limited_number_of_urls_once_each() {
        let oversized = OversizeWarnings::default();
        let now = Instant::now();
        for now in [now, now + WARNING_PERIOD] {
            let admitted =
                (0..100).filter(|turn| oversized.should_warn(&(turn / 2).to_string(), now));
            assert!(admitted.eq((0..2 * MAX_WARNINGS).step_by(2)));
        }
    }
}
