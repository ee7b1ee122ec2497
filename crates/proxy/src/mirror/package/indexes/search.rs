//! Reads what the origin's index says about a file: its link and its digest. The documents come through the cache.
use std::sync::Arc;
use std::time::Duration;

use http::header::{AGE, CACHE_CONTROL, ETAG};
use http::uri::PathAndQuery;
use http::{Extensions, HeaderValue, Method, StatusCode};
use straightway_caching::Forward;
use straightway_mirrors::{IndexEntry, IndexPath, Preset, Search};

use super::PackageIndexes;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::keys;
use crate::mirror::package::release_tables::IndexSource;
use crate::mirror::service_calls::IndexReadError;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::route::{IndexPage, LocatedResource, MirrorRouting, Route, place_of, spelling};
use crate::upstream::refusal::refusal_in;
use crate::upstream::{StatusClass, advisory_headers};

/// How long the documents of single versions are asked for last, after the service has answered 429 for one. Installers do not need them,
/// so a service may limit them more than the documents of packages.
const THROTTLE_PERIOD: Duration = Duration::from_mins(10);

fn is_of_one_version(preset: &dyn Preset, index: &IndexPath) -> bool {
    let subject = preset.subject(&place_of(&index.path, 0, false));
    subject.is_some_and(|subject| subject.version.is_some())
}

/// Returns a second path under which to look for a file of another host in the origin's index. Applies if the origin is another Straightway
/// mirror, which links to its imported files without their host. It serves the same bytes at both paths, so the link's digest applies to
/// both. Returns `None` if the file may be fetched only when the index links to its host (`needs_link`).
fn imported_path(route: &Route, located: &LocatedResource) -> Option<String> {
    (located.external_url.is_some() && !located.needs_link && route.has_centre())
        .then(|| format!("{}{}", route.settings.path, located.place.path))
}

/// Which copy of an index document to search.
#[derive(Clone, Copy, PartialEq)]
enum IndexCopy {
    Stored,
    /// The stored document, after a revalidation.
    Revalidated,
    /// A new copy fetched directly from the origin. Used when revalidation could not prove that the cached copy is current.
    Fetched,
}

