//! Keeps a package index and the files that it lists consistent.
//!
//! The node records each index version that it serves. A later request for a listed file carries a [`FileListing`], which lets the cache
//! detect whether its copy belongs to that version. So the files of an unchanged index need no origin request.
mod base_urls;
mod refresh;
mod search;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, LAST_MODIFIED};
use http::{HeaderValue, Method, StatusCode};
use percent_encoding::percent_decode_str;
use straightway_mirrors::{
    FreshnessClass, IndexEntry, IndexRelations, PathAction, Preset, Search, Sha256,
};
use tokio::time::timeout;

use super::index_versions::{
    IndexSearchResult, IndexVersionTracker, index_notification, route_and_credentials,
};
use super::release_tables::{IndexSource, ReleaseTables};
use crate::body::delivery::stream::Delivery;
use crate::bounded_table::BoundedTable;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::clock::now_ms;
use crate::error::ProxyError;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::fields::is_outage;
use crate::mirror::entries::{
    MirrorEntries, MirrorResult, ReadFailure, StepSource, coding, internal_request, keys,
};
use crate::mirror::lookup::{OtherFormat, ResourceLookup};
use crate::mirror::responses::{ResponseDependencies, ServedIndex};
use crate::mirror::server_handle::{ServerHandle, Stage};
use crate::reason::served::ProxyCacheOutcome;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::request::{ProxyRequest, looks_signed};
use crate::route::{
    FileListing, IndexPage, LifetimeRule, LocatedResource, MirrorRouting, spelling,
};
use crate::upstream::OriginError;

/// Maximum time for which a client request waits while the node rereads an index, or refreshes the files that a new index lists.
const INDEX_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum size of an index that is read into memory, in bytes.
const MAX_INDEX_BYTES: usize = 4 << 20;

/// Serves package indexes and the files that they list, and searches them for links and digests.
#[derive(Debug)]
pub(crate) struct PackageIndexes {
    pub(crate) entries: Arc<MirrorEntries>,
    server: ServerHandle,
    pub(super) tables: Arc<ReleaseTables>,
    pub(crate) index_versions: IndexVersionTracker,
    /// The routes whose service has answered 429 for the document of a single version.
    throttled_routes: BoundedTable<(), 256>,
}

impl PackageIndexes {
    pub(super) fn new(
        entries: Arc<MirrorEntries>,
        server: ServerHandle,
        tables: Arc<ReleaseTables>,
    ) -> Self {
        Self {
            entries,
            server,
            tables,
            index_versions: IndexVersionTracker::default(),
            throttled_routes: BoundedTable::default(),
        }
    }

