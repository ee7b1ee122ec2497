//! Reads what the origin's index says about a file: its link and its digest. The documents come through the cache.
use std::sync::Arc;

use futures_util::StreamExt as _;
use http::header::{AGE, CACHE_CONTROL, ETAG};
use http::uri::PathAndQuery;
use http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode};
use straightway_caching::Forward;
use straightway_mirrors::{Entry, Lookup, Preset};

use super::keys;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::service::MirrorService;
use crate::reason::served::Served;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::route::{LocatedResource, MirrorRouting, Route, spelling};
use crate::shared::collapse::hints::UrlHint;
use crate::upstream::{OriginError, StatusClass, advisory_headers};

/// Why the index cannot be read now.
pub(super) enum IndexReadError {
    /// The origin refuses the client with this status.
    Status(StatusCode),
    /// The origin is failing or rate-limiting. Holds its status and the headers to pass to the client, such as `Retry-After`.
    Outage(StatusCode, HeaderMap),
    Error(OriginError),
}

impl From<ProxyError> for IndexReadError {
    fn from(error: ProxyError) -> Self {
        if let ProxyError::Origin(cause) | ProxyError::Unconfirmed(cause) = &error {
            match &**cause {
                OriginError::Forbidden(server) => {
                    return Self::Error(OriginError::Forbidden(server.clone()));
                }
                OriginError::Offline => return Self::Error(OriginError::Offline),
                _ => {}
            }
        }
        Self::Error(OriginError::Unreachable(error.into()))
    }
}

/// Looks up the requested file's link and digest in the origin's index. Returns an empty entry if the index does not list the file.
pub(super) async fn find_entry<'a>(
    mirrors: &Arc<MirrorService>,
    request: &ProxyRequest,
    mirrored: &'a MirrorRequest,
    preset: &dyn Preset,
) -> Result<&'a Entry, IndexReadError> {
    let lookups = |wanted: &str| {
        // Request the index with the client's spelling of the package name. Fall back to the normalized path if the preset does not
        // recognize that spelling.
        let spelled = preset.lookups(mirrored.located.upstream_path(), wanted);
        if spelled.is_empty() {
            preset.lookups(&mirrored.located.place.path, wanted)
        } else {
            spelled
        }
    };
    let search = || async {
        // If the file recently failed its digest check, revalidate the index, because the cached index may have the wrong digest.
        let is_doubted =
            mirrors.bodies.hints.has(&mirrored.located.target.key, UrlHint::WrongDigest);
        let listed = Box::pin(mirrors.current_entry(request, mirrored, is_doubted))
            .await
            .ok_or_log("an index cannot be read")
            .flatten();
        let mut entry = listed.unwrap_or_default();
        let mut refusal = None;
        if entry.link.is_some() {
            return Ok(entry);
        }
        let is_listed = entry.digest.is_some() && !mirrored.located.needs_link;
        let requested = spelling::path(request.original.path_and_query.path()).into_owned();
        let mut paths = vec![requested.clone()];
        paths.extend(imported_path(&request.route, &mirrored.located));
        for wanted in paths {
            for number in 0..lookups(&wanted).len() {
                let mut next = Some(if is_doubted { Source::Confirmed } else { Source::Stored });
                while let Some((source, lookup)) =
                    next.zip(lookups(&wanted).into_iter().nth(number))
                {
                    next = search(mirrors, request, mirrored, lookup, &mut entry, source)
                        .await
                        .unwrap_or_else(|unread| {
                            refusal.get_or_insert(unread);
                            None
                        });
                }
                // A link to another path counts only with a digest, or else it would let an unverified file be stored despite `refusal`.
                if entry.link.is_some() && (wanted == requested || entry.digest.is_some()) {
                    return Ok(entry);
                }
            }
            if entry.digest.is_some() {
                break;
            }
        }
        let is_enough = is_listed && !mirrored.located.resource.is_located_by_index;
        refusal.filter(|_| !is_enough).map_or(Ok(entry), Err)
    };
    mirrored.listed.get_or_try_init(search).await
}

