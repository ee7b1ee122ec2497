//! Builds a package's index page from the service's last page and the artifact records.
//!
//! | state of the service | versions listed |
//! |---|---|
//! | working | the service's versions, plus kept versions |
//! | failing | the versions on the cached page, plus recorded versions |
//! | not contacted (`--offline`) | cached and recorded versions whose files are stored |
use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures_util::FutureExt as _;
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, DATE, ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use sha2::{Digest as _, Sha256};
use straightway_mirrors::record::{
    PackagePage, PageMergeMode, RecordReason, RecordedFile, StoredRecord,
};
use straightway_mirrors::{Resource, Rewrite, StorageForm};
use thiserror::Error;
use tokio::task::{JoinError, spawn_blocking};

use super::MirrorHandler;
use super::known::to_stale_response;
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::mirror::lists::read_to_vec;
use crate::mirror::reader::{NodePath, ReadFailure};
use crate::mirror::recent::ReusePolicy;
use crate::mirror::recorded::RecordReader;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorStep, set_header};
use crate::route::{LocatedResource, MirrorRouting};

/// Maximum length of a package page that is read into memory. A longer page is replaced by one generated from the artifact records.
const MAX_PAGE_BYTES: usize = 64 << 20;

type Page = Box<dyn PackagePage>;

/// Why a package's page cannot be parsed or rendered.
#[derive(Debug, Error)]
enum PageError {
    #[error("it is in no supported format")]
    Malformed,
    #[error("it does not list the requested version")]
    MissingVersion,
    #[error("its task was interrupted")]
    Interrupted(#[from] JoinError),
}

/// The result of adding recorded files to a package's page.
struct AddedRecords {
    is_changed: bool,
    /// Whether the page now lists all recorded files.
    lists_all_files: bool,
}

impl MirrorHandler<'_> {
    /// Builds a package's index page from the last page that upstream sent and from this node's artifact records. Returns `None` if the
    /// upstream page needs no changes, or if the package is unknown.
    pub(super) async fn recorded_page(&self, records: &RecordReader<'_>) -> Option<ProxyResponse> {
        let client = self.client_request;
        let located = &self.mirror_request.located;
        let page = records.kind.rules().page(&records.name.repository, &located.place.path)?;
        let build_page = Box::pin(self.make_page(page, records).map(Some));
        // Allow a briefly outdated page only on an offline mirror. An online service may revoke the client's access at any time.
        let reuse_policy = self.mirrors.reuse_policy(client.is_offline());
        let key =
            (records.result_cache_key(), self.request(MirrorStep::Whole, None).key().to_owned());
        let response =
            self.mirrors.recent_results.pages.get_or_compute(key, reuse_policy, build_page).await;
        Some(self.respond_with(response??))
    }

    /// Adds kept (eviction-protected) files that are missing from the service's package page. `headers` belongs to that page. Returns
    /// `None` if nothing was added.
    pub(super) async fn with_kept_versions(&self, headers: &HeaderMap) -> Option<ProxyResponse> {
        let reader = self.reader();
        let path = self.node_path();
        let records = RecordReader::load(reader, &path.located.place).await?;
        let mut kept_records = records.all();
        kept_records.retain(|record| record.is_kept);
        kept_records.first()?;
        let page = records.kind.rules().page(&records.name.repository, &path.located.place.path)?;
        let request = reader.request(&path, MirrorStep::Whole, Method::GET, HeaderMap::new());
        let complete_pages = &self.mirrors.recent_results.unmodified_pages;
        let etag = headers.get(ETAG);
        let key = page_version(&records, &request, headers);
        // Trust an earlier result only if the page has an `ETag`, because `Date` cannot show a change within the same second.
        if etag.is_some() && complete_pages.get(&key).is_some() {
            return None;
        }
        let reuse_policy =
            if etag.is_some() { self.mirrors.reuse_policy(true) } else { ReusePolicy::default() };
        // Read the page separately, because the response for the client may be a 304 or have no body.
        let page_response = match reader.get_stored(&path, MirrorStep::Whole).await {
            None => reader.send(request).await.ok_or_log("a page cannot be fetched")?,
            Some(stored) => stored,
        };
        let build_page = Box::pin(async {
            let bytes = read_to_vec(page_response, MAX_PAGE_BYTES)
                .await
                .ok_or_log("a page cannot be read")?;
            let mut page =
                self.parse_page(page, bytes).await.ok_or_log("a page cannot be parsed")?;
            let outcome = self
                .add_records(&mut page, &records, kept_records, PageMergeMode::AddMissing)
                .await;
            if !outcome.is_changed {
                complete_pages.insert(&key, outcome.lists_all_files);
                return None;
            }
            self.render_page(page).await.ok_or_log("a page cannot be rendered").map(Some)
        });
        let mut response = self.respond_with(
            self.mirrors
                .recent_results
                .pages
                .get_or_compute(&key, reuse_policy, build_page)
                .await??,
        );
        response.override_result(ProxyCacheOutcome::Stale, Reason::OwnAnswer);
        Some(response)
    }