    /// Serves an index or a listed file. Tracks which index version clients have received, so that they get the files that match that
    /// version.
    pub(super) fn serve_tracked<'a>(
        self: &'a Arc<Self>,
        client_request: &'a Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        mut located: LocatedResource,
        ties: IndexRelations,
    ) -> BoxFuture<'a, MirrorResult> {
        Box::pin(async move {
            if let Some(duty) = ties.duty
                && let Some(response) = self
                    .generate_response(client_request, preset, &located, &ties, duty)
                    .await
                    .ok_or_log("a document cannot be read")
                    .flatten()
            {
                return Ok(response);
            }
            let is_tracked_index = !ties.describes.is_empty()
                && client_request.method == Method::GET
                && located.external_url.is_none()
                && located.place.query.is_none();
            let page = is_tracked_index.then(|| page_of(client_request, &located));
            let watch = |family: &String| {
                self.index_versions.watch(route_and_credentials(client_request), family)
            };
            let watches: Vec<_> = ties.belongs_to.iter().map(watch).collect();
            if let Some(listing) =
                self.find_listing(client_request, preset, &located, &ties.belongs_to).await
            {
                located.set_listing(listing);
            }
            let mut response =
                self.server.serve_from(Stage::Lookup(located), client_request, preset).await?;
            // Do not reuse the response for a link that may be signed, because access through a signed link expires.
            let may_be_signed = !watches.is_empty() && client_request.uri.query().is_some();
            if ties.duty.is_some() || may_be_signed {
                ResponseDependencies::prevent_reuse(&mut response);
            } else if let Some(basis) = ResponseDependencies::get_mut(&mut response) {
                basis.depend_on(watches);
            }
            if let Some(mut page) =
                page.filter(|_| matches!(response.head.status().as_u16(), 200 | 304))
            {
                if let Some(OtherFormat(accept)) = response.head.extensions().get() {
                    (*accept).clone_into(&mut page.accept);
                }
                self.tables.drop_replaced_table(index_of(client_request, &page), &response);
                let page_to_refresh =
                    (ties.duty == Some(PathAction::RefreshIndexedFiles)).then(|| page.clone());
                let note = index_notification(client_request, ties.describes, page, &response);
                let members = self.entries.members();
                if let Some(recorded_index) = self.index_versions.record_served(note, members).await
                {
                    // Do not reuse an index that belongs to several families (index groups), because the tables could evict one of those
                    // families unnoticed.
                    if recorded_index.watches.len() > 1 {
                        ResponseDependencies::prevent_reuse(&mut response);
                    } else if let Some(basis) = ResponseDependencies::get_mut(&mut response) {
                        basis.depend_on(recorded_index.watches);
                        basis.set_served_index(recorded_index.index, recorded_index.next_notify_in);
                    }
                    if recorded_index.is_new
                        && response.result.served != ProxyCacheOutcome::Stale
                        && let Some(page) = page_to_refresh
                    {
                        self.refresh_listed_files(client_request, preset, page).await;
                    }
                }
            }
            Ok(response)
        })
    }

    /// Looks up the current index entry (link and digest) of the file being fetched.
    ///
    /// If the file is mutable, the index is revalidated first, so that the cache does not store a newer file with an older index.
    /// `must_revalidate` also forces this revalidation. Set it if the file recently failed its digest check.
    pub(super) async fn current_entry(
        &self,
        request: &ProxyRequest,
        mirror_request: &MirrorRequest,
        must_revalidate: bool,
    ) -> Result<Option<IndexEntry>, ReadFailure> {
        let located = &mirror_request.located;
        let file_path = request.original.path_and_query.path();
        let Some(listing) = &located.listing else { return Ok(None) };
        let digest = listing.digest.as_ref().and_then(|digest| digest.parse().ok());
        let link = listing.link_id.as_ref().map(|_| file_path.to_owned());
        let listed_entry = IndexEntry { link, digest, ..IndexEntry::default() };
        let Some(page) = listing.index.as_ref().filter(|_| listed_entry.link.is_none()) else {
            return Ok(Some(listed_entry));
        };
        let file_path = &*spelling::path(file_path);
        let search = || request.family()?.search_in(&page.path, &located.place.path, file_path);
        let credentials = mirror_request.credentials.as_ref();
        let source = IndexSource { request, credentials, page };
        let mut rule = LifetimeRule::Fresh;
        if must_revalidate || located.resource.class == FreshnessClass::Revalidate {
            let started_ms = now_ms();
            let revalidated_index = self
                .fetch_index(request, credentials, page, LifetimeRule::Since(started_ms + 1))
                .await
                .ok_or_log("an index cannot be revalidated");
            if let Some((index, search)) = revalidated_index.zip(search()) {
                let is_new = index.result.served == ProxyCacheOutcome::Miss;
                let entry = self.find_in_index(source, index, search).await?;
                if !is_new {
                    return Ok(entry);
                }
            }
            // Look the index up again to wait until its new version is stored. Until then, clients would still get the previous version.
            rule = LifetimeRule::Since(started_ms);
        }
        let Some(search) = search() else { return Ok(None) };
        let index = self
            .fetch_index(request, credentials, page, rule)
            .await
            .ok_or_log("an index cannot be fetched");
        match index {
            Some(index) => self.find_in_index(source, index, search).await,
            // Use the known entry. A request for a file on another host lacks the client's credentials, which the index may require.
            None => Ok(Some(listed_entry)),
        }
    }

    /// Attaches the file's index entry to `located`, if an earlier index search has found it. Sends no requests.
    pub(crate) fn add_known_listing(
        &self,
        client_request: &ProxyRequest,
        located: &mut LocatedResource,
        ties: &IndexRelations,
    ) {
        let file_path = &*spelling::path(client_request.original.path_and_query.path());
        for index in ties
            .belongs_to
            .iter()
            .flat_map(|family| self.index_versions.served_indexes(client_request, family))
        {
            if let Some((IndexSearchResult::Listed { digest, query: query_hash }, _)) =
                self.index_versions.findings.get((index.id, file_path))
            {
                return located.set_listing(self.build_listing(
                    client_request,
                    located,
                    &index,
                    digest,
                    query_hash,
                ));
            }
        }
    }

    /// Whether a signed link still grants access to its cached file.
    ///
    /// A cache hit never reaches the storage server, which would check the link's signature. Instead, the node accepts the link for as long
    /// as the index lists the file for this client. It rechecks the index once per `ttl`. During an outage, the link stays valid.
    async fn is_link_valid(
        &self,
        client_request: &ProxyRequest,
        located: &LocatedResource,
        index: &ServedIndex,
    ) -> bool {
        let page = &index.page;
        let file_path = &*spelling::path(client_request.original.path_and_query.path());
        let lifetime = client_request.policy().default_lifetime.unwrap_or_default();
        let key = (route_and_credentials(client_request), &page.path, file_path);
        if index.age() < lifetime
            || self.index_versions.confirmed_files.get(key).is_some_and(|((), age)| age < lifetime)
        {
            return true;
        }
        let recheck = async {
            let preset = client_request.preset()?;
            let source = StepSource::Origin;
            let (request, page_resource) =
                page_request(client_request, route_and_credentials(client_request).1, page)?;
            let (lookup, _) = ResourceLookup::new(
                &self.entries,
                &request,
                preset,
                *page_resource,
                source.clone(),
            );
            // Bypass the cache, so that the stored page is not replaced while other clients still use its links.
            match source
                .read_entry(self.entries.cache.clone(), lookup.request(MirrorStep::Whole, None))
                .await
            {
                Ok(response) if response.head.status() == StatusCode::OK => {
                    let search =
                        preset.family().search_in(&page.path, &located.place.path, file_path)?;
                    let table = index_of(client_request, page)
                        .read_table(response)
                        .await
                        .ok_or_log("an index cannot be read")?;
                    Some(search.run(&table, &mut IndexEntry::default()))
                }
                Ok(response) => Some(is_outage(response.head.status())),
                Err(ProxyError::Origin(error)) => {
                    Some(!matches!(*error, OriginError::Forbidden(_)))
                }
                Err(error) => {
                    tracing::debug!(%error, "an index cannot be fetched");
                    None
                }
            }
        };
        let is_valid = timeout(INDEX_TIMEOUT, recheck).await.ok().flatten().unwrap_or(true);
        if is_valid {
            self.index_versions.confirmed_files.insert(key, ());
        }
        is_valid
    }

    /// Looks up the requested file in the package indexes that were recently served with this client's credentials. The result tells the
    /// cache which version of the file the client expects.
    async fn find_listing(
        &self,
        client_request: &ProxyRequest,
        preset: &dyn Preset,
        located: &LocatedResource,
        families: &[String],
    ) -> Option<FileListing> {
        let is_mutable = located.resource.class == FreshnessClass::Revalidate;
        let mut newest_index: Option<Arc<ServedIndex>> = None;
        for family in families {
            for index in self.index_versions.served_indexes(client_request, family) {
                let finding = self.search_index(client_request, preset, located, &index).await;
                match finding.ok_or_log("a served index cannot be searched") {
                    Some(IndexSearchResult::Listed { digest, query: query_hash }) => {
                        let listing =
                            self.build_listing(client_request, located, &index, digest, query_hash);
                        if listing.link_id.is_none()
                            || Box::pin(self.is_link_valid(client_request, located, &index)).await
                        {
                            return Some(listing);
                        }
                        self.index_versions.forget(client_request, family, &index.page);
                    }
                    Some(IndexSearchResult::Unsearchable)
                        if should_revalidate(client_request, &index) =>
                    {
                        newest_index = newest_index
                            .filter(|current| current.first_seen_ms >= index.first_seen_ms)
                            .or(Some(index));
                    }
                    Some(_) => {}
                    None => self.index_versions.forget(client_request, family, &index.page),
                }
            }
        }
        newest_index.map(|index| FileListing {
            since_ms: index.first_seen_ms,
            index: is_mutable.then(|| index.page.clone()),
            ..FileListing::default()
        })
    }

    /// Builds a [`FileListing`], which tells the cache which version of the requested file to expect according to `index`. The index
    /// contains a link to the file, and `query` is the hash of that link's query string.
    fn build_listing(
        &self,
        client_request: &ProxyRequest,
        located: &LocatedResource,
        index: &ServedIndex,
        digest: Option<String>,
        query: Option<[u8; 16]>,
    ) -> FileListing {
        let target = &client_request.original.path_and_query;
        let signature = target.query().filter(|query| digest.is_some() || looks_signed(query));
        let link_id = signature.and_then(|signature| {
            // Remember each link that the index has listed, because the index may have new signatures since this client received it.
            let key =
                (route_and_credentials(client_request), target.as_str(), &index.page.path, &digest);
            if query == Some(fingerprint(signature)) {
                self.index_versions.signed_links.insert(key, ());
            }
            self.index_versions.signed_links.get(key)?;
            // Hash the credentials too. A link shown to one user proves nothing for another, whose credentials the index may not check.
            let digest_text = digest.as_deref().unwrap_or_default();
            let credentials = route_and_credentials(client_request).1;
            let credentials = credentials.map_or_default(HeaderValue::as_bytes);
            let secret = self.entries.store.original_secret();
            Some(keys::hash(
                secret,
                &[index.page.path.as_bytes(), digest_text.as_bytes(), credentials],
            ))
        });
        let checks_version = located.resource.digest.is_none()
            && (digest.is_some() || should_revalidate(client_request, index));
        let is_bound_to_index =
            located.resource.class == FreshnessClass::Revalidate && index.is_recently_served();
        FileListing {
            since_ms: if checks_version { index.first_seen_ms } else { 0 },
            digest,
            rule: if is_bound_to_index { LifetimeRule::Listed } else { LifetimeRule::Fresh },
            index: Some(index.page.clone()),
            link_id,
        }
    }

    /// Searches one version of an index for the requested file, and caches the result.
    async fn search_index(
        &self,
        client_request: &ProxyRequest,
        preset: &dyn Preset,
        located: &LocatedResource,
        index: &ServedIndex,
    ) -> Result<IndexSearchResult, ReadFailure> {
        let file_path = &*spelling::path(client_request.original.path_and_query.path());
        if let Some((cached_finding, _)) = self.index_versions.findings.get((index.id, file_path)) {
            return Ok(cached_finding);
        }
        let Some(search) =
            preset.family().search_in(&index.page.path, &located.place.path, file_path)
        else {
            return Ok(IndexSearchResult::Unsearchable);
        };
        let search_future = async {
            let read = |rule| {
                self.fetch_index(
                    client_request,
                    route_and_credentials(client_request).1,
                    &index.page,
                    rule,
                )
            };
            let mut index_response = read(LifetimeRule::Stored).await?;
            // Revalidate if the stored index is not the client's version, because the search result is cached for the client's version.
            if self.index_versions.is_other_version(index, index_response.head.headers()) {
                index_response = read(LifetimeRule::Since(index.first_seen_ms)).await?;
                if index_response.result.served == ProxyCacheOutcome::Stale {
                    return Err(ReadFailure::Unavailable);
                }
            }
            self.find_in_index(index_of(client_request, &index.page), index_response, search).await
        };
        let entry =
            timeout(INDEX_TIMEOUT, search_future).await.map_err(|_| ReadFailure::TimedOut)??;
        let finding = match entry {
            Some(IndexEntry { link, digest, .. }) => IndexSearchResult::Listed {
                digest: digest.map(|digest| digest.to_string()),
                query: link.and_then(|link| {
                    let (_, query) =
                        link.split_once('?').filter(|_| client_request.is_target_of(&link))?;
                    Some(fingerprint(query))
                }),
            },
            None => IndexSearchResult::Unlisted,
        };
        self.index_versions.findings.insert((index.id, file_path), finding.clone());
        Ok(finding)
    }

    /// Returns the file's entry if `index` lists it.
    async fn find_in_index(
        &self,
        source: IndexSource<'_>,
        index: ProxyResponse,
        search: Search,
    ) -> Result<Option<IndexEntry>, ReadFailure> {
        let table = self.tables.index_table(source, index).await?;
        let mut entry = IndexEntry::default();
        Ok(search.run(&table, &mut entry).then_some(entry))
    }

    /// Generates a response locally from a cached document. Depending on `duty`, the body is the document's checksum, or the document
    /// edited to say whether clients must log in. Returns `None` if the origin's response should be used instead.
    async fn generate_response(
        &self,
        client_request: &ProxyRequest,
        preset: &dyn Preset,
        located: &LocatedResource,
        ties: &IndexRelations,
        duty: PathAction,
    ) -> Result<Option<ProxyResponse>, ReadFailure> {
        let credentials = route_and_credentials(client_request).1;
        let needs_token = client_request.client.token.is_some();
        let (page, rule) = match duty {
            PathAction::ComputeChecksum => {
                let Some(family) = ties.belongs_to.first() else { return Ok(None) };
                let indexes = self.index_versions.served_indexes(client_request, family);
                let Some(index) = indexes.first().filter(|index| index.is_recently_served()) else {
                    return Ok(None);
                };
                (index.page.clone(), LifetimeRule::Stored)
            }
            PathAction::AdvertiseAuth
                if needs_token
                    || credentials.is_none()
                        && client_request.route.settings.credentials.is_some() =>
            {
                (page_of(client_request, located), LifetimeRule::Fresh)
            }
            PathAction::AdvertiseAuth | PathAction::RefreshIndexedFiles => return Ok(None),
        };
        let mut response = self.fetch_index(client_request, credentials, &page, rule).await?;
        let document = take_text(&mut response).await?;
        let headers = response.head.headers_mut();
        let text = if duty == PathAction::ComputeChecksum {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
            preset.checksum(&located.place.path, &document)
        } else {
            preset.with_login(&document, needs_token)
        };
        let Some(text) = text else { return Ok(None) };
        for name in [ETAG, LAST_MODIFIED] {
            headers.remove(name);
        }
        for name in preset.about().kept_headers {
            headers.remove(*name);
        }
        headers.insert(CONTENT_LENGTH, text.len().into());
        if client_request.method == Method::GET {
            response.body = ProxyBody::Stream(Delivery::from_bytes(text.into()));
        }
        Ok(Some(response))
    }

    /// Fetches an index through the mirror with `credentials`. Fails unless the status is 200.
    async fn fetch_index(
        &self,
        client_request: &ProxyRequest,
        credentials: Option<&HeaderValue>,
        page: &IndexPage,
        rule: LifetimeRule,
    ) -> Result<ProxyResponse, ReadFailure> {
        let (request, mut located) =
            page_request(client_request, credentials, page).ok_or(ReadFailure::Unavailable)?;
        located.set_listing(FileListing { rule, ..FileListing::default() });
        let preset = client_request.preset().ok_or(ReadFailure::Unavailable)?;
        let serving = self.server.serve_from(Stage::Lookup(*located), &request, preset);
        let mut index = Box::pin(serving).await?;
        // Do not reuse a response generated from this index, because it depends on which index version the client has received.
        ResponseDependencies::prevent_reuse(&mut index);
        match index.head.status() {
            StatusCode::OK => Ok(index),
            status => Err(ReadFailure::Status(status)),
        }
    }
}

