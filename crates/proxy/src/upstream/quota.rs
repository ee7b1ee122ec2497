//! [`Quota`]: what the headers of a response say about a service's rate limit.
use std::time::Duration;

use http::header::RETRY_AFTER;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use straightway_caching::structured::{members, split};
use straightway_caching::{Timestamp, date};
use straightway_mirrors::{Family, Preset};

/// Marks a 429 that stands for a hub's 402. Like all headers that have `ratelimit` in their name, it passes through other nodes.
const ALLOWANCE_HEADER: HeaderName = HeaderName::from_static("straightway-ratelimit-allowance");
/// How long a used-up allowance holds back background work, if the hub names no time.
const ALLOWANCE_RESET_SECS: u64 = 3600;
/// Maximum time until a quota is assumed to be renewed.
const MAX_RESET_SECS: u64 = 24 * 3600;
/// A larger `RateLimit-Reset` is a Unix time, as GitHub and GitLab send it.
const MIN_UNIX_TIME_SECS: u64 = 1_000_000_000;
/// The limit that is assumed for a window without one. It is that of Docker Hub.
const ASSUMED_LIMIT: u64 = 100;

/// The state of a rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Quota {
    /// The number of requests that the service still accepts.
    pub(crate) remaining: u64,
    /// The number of requests in a whole window, if it is stated.
    pub(crate) limit: Option<u64>,
    /// The time until the service accepts further requests, from a second to a day.
    pub(crate) reset: Duration,
}

impl Quota {
    /// Reads the tightest quota of a response. Returns `None` if the headers name no time.
    pub(crate) fn of(status: StatusCode, headers: &HeaderMap, now: Timestamp) -> Option<Self> {
        // The other headers describe a window of minutes, whose end does not renew the allowance.
        if is_over_allowance(headers) {
            let reset_secs = retry_after_secs(headers, now).unwrap_or(ALLOWANCE_RESET_SECS);
            return Some(Self::new(0, None, reset_secs));
        }
        let quotas = items(headers, "ratelimit").filter_map(|item| Self::of_item(item, headers));
        let separate = ["ratelimit", "x-ratelimit"]
            .map(|prefix| Self::of_separate_headers(prefix, headers, now));
        let tightest = quotas
            .chain(separate.into_iter().flatten())
            .min_by_key(|quota| (quota.remaining, std::cmp::Reverse(quota.reset)));
        if status != StatusCode::TOO_MANY_REQUESTS {
            return tightest;
        }
        let reset_secs =
            retry_after_secs(headers, now).or(tightest.map(|quota| quota.reset.as_secs()))?;
        Some(Self::new(0, tightest.and_then(|quota| quota.limit), reset_secs))
    }

    fn new(remaining: u64, limit: Option<u64>, reset_secs: u64) -> Self {
        Self { remaining, limit, reset: Duration::from_secs(reset_secs.clamp(1, MAX_RESET_SECS)) }
    }

    /// Reads an item such as `"api";r=9;t=60`. The hub's policy has that name in second place: `"fixed window";"api";q=500;w=300`.
    fn of_item(item: &[u8], headers: &HeaderMap) -> Option<Self> {
        let name = parts(item).next()?;
        let policy = items(headers, "ratelimit-policy")
            .find(|policy| parts(policy).any(|part| part == name));
        let limit = policy.and_then(|policy| number_after("q=", policy));
        Some(Self::new(number_after("r=", item)?, limit, number_after("t=", item)?))
    }

    fn of_separate_headers(prefix: &str, headers: &HeaderMap, now: Timestamp) -> Option<Self> {
        let item = |suffix| items(headers, &format!("{prefix}-{suffix}")).next();
        let remaining = item("remaining")?;
        let limit = item("limit").and_then(|limit| number_after("", limit));
        let reset_secs = match item("reset").and_then(|reset| number_after("", reset)) {
            Some(time @ MIN_UNIX_TIME_SECS..) => time.saturating_sub(now.unix_ms() / 1000),
            Some(secs) => secs,
            // Docker Hub states only its window, as in `76;w=21600`, so take the time in which it grants one request on average.
            None => number_after("w=", remaining)? / limit.unwrap_or(ASSUMED_LIMIT).max(1),
        };
        Some(Self::new(number_after("", remaining)?, limit, reset_secs))
    }
}

/// The status that `status` counts as at a mirror of `preset`. A hub answers 402 once an account has used up its downloads.
pub(crate) fn counted_status(preset: Option<&dyn Preset>, status: StatusCode) -> StatusCode {
    if status == StatusCode::PAYMENT_REQUIRED && preset.map(Preset::family) == Some(Family::Hub) {
        StatusCode::TOO_MANY_REQUESTS
    } else {
        status
    }
}

/// Turns a hub's 402 into a marked 429, which the cache and members of any release treat as a used-up quota.
pub(crate) fn count_as_quota<B>(preset: Option<&dyn Preset>, response: &mut Response<B>) {
    let status = counted_status(preset, response.status());
    if status != response.status() {
        *response.status_mut() = status;
        response.headers_mut().insert(ALLOWANCE_HEADER, HeaderValue::from_static("?1"));
    }
}