    /// Whether the package page with these `headers` already lists every kept file, according to an earlier call of
    /// [`Self::with_kept_versions`].
    pub(super) async fn lists_kept_files(&self, headers: &HeaderMap) -> bool {
        let reader = self.reader();
        let path = self.node_path();
        let Some(records) = RecordReader::load(reader, &path.located.place).await else {
            return false;
        };
        let request = || reader.request(&path, MirrorStep::Whole, Method::GET, HeaderMap::new());
        let complete_pages = &self.mirrors.recent_results.unmodified_pages;
        records.all().iter().all(|record| !record.is_kept)
            || complete_pages
                .get(page_version(&records, &request(), headers))
                .is_some_and(|(lists_all_files, _)| lists_all_files)
    }

    async fn make_page(
        &self,
        mut page: Page,
        records: &RecordReader<'_>,
    ) -> Option<Response<Bytes>> {
        let is_offline = self.client_request.is_offline();
        let imported_page =
            self.imported_document().await.ok_or_log("an imported page cannot be read").flatten();
        let mut is_changed = imported_page.is_some();
        if !is_offline && !is_changed && records.all().is_empty() {
            return None;
        }
        let last_page = Box::pin(self.last_page(None))
            .await
            .ok_or_log("a stored page cannot be read")
            .flatten();
        let has_page = last_page.is_some() || Box::pin(self.has_page_at_former_path()).await;
        let mut visible_records = records.all();
        // Unless this client has a cached copy of the page, list only imported files. A private index may store its files on a public host,
        // under paths that only its page reveals.
        visible_records.retain(|record| has_page || record.reason == RecordReason::Imported);
        for bytes in [last_page, imported_page].into_iter().flatten() {
            page = self.parse_page(page, bytes).await.ok_or_log("a page cannot be parsed")?;
        }
        if is_offline {
            is_changed |= self.remove_uncached_links(&mut page, records).await;
        }
        is_changed |= self
            .add_records(&mut page, records, visible_records, PageMergeMode::Override)
            .await
            .is_changed;
        if !is_changed {
            return None;
        }
        self.render_page(page).await.ok_or_log("a page cannot be rendered")
    }

    async fn has_page_at_former_path(&self) -> bool {
        let indices = (0..u8::MAX).take(self.client_request.route.former_link_paths().count());
        for index in indices {
            if self
                .last_page(Some(index))
                .await
                .ok_or_log("a stored page cannot be read")
                .flatten()
                .is_some()
            {
                return true;
            }
        }
        false
    }

    /// Reads the cached package page for this client, in any format. `former_links` selects a copy that was stored under one of the route's
    /// former paths.
    async fn last_page(&self, former_links: Option<u8>) -> Result<Option<Vec<u8>>, ReadFailure> {
        let mut request = self.client_request.subrequest(Method::GET, HeaderMap::new());
        request.client.takes_mapped = false;
        request.client.former_links = former_links;
        let visit = MirrorHandler {
            client_request: &request,
            mirror_request: self.mirror_request.clone(),
            source: self.source.clone(),
            ..*self
        };
        let response =
            match visit.reader().get_stored_or_public(&self.node_path(), MirrorStep::Whole).await {
                None => visit.stored_elsewhere().await,
                response => response,
            };
        let Some(response) = response else { return Ok(None) };
        read_to_vec(response, MAX_PAGE_BYTES).await.map(Some)
    }

    /// Reads an npm package document that an older release stored during an import. Those releases had no artifact records. The document's
    /// links are relative.
    async fn imported_document(&self) -> Result<Option<Vec<u8>>, ReadFailure> {
        let reader = self.reader().anonymous();
        let located = &self.mirror_request.located;
        if !located.resource.rewrite().is_some_and(Rewrite::emits_absolute_urls) {
            return Ok(None);
        }
        let Some(path) = reader.locate(&located.place.path) else { return Ok(None) };
        let resource =
            Resource { form: StorageForm::Document(None), ..path.located.resource.clone() };
        let located = Arc::new(LocatedResource { resource, ..(*path.located).clone() });
        let Some(response) =
            reader.get_stored(&NodePath { located, ..path }, MirrorStep::Whole).await
        else {
            return Ok(None);
        };
        read_to_vec(response, MAX_PAGE_BYTES).await.map(Some)
    }