/// Whether cached files older than `index` should be revalidated.
///
/// If the index was served stale, each revalidation would wait for a failing origin, so anonymous clients skip it. Clients with credentials
/// always revalidate, because they must get their own copy rather than an older anonymous one.
fn should_revalidate(client_request: &ProxyRequest, index: &ServedIndex) -> bool {
    !index.is_stale || route_and_credentials(client_request).1.is_some()
}

pub(super) fn index_of<'a>(request: &'a ProxyRequest, page: &'a IndexPage) -> IndexSource<'a> {
    IndexSource { request, credentials: route_and_credentials(request).1, page }
}

pub(super) fn page_of(client_request: &ProxyRequest, located: &LocatedResource) -> IndexPage {
    IndexPage {
        target: client_request.original.path_and_query.path().to_owned(),
        path: located.place.path.clone(),
        accept: located.resource.accept.to_owned(),
    }
}

/// Builds the request for an index page, and resolves it to a mirror resource.
fn page_request(
    client_request: &ProxyRequest,
    credentials: Option<&HeaderValue>,
    page: &IndexPage,
) -> Option<(Arc<ProxyRequest>, Box<LocatedResource>)> {
    let request = internal_request(client_request, credentials, &page.target, &page.accept)?;
    let MirrorRouting::Cached(located) = request.route.locate(&request.uri, &page.accept) else {
        return None;
    };
    Some((request, located))
}

async fn take_text(index: &mut ProxyResponse) -> Result<Vec<u8>, ReadFailure> {
    coding::decode(index);
    let body = std::mem::replace(&mut index.body, ProxyBody::Empty);
    let mut body = body.into_delivery().ok_or(ReadFailure::Unavailable)?;
    let mut buffer = Vec::new();
    while let Some(bytes) = body.next().await {
        let bytes = bytes?;
        if buffer.len() + bytes.len() > MAX_INDEX_BYTES {
            return Err(ReadFailure::TooLong);
        }
        buffer.extend_from_slice(&bytes);
    }
    Ok(buffer)
}

/// Returns the first 16 bytes of the SHA-256 of the percent-decoded `text`.
fn fingerprint(text: &str) -> [u8; 16] {
    let digest = Sha256::digest(percent_decode_str(text).collect::<Vec<_>>());
    std::array::from_fn(|index| digest[index])
}