/// Whether the node's response is a hub's 402 that has become a 429, or stands in for one.
pub fn is_over_allowance(headers: &HeaderMap) -> bool {
    headers.contains_key(ALLOWANCE_HEADER)
}

/// Undoes [`count_as_quota`], so that a client sees the hub's own refusal.
pub(crate) fn restore_refusal(head: &mut Response<()>) {
    if head.status() == StatusCode::TOO_MANY_REQUESTS
        && head.headers_mut().remove(ALLOWANCE_HEADER).is_some()
    {
        *head.status_mut() = StatusCode::PAYMENT_REQUIRED;
    }
}

/// Reads `Retry-After`, which is a number of seconds or a date.
pub fn retry_after_secs(headers: &HeaderMap, now: Timestamp) -> Option<u64> {
    let value = headers.get(RETRY_AFTER)?.as_bytes();
    let until_date =
        || Some(date::parse(value, now)?.unix_ms().saturating_sub(now.unix_ms()).div_ceil(1000));
    number_after("", value).or_else(until_date)
}

/// The first items of a list. Their number is limited, because each quota is compared with each policy.
fn items<'a>(headers: &'a HeaderMap, name: &str) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    const MAX_ITEMS: usize = 16;
    headers.get_all(name).into_iter().flat_map(|line| members(line.as_bytes())).take(MAX_ITEMS)
}

fn parts(item: &[u8]) -> impl Iterator<Item = &[u8]> {
    split(item, b';').map(<[u8]>::trim_ascii)
}

fn number_after(prefix: &str, item: &[u8]) -> Option<u64> {
    parts(item).find_map(|part| str::from_utf8(part).ok()?.strip_prefix(prefix)?.parse().ok())
}

#[cfg(test)]
mod tests {
    use straightway_testing::{Random, rounds};

    use super::*;

    const NOW_SECS: u64 = 1_800_000_000;

    #[test]
    fn each_form_of_a_quota_is_read_and_damaged_headers_stay_within_bounds() {
        let read = |status, headers: &HeaderMap| {
            Quota::of(status, headers, Timestamp::from_unix_ms(NOW_SECS * 1000))
        };
        for seed in 0..rounds(2000, 200_000) {
            let mut random = Random::new(seed);
            let limit = 1 + random.below(5000);
            let remaining = random.below(limit);
            let secs = 1 + random.below(3600);
            let gap = random.one_of(&[";", "; "]);
            let lines = match random.below(4) {
                0 => vec![
                    (
                        "ratelimit",
                        format!(
                            "\"a,b;r=0\";r={limit};t=1, \"api\"{gap}t={secs}{gap}r={remaining}"
                        ),
                    ),
                    ("ratelimit-policy", "\"day\";q=7".into()),
                    (
                        "ratelimit-policy",
                        format!("\"fixed window\"{gap}\"api\"{gap}q={limit};w=300"),
                    ),
                ],
                1 => vec![
                    ("ratelimit-limit", format!("{limit}{gap}w={}", secs * limit)),
                    ("ratelimit-remaining", format!("{remaining}{gap}w={}", secs * limit)),
                ],
                form => vec![
                    ("x-ratelimit-limit", limit.to_string()),
                    ("x-ratelimit-remaining", remaining.to_string()),
                    ("x-ratelimit-reset", (secs + form % 2 * NOW_SECS).to_string()),
                ],
            };
            let mut headers = HeaderMap::new();
            for (name, value) in lines {
                headers.append(name, value.parse().unwrap());
            }
            let quota = Quota { remaining, limit: Some(limit), reset: Duration::from_secs(secs) };
            assert_eq!(read(StatusCode::OK, &headers), Some(quota), "seed {seed}");
            headers.insert(
                "retry-after",
                random.one_of(&["7", "Fri, 15 Jan 2027 08:00:07 GMT"]).parse().unwrap(),
            );
            let refused = Quota { remaining: 0, reset: Duration::from_secs(7), ..quota };
            assert_eq!(read(StatusCode::TOO_MANY_REQUESTS, &headers), Some(refused), "seed {seed}");
            for value in headers.values_mut() {
                let (start, end) = value
                    .as_bytes()
                    .split_at(usize::try_from(random.below(value.len() as u64)).unwrap());
                let noise =
                    random.one_of(&["\"", ";", ",", "-", "0;", "ä", "9999999999999999", ""]);
                *value = HeaderValue::from_bytes(&[start, noise.as_bytes(), &end[1..]].concat())
                    .unwrap();
            }
            let damaged =
                read(random.one_of(&[StatusCode::OK, StatusCode::TOO_MANY_REQUESTS]), &headers);
            assert!(
                damaged.is_none_or(|quota| (1..=86_400).contains(&quota.reset.as_secs())),
                "seed {seed}"
            );
        }
    }
}