    /// Adds the files of `records_to_add` to `page`, if they are cached and this client may read them.
    async fn add_records(
        &self,
        page: &mut Page,
        records: &RecordReader<'_>,
        mut records_to_add: Vec<&StoredRecord>,
        edit: PageMergeMode,
    ) -> AddedRecords {
        records_to_add.retain(|record| page.lists(&record.artifact));
        let base = self.link_base();
        let mut candidates = Vec::new();
        let mut links = Vec::new();
        for record in records_to_add {
            for file in &record.artifact.files {
                for path in record.artifact.candidate_paths(file) {
                    links.push(format!("{base}{path}"));
                    candidates.push((record, file, path));
                }
            }
        }
        let stored_by_link = self.check_links_stored(records, links).await;
        let mut is_changed = false;
        let name_of = |record: &StoredRecord, file: &RecordedFile| {
            (record.artifact.version.clone(), file.name.clone())
        };
        let mut omitted_files: HashSet<_> =
            candidates.iter().map(|(record, file, _)| name_of(record, file)).collect();
        for (record, file, path) in candidates {
            let link = format!("{base}{path}");
            if stored_by_link.get(&link) == Some(&true) && records.may_read(&path).await {
                // Take tags only from imported records, because only an import can be more up to date than the service's last page.
                let tags = record.tags.keys().filter(|_| record.reason == RecordReason::Imported);
                let tags: Vec<_> = tags.map(String::as_str).collect();
                is_changed |= page.add(&record.artifact, file, link, &tags, edit);
                omitted_files.remove(&name_of(record, file));
            }
        }
        AddedRecords { is_changed, lists_all_files: omitted_files.is_empty() }
    }

    /// Removes links to uncached mirror files from `page`. Returns whether any link was removed.
    async fn remove_uncached_links(&self, page: &mut Page, records: &RecordReader<'_>) -> bool {
        let mut links = Vec::new();
        page.retain(&mut |link| {
            links.push(link.to_owned());
            true
        });
        let stored_by_link = self.check_links_stored(records, links).await;
        page.retain(&mut |link| stored_by_link.get(link) != Some(&false));
        stored_by_link.values().any(|is_stored| !is_stored)
    }

    /// Maps each link to whether its file is stored. Omits links that do not point to a file on this mirror.
    async fn check_links_stored(
        &self,
        records: &RecordReader<'_>,
        links: Vec<String>,
    ) -> HashMap<String, bool> {
        let route = &self.client_request.route;
        let node_url = self.client_request.node_url();
        let mut node_links = Vec::new();
        let mut urls = Vec::new();
        for link in links {
            let path = link.strip_prefix(&node_url).unwrap_or(&link);
            if path.starts_with(&route.settings.path)
                && let Ok(uri) = path.parse()
                && let MirrorRouting::Cached(located) = route.locate(&uri, "")
                && located.resource.form == StorageForm::File
            {
                // Check two more keys. A signed link is stored without its query, and earlier releases stored a file under the client's
                // unnormalized URL.
                let key = located.target.key;
                let unsigned_url = key.split_once('?').map(|(url, _)| url.to_owned());
                for url in
                    [Some(key), unsigned_url, located.client_spelling.map(|spelled| spelled.key)]
                        .into_iter()
                        .flatten()
                {
                    node_links.push(link.clone());
                    urls.push(url);
                }
            }
            tokio::task::coop::consume_budget().await;
        }
        let mut stored_by_link = HashMap::new();
        for (link, is_stored) in node_links.into_iter().zip(records.source.are_stored(&urls).await)
        {
            *stored_by_link.entry(link).or_default() |= is_stored;
        }
        stored_by_link
    }

    /// The URL prefix of links to this mirror's files.
    fn link_base(&self) -> String {
        let has_absolute_links =
            self.mirror_request.resource().rewrite().is_some_and(Rewrite::emits_absolute_urls);
        let node_url =
            if has_absolute_links { self.client_request.node_url() } else { String::new() };
        node_url + self.client_request.route_path()
    }

    async fn parse_page(&self, mut page: Page, bytes: Vec<u8>) -> Result<Page, PageError> {
        let base = self.link_base();
        spawn_blocking(move || page.read(&bytes, &base).then_some(page))
            .await?
            .ok_or(PageError::Malformed)
    }

    async fn render_page(&self, page: Page) -> Result<Response<Bytes>, PageError> {
        let accept = self.mirror_request.resource().accept;
        let render_task = spawn_blocking(move || {
            let mut response = page.write(accept)?;
            let etag = HEXLOWER.encode(&Sha256::digest(response.body())[..16]);
            set_header(response.headers_mut(), ETAG, format!("\"{etag}\""));
            Some(response.map(|text| text.into_bytes().into_boxed_slice().into()))
        });
        render_task.await?.ok_or(PageError::MissingVersion)
    }

    fn respond_with(&self, mut response: Response<Bytes>) -> ProxyResponse {
        if self.range_and_conditions(&MirrorStep::Whole).get(IF_NONE_MATCH)
            == response.headers().get(ETAG)
        {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            *response.body_mut() = Bytes::new();
        }
        let headers = [(VARY, "accept, authorization"), (CACHE_CONTROL, "private, no-cache")];
        response
            .headers_mut()
            .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
        to_stale_response(self.client_request, response)
    }
}

/// Returns a key that changes whenever the service's page (identified by its `headers`) or the artifact records change.
fn page_version<'a>(
    records: &'a RecordReader<'_>,
    request: &ProxyRequest,
    headers: &'a HeaderMap,
) -> impl Hash + use<'a> {
    let version = (headers.get(ETAG).or(headers.get(DATE)), headers.get(CONTENT_LENGTH));
    (records.result_cache_key(), request.key().to_owned(), version)
}
