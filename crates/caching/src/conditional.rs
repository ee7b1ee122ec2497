//! Evaluates conditional requests (RFC 9110 §13), as a pure function of the request headers and the stored object.
//!
//! Preconditions are evaluated in the order of §13.2.2, and apply only if the request would otherwise succeed. For example, the caller
//! answers a GET of a missing object with 404 without calling this module.
use http::header::{
    HeaderMap, HeaderName, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_UNMODIFIED_SINCE,
};

use crate::etag::{self, Comparison, EntityTag};
use crate::freshness::date_of;
use crate::{Timestamp, date};

/// Whether a conditional request reads or changes the object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// GET or HEAD.
    Read,
    /// A method that changes the object.
    Change,
}

/// The validators of the stored object, against which preconditions are evaluated.
#[derive(Debug, Clone, Copy)]
pub struct Current<'a> {
    /// The object's entity tag, quotes included.
    pub etag: &'a [u8],
    /// When the object last changed, in milliseconds since the Unix epoch.
    pub last_modified_ms: u64,
}

/// The result of evaluating the preconditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The preconditions hold, so perform the request.
    Proceed,
    /// Answer 304, because the client already has this version.
    NotModified,
    /// Answer 412, because a precondition failed.
    Failed,
}

/// The `ETag` and modification time of an object or cached response, against which preconditions are evaluated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Validators<'a> {
    pub(crate) etag: Option<&'a [u8]>,
    /// The time of the last modification, in whole seconds like an HTTP date.
    pub(crate) modified: Option<Timestamp>,
    /// The current time, which gives the century of dates with a two-digit year.
    pub(crate) now: Timestamp,
}

impl Validators<'_> {
    /// Whether the request passes `If-Match`. If that header is absent, `If-Unmodified-Since` is checked instead.
    pub(crate) fn pass_preconditions(&self, headers: &HeaderMap) -> bool {
        if headers.contains_key(IF_MATCH) {
            return self.match_etag_list(headers, &IF_MATCH, Comparison::Strong);
        }
        let limit = date_of(headers, &IF_UNMODIFIED_SINCE, self.now);
        self.modified.zip(limit).is_none_or(|(modified, limit)| modified <= limit)
    }

    /// Whether the client has this version, by `If-None-Match` or else `If-Modified-Since`. A date that is malformed or repeated does not
    /// count (§13.1.3).
    pub(crate) fn match_client_copy(&self, headers: &HeaderMap) -> bool {
        if headers.contains_key(IF_NONE_MATCH) {
            return self.match_etag_list(headers, &IF_NONE_MATCH, Comparison::Weak);
        }
        let since = date_of(headers, &IF_MODIFIED_SINCE, self.now);
        self.modified.zip(since).is_some_and(|(modified, since)| modified <= since)
    }

    fn match_etag_list(&self, headers: &HeaderMap, name: &HeaderName, how: Comparison) -> bool {
        headers.get_all(name).iter().any(|line| {
            let text = line.as_bytes().trim_ascii();
            // Equal texts match weakly even if they are not valid entity tags.
            text == b"*"
                || how == Comparison::Weak && self.etag == Some(text)
                || self.etag.and_then(EntityTag::parse).is_some_and(|current_tag| {
                    etag::list(text).any(|tag| tag.matches(&current_tag, how))
                })
        })
    }
}

/// Evaluates the request's preconditions against the stored object. `current` is `None` if the object does not exist.
pub fn evaluate(action: Action, headers: &HeaderMap, current: Option<Current<'_>>) -> Outcome {
    let Some(current) = current else {
        return if headers.contains_key(IF_MATCH) { Outcome::Failed } else { Outcome::Proceed };
    };
    let modified = last_modified_of(current);
    let validators =
        Validators { etag: Some(current.etag), modified: Some(modified), now: modified };
    match action {
        _ if !validators.pass_preconditions(headers) => Outcome::Failed,
        Action::Read if validators.match_client_copy(headers) => Outcome::NotModified,
        Action::Change if validators.match_etag_list(headers, &IF_NONE_MATCH, Comparison::Weak) => {
            Outcome::Failed
        }
        _ => Outcome::Proceed,
    }
}

/// Whether the entity tag in `If-Range` matches the object strongly, so that `Range` applies
/// (§13.1.5). For a date, use [`is_date_of`].
pub fn range_applies(if_range: &[u8], current: Current<'_>) -> bool {
    match (EntityTag::parse(if_range), EntityTag::parse(current.etag)) {
        (Some(asked), Some(stored)) => asked.matches(&stored, Comparison::Strong),
        _ => false,
    }
}

/// Whether the `If-Range` date equals the object's modification time, and that time is before the current second.
///
/// HTTP dates have one-second resolution, so an object modified in the current second could change again without getting a new date. The
/// caller must also check that no earlier version had the same date (RFC 9110 §8.8.2.2).
pub fn is_date_of(if_range: &[u8], current: Current<'_>, now_ms: u64) -> bool {
    let changed = last_modified_of(current);
    date::parse(if_range, changed) == Some(changed) && changed.unix_ms() / 1000 < now_ms / 1000
}

/// The time of the object's last change, in whole seconds like an HTTP date.
fn last_modified_of(current: Current<'_>) -> Timestamp {
    Timestamp::from_unix_ms(current.last_modified_ms / 1000 * 1000)
}

/// Formats a time as an HTTP date.
pub fn format_date(ms: u64) -> String {
    date::format(Timestamp::from_unix_ms(ms))
}