/// Returns the path by which a centre's index links to a file of another host, if the centre has imported that file. The centre serves the
/// same bytes at both paths, so the link's digest applies to both. The link names no host, so it cannot satisfy `needs_link`.
fn imported_path(route: &Route, located: &LocatedResource) -> Option<String> {
    (located.elsewhere.is_some() && !located.needs_link && route.has_centre())
        .then(|| format!("{}{}", route.settings.path, located.place.path))
}

/// Which copy of an index document to search.
#[derive(Clone, Copy, PartialEq)]
enum Source {
    Stored,
    /// The stored document, after a revalidation.
    Confirmed,
    /// A new copy fetched directly from the origin. Used when revalidation could not prove that the cached copy is current.
    Fetched,
}

/// Searches one index document for the file, and adds the link and digest to `entry`. If the file is missing and this copy may be outdated,
/// returns the fresher source to try next.
async fn search(
    mirrors: &Arc<MirrorService>,
    client: &ProxyRequest,
    mirrored: &MirrorRequest,
    Lookup { path, resource, mut search }: Lookup,
    entry: &mut Entry,
    source: Source,
) -> Result<Option<Source>, IndexReadError> {
    let route = &client.route;
    let Ok(at) = format!("{}{path}", route.settings.path).parse::<PathAndQuery>() else {
        return Ok(None);
    };
    let MirrorRouting::Cached(located) = route.locate(&at.clone().into(), resource.accept) else {
        return Ok(None);
    };
    let document = MirrorRequest {
        located: Arc::new(LocatedResource { resource, ..*located }),
        step: MirrorStep::Whole,
        credentials: mirrored.credentials.clone(),
        listed: Arc::default(),
    };
    let no_cache = (source == Source::Confirmed)
        .then(|| (CACHE_CONTROL, HeaderValue::from_static("no-cache")));
    let mut request = keys::build_request(
        mirrors,
        client,
        at,
        document,
        Method::GET,
        no_cache.into_iter().collect(),
    );
    // Request a copy of the body, because this thread reads the bytes and must not access the memory-mapped cache file.
    request.client.takes_mapped = false;
    let request = Arc::new(request);
    let response = if source == Source::Fetched {
        mirrors.cache.bypass(&request, Forward::Miss, Extensions::new()).await?
    } else {
        mirrors.cache.get(&request, Extensions::new).await?
    };
    let status = response.head.status();
    let served = response.result.served;
    match StatusClass::from_status(status) {
        StatusClass::Outage => {
            return Err(IndexReadError::Outage(status, advisory_headers(response.head.headers())));
        }
        StatusClass::Denied => return Err(IndexReadError::Status(status)),
        _ => {}
    }
    // Check `Age` too, because another member does not report whether its response came from its cache or from the origin.
    let may_be_older = !served.waits_for_origin()
        || served == Served::Joined
        || response.head.headers().contains_key(AGE);
    if source == Source::Confirmed && served == Served::Hit {
        return Ok(Some(Source::Fetched));
    }
    // A revalidation without an `ETag` is not conclusive, because `Last-Modified` cannot show a change within the same second.
    let is_unconfirmed = served == Served::Stale
        || served == Served::Revalidated && !response.head.headers().contains_key(ETAG);
    if let Some(mut body) = response.body.into_delivery().filter(|_| status == StatusCode::OK) {
        while let Some(bytes) = body.next().await {
            search.feed(&bytes?);
            // Yield regularly, so that a page of many MiB does not delay the thread's other clients.
            tokio::task::coop::consume_budget().await;
        }
    }
    let is_found = status == StatusCode::OK && search.finish(entry);
    Ok(match source {
        _ if is_found => None,
        Source::Stored if may_be_older => Some(Source::Confirmed),
        // Fetch a new copy. The cached index may be older than the file, so a missing entry does not prove that the file has no digest.
        Source::Confirmed if is_unconfirmed => Some(Source::Fetched),
        _ => None,
    })
}
