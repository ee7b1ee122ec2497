//! The head of a service's response, as a mirror stores it.
use std::time::Duration;

use http::header::{
    CACHE_CONTROL, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, LAST_MODIFIED, LINK,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use straightway_caching::{Policy, ResponseDirectives, resolve_reference};
use straightway_mirrors::{Class, Form, Preset};

use super::keys::only;
use crate::request::mirrored::{MirrorStep, Mirrored, set};
use crate::route::{Located, Route};
use crate::upstream::{FOREVER, Followed};

/// The fields that are kept of the last response. All others describe a server or a session.
const OF_CONTENT: [&str; 9] = [
    "accept-ranges",
    "content-disposition",
    "content-encoding",
    "content-length",
    "content-range",
    "content-type",
    "etag",
    "last-modified",
    "retry-after",
];
/// The fields that are kept of the origin's own messages, besides those of the preset.
const OF_ORIGIN: [&str; 2] = ["link", "www-authenticate"];
const TAGS: [&str; 3] = ["cache-tag", "surrogate-key", "xkey"];
/// The fields of a body that names share. They tell nothing about the name that fetched it.
const OF_SHARED_BODY: [&str; 6] =
    ["accept-ranges", "content-encoding", "content-length", "content-range", "etag", "retry-after"];

/// The endings of files that are never text.
const ARCHIVES: [&str; 16] = [
    "aar", "bz2", "conda", "crate", "deb", "egg", "gz", "jar", "tar", "tgz", "udeb", "war", "whl",
    "xz", "zip", "zst",
];

/// A lifetime below this may be over before the response is here.
const SHORT: Duration = Duration::from_secs(30);

/// The fields to keep, with the lifetime that the class gives them.
pub(super) fn kept(
    route: &Route,
    preset: &dyn Preset,
    mirrored: &Mirrored,
    followed: &Followed,
) -> HeaderMap {
    let (status, last) = (followed.response.status(), followed.response.headers());
    let is_shared = matches!(mirrored.step, MirrorStep::Body(_)) && status.as_u16() < 400;
    let mut fields = only(last, if is_shared { &OF_SHARED_BODY } else { &OF_CONTENT });
    if is_multipart(status, last) {
        fields.extend(only(last, &["content-type"]));
    }
    if is_shared {
        // So that a purge by tag removes it with its name.
        for message in followed.own_fields() {
            fields.extend(only(message, &TAGS));
        }
    } else {
        let own: Vec<_> = followed.own_fields().collect();
        let of_preset = preset.about().kept_headers;
        fields.extend(only(last, of_preset));
        // The first message has the last word.
        for message in own.into_iter().rev() {
            fields.extend(only(message, &[&OF_ORIGIN[..], &TAGS, of_preset].concat()));
        }
        map_links(&mut fields, |link| {
            route.path_for(&resolve_reference(&followed.url, link.as_bytes())?)
        });
    }
    let policy = &route.settings.policy;
    set_lifetime(&mut fields, policy, lifetime(policy, mirrored, followed));
    fields
}

/// Keeps a response from being stored.
pub(super) fn forbid_storing(fields: &mut HeaderMap) {
    fields.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

/// How long a stale response may stand in for the origin, as the value of a directive.
pub(super) fn stale_seconds(policy: &Policy) -> u64 {
    policy.stale_if_error.as_secs().min(i32::MAX.unsigned_abs().into())
}

/// `None`: the response is not stored.
fn set_lifetime(fields: &mut HeaderMap, policy: &Policy, lifetime: Option<Duration>) {
    let directives = match lifetime {
        Some(FOREVER) => format!("max-age={}, immutable", FOREVER.as_secs()),
        // Without a validator, it would be stale on arrival and count as useless, although it serves in an outage.
        Some(lifetime) if lifetime < SHORT => {
            format!("max-age={}, stale-if-error={}", lifetime.as_secs(), stale_seconds(policy))
        }
        Some(lifetime) => format!("max-age={}", lifetime.as_secs()),
        None => return forbid_storing(fields),
    };
    set(fields, CACHE_CONTROL, directives);
}

fn lifetime(policy: &Policy, mirrored: &Mirrored, followed: &Followed) -> Option<Duration> {
    let (response, is_body) = (&followed.response, matches!(mirrored.step, MirrorStep::Body(_)));
    match response.status() {
        StatusCode::OK | StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED => {}
        StatusCode::NOT_FOUND | StatusCode::GONE if !is_body => return policy.not_found_lifetime,
        _ => return None,
    }
    // A 304 does not say what it confirms, and an earlier version may have stored a login page.
    let may_be_page =
        response.status() == StatusCode::NOT_MODIFIED && !followed.redirects.is_empty();
    let stated = || {
        let directives = ResponseDirectives::of(followed.own_fields().next()?, &[]);
        directives.s_maxage.or(directives.max_age).filter(|stated| !stated.is_zero())
    };
    match mirrored.located.resource.class {
        _ if is_body => Some(FOREVER),
        // So that lost access ends.
        _ if mirrored.is_personal() => policy.default_lifetime,
        Class::Immutable if may_be_page => policy.default_lifetime,
        Class::Immutable => Some(FOREVER),
        Class::Revalidate => stated().or(policy.default_lifetime),
    }
}

/// Whether the response for a file is a page, as a login in front of the service sends it for any path.
pub(super) fn is_page(located: &Located, followed: &Followed) -> bool {
    let fields = followed.response.headers();
    let content_type = fields.get(CONTENT_TYPE).and_then(|own| own.to_str().ok());
    let media_type = content_type.and_then(|own| own.split(';').next()).unwrap_or_default();
    match &*media_type.trim().to_ascii_lowercase() {
        "text/html" | "application/xhtml+xml" => return true,
        "application/json" | "application/problem+json" | "application/xml" => {}
        other if other.starts_with("text/") => {}
        _ => return false,
    }
    // Some servers call every unknown file text, so one sign is not enough.
    let wanted = ending(&located.place.path);
    let is_archive =
        located.resource.form == Form::Blob || wanted.is_some_and(|own| ARCHIVES.contains(&own));
    let is_diverted = !followed.redirects.is_empty() && ending(followed.url.path()) != wanted;
    let is_generated = !fields.contains_key(LAST_MODIFIED);
    [is_archive, is_diverted, is_generated].into_iter().filter(|sign| *sign).count() >= 2
}

fn ending(path: &str) -> Option<&str> {
    Some(path.rsplit('/').next()?.rsplit_once('.')?.1)
}

/// The value of [`WITNESS`](crate::request::mirrored::WITNESS) for a message: its tag, or else the length of the whole body.
pub(super) fn witness(message: &HeaderMap) -> HeaderValue {
    let of_range = || message.get(CONTENT_RANGE)?.to_str().ok()?.rsplit('/').next()?.parse().ok();
    (message.get(ETAG).cloned())
        .or_else(of_range)
        .or_else(|| message.get(CONTENT_LENGTH).cloned())
        .unwrap_or(HeaderValue::from_static("none"))
}

/// Whether the body has several ranges, so that its `Content-Type` holds their boundary.
pub(super) fn is_multipart(status: StatusCode, fields: &HeaderMap) -> bool {
    status == StatusCode::PARTIAL_CONTENT && !fields.contains_key(CONTENT_RANGE)
}

/// Whether a status says that the service fails or throttles.
pub(super) fn is_outage(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

/// Maps the targets in `Link`. Those that `map` has nothing for stay.
pub(super) fn map_links(fields: &mut HeaderMap, map: impl Fn(&str) -> Option<String>) {
    let http::header::Entry::Occupied(mut lines) = fields.entry(LINK) else { return };
    for line in lines.iter_mut() {
        let Ok(text) = line.to_str() else { continue };
        let parts = text.split('<').enumerate().map(|(index, part)| {
            let target = part.split_once('>').filter(|_| index > 0);
            let mapped = target.and_then(|(link, rest)| Some(format!("{}>{rest}", map(link)?)));
            mapped.unwrap_or_else(|| part.to_owned())
        });
        if let Ok(mapped) = parts.collect::<Vec<_>>().join("<").try_into() {
            *line = mapped;
        }
    }
}