impl PackageIndexes {
    /// Looks up the requested file's link and digest in the origin's index. Returns an empty entry if the index does not list the file.
    pub(crate) async fn find_entry<'a>(
        &self,
        request: &ProxyRequest,
        mirror_request: &'a MirrorRequest,
        preset: &dyn Preset,
    ) -> Result<&'a IndexEntry, IndexReadError> {
        let family = preset.family();
        // Request the index with the client's spelling of the package name. Fall back to the normalized path if the preset does not
        // recognize that spelling.
        let indexes = || {
            let spellings = [mirror_request.located.upstream_path(), mirror_request.path()];
            spellings
                .into_iter()
                .map(|path| (path, family.index_paths(path)))
                .find(|(_, indexes)| !indexes.is_empty())
                .unwrap_or_default()
        };
        let search = || async {
            // If the file recently failed its digest check, revalidate the index, because the cached index may have the wrong digest.
            let must_revalidate =
                self.entries.bodies.corrupt_deliveries.is_recent([mirror_request.key()]);
            let listed_entry =
                Box::pin(self.current_entry(request, mirror_request, must_revalidate))
                    .await
                    .ok_or_log("an index cannot be read")
                    .flatten();
            let mut entry = listed_entry.unwrap_or_default();
            let mut first_error = None;
            if entry.link.is_some() {
                return Ok(entry);
            }
            let is_listed = entry.digest.is_some() && !mirror_request.located.needs_link;
            let requested_path =
                spelling::path(request.original.path_and_query.path()).into_owned();
            let mut paths = vec![requested_path.clone()];
            paths.extend(imported_path(&request.route, &mirror_request.located));
            let (path, mut indexes) = indexes();
            let throttled = self.throttled_routes.get(request.route.name());
            if throttled.is_some_and(|((), age)| age < THROTTLE_PERIOD) {
                indexes.sort_by_key(|index| is_of_one_version(preset, index));
            }
            for file_path in paths {
                for index in &indexes {
                    let mut next_source = Some(if must_revalidate {
                        IndexCopy::Revalidated
                    } else {
                        IndexCopy::Stored
                    });
                    while let Some(source) = next_source
                        && let Some(lookup) = family.search_in(&index.path, path, &file_path)
                    {
                        next_source = self
                            .search_document(
                                request,
                                mirror_request,
                                index.clone(),
                                lookup,
                                &mut entry,
                                source,
                            )
                            .await
                            .unwrap_or_else(|error| {
                                if let IndexReadError::Outage(StatusCode::TOO_MANY_REQUESTS, _) =
                                    error
                                    && is_of_one_version(preset, index)
                                {
                                    self.throttled_routes.insert(request.route.name(), ());
                                }
                                first_error.get_or_insert(error);
                                None
                            });
                    }
                    // A link to another path counts only with a digest, or else it would let an unverified file be stored despite
                    // `first_error`.
                    if entry.link.is_some()
                        && (file_path == requested_path || entry.digest.is_some())
                    {
                        return Ok(entry);
                    }
                }
                if entry.digest.is_some() {
                    break;
                }
            }
            let digest_suffices = is_listed && !mirror_request.located.resource.is_located_by_index;
            first_error.filter(|_| !digest_suffices).map_or(Ok(entry), Err)
        };
        mirror_request.index_entry.get_or_try_init(search).await
    }

    /// Searches one index document for the file, and adds the link and digest to `entry`. If the file is missing and this copy may be outdated,
    /// returns the fresher source to try next.
    async fn search_document(
        &self,
        client_request: &ProxyRequest,
        mirror_request: &MirrorRequest,
        IndexPath { path, resource }: IndexPath,
        search: Search,
        entry: &mut IndexEntry,
        source: IndexCopy,
    ) -> Result<Option<IndexCopy>, IndexReadError> {
        let route = &client_request.route;
        let Ok(node_path) = format!("{}{path}", route.settings.path).parse::<PathAndQuery>() else {
            return Ok(None);
        };
        let MirrorRouting::Cached(located) =
            route.locate(&node_path.clone().into(), resource.accept)
        else {
            return Ok(None);
        };
        let page = IndexPage {
            target: node_path.to_string(),
            path: located.place.path.clone(),
            accept: resource.accept.to_owned(),
        };
        let document_request = MirrorRequest {
            located: Arc::new(LocatedResource { resource, ..*located }),
            step: MirrorStep::Whole,
            credentials: mirror_request.credentials.clone(),
            index_entry: Arc::default(),
        };
        let no_cache = (source == IndexCopy::Revalidated)
            .then(|| (CACHE_CONTROL, HeaderValue::from_static("no-cache")));
        let mut request = keys::build_request(
            &self.entries,
            client_request,
            node_path,
            document_request,
            Method::GET,
            no_cache.into_iter().collect(),
        );
        // Request a copy of the body, because this thread reads the bytes and must not access the memory-mapped cache file.
        request.client.takes_mapped = false;
        let request = Arc::new(request);
        let response = if source == IndexCopy::Fetched {
            self.entries.cache.bypass(&request, Forward::Miss, Extensions::new()).await?
        } else {
            self.entries.cache.get(&request, Extensions::new).await?
        };
        let status = response.head.status();
        if let Some(message) = refusal_in(&response.head) {
            return Err(IndexReadError::Refused(status, message));
        }
        let served = response.result.served;
        match StatusClass::from_status(status) {
            StatusClass::Outage => {
                return Err(IndexReadError::Outage(
                    status,
                    advisory_headers(response.head.headers()),
                ));
            }
            StatusClass::Denied => return Err(IndexReadError::Status(status)),
            _ => {}
        }
        // Check `Age` too, because another member, a centre or a CDN may have answered from its cache.
        let may_be_outdated = !served.waits_for_origin()
            || served == ProxyCacheOutcome::Joined
            || response.head.headers().contains_key(AGE);
        if source == IndexCopy::Revalidated && served == ProxyCacheOutcome::Hit {
            return Ok(Some(IndexCopy::Fetched));
        }
        // A revalidation without an `ETag` is not conclusive, because `Last-Modified` cannot show a change within the same second.
        let is_unconfirmed = served == ProxyCacheOutcome::Stale
            || served == ProxyCacheOutcome::Revalidated
                && !response.head.headers().contains_key(ETAG);
        let index = IndexSource {
            request: client_request,
            credentials: mirror_request.credentials.as_ref(),
            page: &page,
        };
        let table = match source {
            _ if status != StatusCode::OK => None,
            IndexCopy::Fetched => Some(Arc::new(index.read_table(response).await?)),
            IndexCopy::Stored | IndexCopy::Revalidated => {
                Some(self.tables.index_table(index, response).await?)
            }
        };
        let is_found = table.is_some_and(|table| search.run(&table, entry));
        Ok(match source {
            _ if is_found => None,
            IndexCopy::Stored if may_be_outdated => Some(IndexCopy::Revalidated),
            // Fetch a new copy. The cached index may be older than the file, so a missing entry does not prove that the file has no digest.
            IndexCopy::Revalidated if is_unconfirmed => Some(IndexCopy::Fetched),
            _ => None,
        })
    }
}
