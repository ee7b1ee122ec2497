//! Selects and adjusts the response headers that a mirror stores.
use std::time::Duration;

use http::header::{
    AGE, CACHE_CONTROL, CONTENT_LENGTH, CONTENT_LOCATION, CONTENT_RANGE, CONTENT_TYPE, ETAG,
    LAST_MODIFIED, LINK, WARNING,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use straightway_caching::{
    CACHE_STATUS, DirectiveScope, Policy, ResponseDirectives, resolve_reference,
};
use straightway_mirrors::{Digest, FreshnessClass, Preset, Resource, StorageForm};

use super::keys::select_headers;
use crate::cache::response::CACHE_NAME;
use crate::request::looks_signed;
use crate::request::mirrored::{MirrorRequest, MirrorStep, OWN_HEADER, parse_header, set_header};
use crate::route::{LocatedResource, Route};
use crate::upstream::{FollowedResponse, IMMUTABLE_LIFETIME, StatusClass, advisory_headers};

/// The headers stored from the final response of a redirect chain. Other headers describe a server or a session, not the content.
pub(super) const CONTENT_HEADERS: [&str; 8] = [
    "accept-ranges",
    "content-disposition",
    "content-encoding",
    "content-length",
    "content-range",
    "content-type",
    "etag",
    "last-modified",
];
/// Headers that are stored only if the origin itself sent them, rather than a server that it redirected to. The mirror's preset (its rules
/// for one kind of service) may list more.
const ORIGIN_ONLY_HEADERS: [&str; 2] = ["link", "www-authenticate"];
const TAG_HEADERS: [&str; 3] = ["cache-tag", "surrogate-key", "xkey"];
/// The headers stored with a body that several URLs or users share. They reveal nothing about the request that fetched the body.
const SHARED_BODY_HEADERS: [&str; 5] =
    ["accept-ranges", "content-encoding", "content-length", "content-range", "etag"];

/// File extensions of archive formats, which are never text.
const ARCHIVE_EXTENSIONS: [&str; 16] = [
    "aar", "bz2", "conda", "crate", "deb", "egg", "gz", "jar", "tar", "tgz", "udeb", "war", "whl",
    "xz", "zip", "zst",
];

/// The remaining freshness below which a response may already be stale when it arrives. Such a response is given an explicit
/// `stale-if-error` directive, so that the cache still stores it.
const SHORT_FRESHNESS: Duration = Duration::from_secs(30);

/// Selects the response headers to store, and sets `Cache-Control` to the lifetime for this kind of resource.
pub(crate) fn headers_to_store(
    route: &Route,
    preset: &dyn Preset,
    mirror_request: &MirrorRequest,
    followed: &FollowedResponse,
) -> HeaderMap {
    let status = followed.response.status();
    let final_headers = followed.response.headers();
    let is_shared = matches!(mirror_request.step, MirrorStep::Body(_)) && status.as_u16() < 400;
    let mut headers = select_headers(
        final_headers,
        if is_shared { &SHARED_BODY_HEADERS } else { &CONTENT_HEADERS },
    );
    if is_multipart(status, final_headers) {
        headers.extend(select_headers(final_headers, &["content-type"]));
    }
    for hop_headers in followed.first_server_headers().chain(followed.other_server_headers()) {
        headers.extend(advisory_headers(hop_headers));
    }
    if is_shared {
        headers.remove(WARNING);
        // Store the purge tags with the shared body too, so that a purge by tag removes the body as well as the entry that points to it.
        for hop_headers in followed.first_server_headers() {
            headers.extend(select_headers(hop_headers, &TAG_HEADERS));
        }
    } else {
        let origin_hops: Vec<_> = followed.first_server_headers().collect();
        let preset_headers = preset.about().kept_headers;
        // Iterate in reverse, so that the first response in the redirect chain overrides the later ones.
        for hop_headers in followed.other_server_headers().collect::<Vec<_>>().into_iter().rev() {
            headers.extend(select_headers(hop_headers, preset_headers));
        }
        for hop_headers in origin_hops.into_iter().rev() {
            let path = &mirror_request.located.place.path;
            if preset.family().is_package()
                && let Some(versioned_path) = preset.versioned_path(path, hop_headers)
            {
                set_content_location(&mut headers, path, &versioned_path);
            }
            headers.extend(select_headers(
                hop_headers,
                &[&ORIGIN_ONLY_HEADERS[..], &TAG_HEADERS, preset_headers].concat(),
            ));
        }
        map_links(&mut headers, |link| {
            route.path_for(&resolve_reference(&followed.url, link.as_bytes())?)
        });
    }
    let policy = &route.settings.policy;
    let (lifetime, age) = lifetime(route, mirror_request, followed).unzip();
    headers.extend(age.flatten().map(|age| (AGE, age.into())));
    set_lifetime(&mut headers, policy, status, lifetime);
    headers
}

/// Keeps a response from being stored.
pub(crate) fn forbid_storing(headers: &mut HeaderMap) {
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

/// The policy's `stale-if-error` period in seconds, capped to fit a `Cache-Control` directive.
pub(crate) fn stale_seconds(policy: &Policy) -> u64 {
    policy.stale_if_error.as_secs().min(i32::MAX.unsigned_abs().into())
}

/// Writes a lifetime into `Cache-Control`. `None` forbids storing the response.
pub(crate) fn set_lifetime(
    headers: &mut HeaderMap,
    policy: &Policy,
    status: StatusCode,
    lifetime: Option<Duration>,
) {
    let age = Duration::from_secs(parse_header(headers, &AGE).unwrap_or_default());
    let directives = match lifetime {
        Some(IMMUTABLE_LIFETIME) => format!("max-age={}, immutable", IMMUTABLE_LIFETIME.as_secs()),
        Some(_) if status == StatusCode::FORBIDDEN => {
            format!("max-age=0, stale-while-revalidate=0, stale-if-error={}", stale_seconds(policy))
        }
        // Add `stale-if-error`, so that the response is stored for use in an outage. The cache would otherwise discard a response that is
        // stale on arrival and has no validator.
        Some(lifetime) if lifetime.saturating_sub(age) < SHORT_FRESHNESS => {
            format!("max-age={}, stale-if-error={}", lifetime.as_secs(), stale_seconds(policy))
        }
        Some(lifetime) => format!("max-age={}", lifetime.as_secs()),
        None => return forbid_storing(headers),
    };
    set_header(headers, CACHE_CONTROL, directives);
}

/// Returns `(freshness lifetime, age)` for an upstream response, or `None` if it must not be stored. The age comes from the `Age` header,
/// and is the number of seconds of the lifetime that have already passed.
fn lifetime(
    route: &Route,
    mirror_request: &MirrorRequest,
    followed: &FollowedResponse,
) -> Option<(Duration, Option<u64>)> {
    let policy = &route.settings.policy;
    let response = &followed.response;
    let is_body = matches!(mirror_request.step, MirrorStep::Body(_));
    let status = response.status();
    let resource = &mirror_request.located.resource;
    // A 304 after a redirect may confirm a login page that an earlier release stored as the file. The 304 itself does not show which
    // content it confirms.
    let may_be_page = status == StatusCode::NOT_MODIFIED && !followed.redirects.is_empty();
    let is_linked =
        mirror_request.located.listing.as_ref().is_some_and(|listing| listing.link_id.is_some());
    let origin_lifetime = || {
        let first_headers = followed.first_server_headers().next()?;
        let directives = ResponseDirectives::of(first_headers, &[]);
        let origin_lifetime =
            directives.s_maxage.or(directives.max_age).filter(|lifetime| !lifetime.is_zero())?;
        let age = parse_header(first_headers, &AGE);
        // A CDN that purges on changes serves current documents beyond their lifetime. A node does so only with outdated ones.
        let applies = age.is_none_or(|age| age < origin_lifetime.as_secs())
            || has_passed_node(first_headers)
            || route.has_centre();
        applies.then_some((origin_lifetime, age))
    };
    // A centre says so of its own packages, whose files it may replace. Other servers say it of any file.
    let is_replaceable = || {
        followed.first_server_headers().next().is_some_and(|headers| {
            has_passed_node(headers)
                && ResponseDirectives::of(headers, &[]).no_cache == DirectiveScope::Everything
        })
    };
    let ttl = match (status.as_u16(), resource.class) {
        (200 | 206 | 304, _) if is_body => Some(IMMUTABLE_LIFETIME),
        // A response for a user's credentials must expire, so that the node notices when the user loses access.
        (200 | 206 | 304, _) if mirror_request.is_private() => policy.default_lifetime,
        // A response for a signed URL must expire, because the signature does. If the link came from an index, the node rechecks that index
        // instead.
        (200 | 206 | 304, _) if is_signed(&mirror_request.located) && !is_linked => {
            policy.default_lifetime
        }
        (200 | 206 | 304, FreshnessClass::Immutable) if may_be_page || is_replaceable() => {
            policy.default_lifetime
        }
        (200 | 206 | 304, FreshnessClass::Immutable) => Some(IMMUTABLE_LIFETIME),
        (200 | 206 | 304, FreshnessClass::Revalidate) => match origin_lifetime() {
            None => policy.default_lifetime,
            origin_lifetime => return origin_lifetime,
        },
        _ if is_body || mirror_request.located.is_ambiguous => None,
        (404 | 410, _) => policy.not_found_lifetime,
        // A bucket returns 403 for a missing file. Store the 403 only for outages (zero lifetime), so that newly granted access takes
        // effect immediately.
        (403, _) if resource.form != StorageForm::Blob => {
            policy.not_found_lifetime.map(|_| Duration::ZERO)
        }
        _ => None,
    };
    ttl.map(|ttl| (ttl, None))
}

/// Says that the response for `path` is the file at `versioned_path`. The link is relative, so it holds for any path of the route.
pub(crate) fn set_content_location(headers: &mut HeaderMap, path: &str, versioned_path: &str) {
    let to_mirror = "../".repeat(path.matches('/').count());
    set_header(headers, CONTENT_LOCATION, format!("{to_mirror}{versioned_path}"));
}

/// Whether the query looks like a signature that grants access to the resource.
pub(crate) fn is_signed(located: &LocatedResource) -> bool {
    located.place.query.as_deref().is_some_and(looks_signed)
}

/// Returns the file's digest when the origin is a third-party mirror that redirects to the real hub. The digest comes from the first
/// redirect target whose response has headers specific to the service.
pub(crate) fn relayed_digest(preset: &dyn Preset, followed: &FollowedResponse) -> Option<Digest> {
    let preset_headers = preset.about().kept_headers;
    let is_from_service =
        |headers: &&HeaderMap| preset_headers.iter().any(|name| headers.contains_key(*name));
    preset.promised_digest(followed.other_server_headers().find(is_from_service)?)
}

/// Whether the response looks like a web page instead of the requested file. A login gateway in front of the service may send such a page
/// for any path.
pub(crate) fn is_unexpected_web_page(
    located: &LocatedResource,
    followed: &FollowedResponse,
) -> bool {
    let headers = followed.response.headers();
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = content_type.and_then(|value| value.split(';').next()).unwrap_or_default();
    match &*media_type.trim().to_ascii_lowercase() {
        "text/html" | "application/xhtml+xml" => return true,
        "application/json" | "application/problem+json" | "application/xml" => {}
        // Ollama's registry sends its manifests as `text/plain`.
        "text/plain"
            if located.resource.accept != Resource::ACCEPT_ANY && followed.redirects.is_empty() =>
        {
            return false;
        }
        other if other.starts_with("text/") => {}
        _ => return false,
    }
    // Require at least two signs of a web page, because some servers give every unknown file a text `Content-Type`.
    let extension = file_extension(&located.place.path);
    let is_archive = located.resource.form == StorageForm::Blob
        || extension.is_some_and(|extension| ARCHIVE_EXTENSIONS.contains(&extension));
    let is_diverted =
        !followed.redirects.is_empty() && file_extension(followed.url.path()) != extension;
    let is_generated = !headers.contains_key(LAST_MODIFIED);
    [is_archive, is_diverted, is_generated].into_iter().filter(|sign| *sign).count() >= 2
}

fn file_extension(path: &str) -> Option<&str> {
    Some(path.rsplit('/').next()?.rsplit_once('.')?.1)
}

/// Returns a fingerprint of a response for the [`WITNESS_HEADER`](crate::request::mirrored::WITNESS_HEADER) header: its `ETag`, or else the
/// full body length, or else `none`.
pub(crate) fn witness(headers: &HeaderMap) -> HeaderValue {
    let len_from_range =
        || headers.get(CONTENT_RANGE)?.to_str().ok()?.rsplit('/').next()?.parse().ok();
    (headers.get(ETAG).cloned())
        .or_else(len_from_range)
        .or_else(|| headers.get(CONTENT_LENGTH).cloned())
        .unwrap_or(HeaderValue::from_static("none"))
}

/// Whether the body has several ranges, so that its `Content-Type` holds their boundary.
pub(crate) fn is_multipart(status: StatusCode, headers: &HeaderMap) -> bool {
    status == StatusCode::PARTIAL_CONTENT && !headers.contains_key(CONTENT_RANGE)
}

/// Whether `Cache-Status` shows that a Straightway node has sent or forwarded the response.
pub(crate) fn has_passed_node(headers: &HeaderMap) -> bool {
    let mut lines = headers.get_all(CACHE_STATUS).iter();
    lines.any(|line| line.to_str().is_ok_and(|text| text.contains(CACHE_NAME)))
}

/// Whether a status says that the service fails or throttles.
pub(crate) fn is_outage(status: StatusCode) -> bool {
    StatusClass::from_status(status) == StatusClass::Outage
}

/// Rewrites each URL in the `Link` headers with `map`. A URL stays unchanged if `map` returns `None`.
pub(crate) fn map_links(headers: &mut HeaderMap, map: impl Fn(&str) -> Option<String>) {
    let http::header::Entry::Occupied(mut lines) = headers.entry(LINK) else { return };
    for line in lines.iter_mut() {
        let Ok(text) = line.to_str() else { continue };
        let parts = text.split('<').enumerate().map(|(index, part)| {
            let target = part.split_once('>').filter(|_| index > 0);
            let mapped = target.and_then(|(link, rest)| Some(format!("{}>{rest}", map(link)?)));
            mapped.unwrap_or_else(|| part.to_owned())
        });
        if let Ok(mapped) = parts.collect::<Vec<_>>().join("<").into_bytes().try_into() {
            *line = mapped;
        }
    }
}

/// The beginning of pnpm's `User-Agent`. It gets its own form of a filtered page.
pub(crate) const PNPM_AGENT: &[u8] = b"pnpm/";

pub(crate) fn is_pnpm(headers: &HeaderMap) -> bool {
    headers
        .get(http::header::USER_AGENT)
        .is_some_and(|agent| agent.as_bytes().starts_with(PNPM_AGENT))
}

/// Whether an entry with these `headers` may be an own file of a mirror that is stricter than `route`. The records may not have it, because
/// its publication has failed, or has ended since they were read.
pub(crate) fn may_be_of_stricter_mirror(route: &Route, headers: &HeaderMap) -> bool {
    !route.neighbours.stricter.is_empty() && headers.contains_key(OWN_HEADER)
}
