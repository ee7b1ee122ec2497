//! Builds a package's index page from the service's last page and the artifact records.
//!
//! | state of the service | versions listed |
//! |---|---|
//! | working | the service's versions, plus kept versions, with the digests of the kept files |
//! | failing | the versions on the cached page, plus recorded versions |
//! | not contacted (`--offline`) | cached and recorded versions whose files are stored |
//! | never asked (an own name) | the own versions that are kept or still stored |
//!
//! A [`PagePlan`] names the inputs of a page. It is cheap, and is made again whenever the cache changes. The page itself is made again only
//! if its plan has changed.
mod confirmations;
mod withdrawals;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, DATE, ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use straightway_mirrors::record::{
    PackagePage, PageAddition, PageEdits, PageMergeMode, PageWriter, RecordReason, StoredRecord,
};
use straightway_mirrors::{ReleaseTable, Resource, Rewrite, StorageForm};

use self::confirmations::Confirmations;
use super::made_pages::{
    MadePage, MadePages, PagePlan, PagePurpose, PageSource, SourceVersion, versions_of,
};
use super::own_metadata::OwnMetadata;
use super::own_versions::own_additions;
use super::release_tables::{ReleaseTables, with_weight};
use super::written::WrittenCaches;
use crate::bounded_table::BoundedTable;
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{
    HTML, NodePath, RecordReader, ResultCache, ReusePolicy, StepSource, is_html,
};
use crate::mirror::lookup::ResourceLookup;
use crate::mirror::responses::to_stale_response;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::mirrored::MirrorStep;
use crate::route::{LocatedResource, MirrorRouting};
use crate::upstream::OriginError;

/// How many links of a page are looked up in the cache at a time.
const LINKS_PER_LOOKUP: usize = 8192;
/// The stored sources of a page are an imported document and the last page of the service, in that order.
const MAX_SOURCES: usize = 2;

/// What the node remembers about the pages that it makes from records.
#[derive(Debug, Default)]
pub(crate) struct PageCaches {
    tables: Arc<ReleaseTables>,
    plans: ResultCache<PagePlan>,
    pages: MadePages,
    pub(crate) written: WrittenCaches,
    pub(super) own_metadata: OwnMetadata,
    /// The node adds kept (eviction-protected) files to upstream package pages that omit them. This table remembers the page versions to
    /// which nothing was added, to avoid parsing them again. `true` means that the page lists every kept file. `false` means that it omits
    /// a file that could not be added, because the file is not cached for the client.
    unmodified_pages: BoundedTable<bool, 8192>,
    confirmations: Confirmations,
}

/// The page of a package as one client gets it.
#[derive(Clone, Copy)]
pub(crate) struct PackagePages<'a> {
    pub(crate) lookup: &'a ResourceLookup<'a>,
    pub(crate) caches: &'a Arc<PageCaches>,
}

impl PageCaches {
    pub(super) fn new(tables: Arc<ReleaseTables>) -> Self {
        Self { tables, ..Self::default() }
    }
}

impl PackagePages<'_> {
    /// Builds a package's index page from the last page that upstream sent and from this node's artifact records. Returns `None` if the
    /// upstream page needs no changes, or if the package is unknown.
    pub(super) async fn recorded_page(&self, records: &RecordReader<'_>) -> Option<ProxyResponse> {
        self.empty_page(records)?;
        // Allow a briefly outdated page only on an offline mirror. An online service may revoke the client's access at any time.
        let reuse_policy =
            self.lookup.entries.reuse_policy(self.lookup.client_request.is_offline());
        // A source that breaks midway must not hide the imported versions, so each further attempt leaves out one more.
        for max_sources in (0..=MAX_SOURCES).rev() {
            let key = (records.result_cache_key(), self.page_key(), max_sources);
            let make_plan = self.plan_without_service(records, max_sources).boxed();
            let plans = &self.caches.plans;
            if let Some(plan) = plans.get_or_compute(key, reuse_policy, make_plan).await
                && let Some(page) = self.made_page(records, &plan).boxed().await
            {
                return Some(self.respond_with(page.response.clone()?));
            }
            if records.all().is_empty() && self.imported_document().boxed().await.is_none() {
                break;
            }
        }
        None
    }

    /// Builds the page of an own package from its own versions alone. Returns `None` if the path is no page that lists one of them.
    pub(super) async fn own_page(
        &self,
        records: &RecordReader<'_>,
    ) -> Result<Option<ProxyResponse>, OriginError> {
        let Some(page) = self.empty_page(records) else { return Ok(None) };
        let base = self.link_base();
        // Behind a balancer, a client may ask any member for the metadata that this page offers.
        let offers_metadata = match self.lookup.entries.members() {
            Some(members) => Box::pin(members.all_serve_own_metadata()).await,
            None => true,
        };
        let make_plan = async move {
            let mut versions = records.listed_versions().await;
            versions.retain(|record| page.lists(&record.artifact));
            let mut unkept_urls = Vec::new();
            for StoredRecord { artifact, .. } in versions.iter().filter(|record| !record.is_kept) {
                unkept_urls
                    .extend(artifact.files.iter().map(|it| base.clone() + &artifact.path_of(it)));
            }
            let stored_by_url = self.check_links_stored(records, unkept_urls).await;
            let with_links = versions.into_iter().filter_map(|record| {
                let artifact = &record.artifact;
                let mut links = Vec::new();
                for (index, file) in artifact.files.iter().enumerate() {
                    let url = || base.clone() + &artifact.path_of(file);
                    if record.is_kept || stored_by_url.get(&url()) != Some(&false) {
                        links.push((index, base.clone() + &artifact.link_of(file)));
                    }
                }
                (!links.is_empty()).then_some((record, links))
            });
            let additions = own_additions(with_links.collect(), offers_metadata);
            let edits = PageEdits { additions, ..self.no_edits(PageMergeMode::Override) };
            Some(PagePlan::new(PagePurpose::WithoutService, Vec::new(), edits))
        };
        let key = (("own", offers_metadata), records.result_cache_key(), self.page_key());
        let plans = &self.caches.plans;
        let plan = plans
            .get_or_compute(key, self.lookup.entries.reuse_policy(true), make_plan.boxed())
            .await;
        let plan = plan.ok_or(OriginError::OwnName)?;
        let page = self.made_page(records, &plan).boxed().await.ok_or(OriginError::OwnName)?;
        Ok(page.response.clone().map(|page| self.respond_with(page)))
    }

    /// Adds kept (eviction-protected) files that are missing from the service's package page. `headers` belongs to that page. Returns
    /// `None` if that page can be sent as it is.
    pub(crate) async fn with_kept_versions(&self, headers: &HeaderMap) -> Option<ProxyResponse> {
        let records =
            RecordReader::load(self.lookup.reader(), &self.lookup.mirror_request.located.place)
                .await?;
        let mut kept_records = records.all();
        kept_records.retain(|record| record.is_kept);
        kept_records.first()?;
        self.empty_page(&records)?;
        let results = self.caches;
        let etag = headers.get(ETAG);
        let key = self.page_version(&records, headers);
        // Trust an earlier result only if the page has an `ETag`, because `Date` cannot show a change within the same second.
        if etag.is_some() && matches!(results.unmodified_pages.get(&key), Some((true, _))) {
            return None;
        }
        let reuse_policy = if etag.is_some() {
            self.lookup.entries.reuse_policy(true)
        } else {
            ReusePolicy::default()
        };
        let make_plan = Box::pin(async {
            let sources = match etag {
                Some(etag) => vec![SourceVersion::Current(etag.clone())],
                None => versions_of(vec![self.current_page(None).await?]).await?,
            };
            if !kept_records.iter().all(|record| self.is_listed_for_all(record)) {
                let page = self.current_page(sources.first()).await?;
                if !self.is_page_of_package(page).await {
                    kept_records.retain(|record| self.is_listed_for_all(record));
                }
            }
            let (additions, lists_all_files) = self.additions(&records, kept_records, true).await?;
            let edits = PageEdits { additions, ..self.no_edits(PageMergeMode::AddMissing) };
            let plan = PagePlan::new(PagePurpose::Online, sources, edits);
            Some(PagePlan { lists_all_files, ..plan })
        });
        let plan = results.plans.get_or_compute(&key, reuse_policy, make_plan).await?;
        let Some(page) = self.made_page(&records, &plan).boxed().await else {
            // An unusable web page is an outage, unless a gateway may have refused a login with it.
            if !self.is_web_page(headers) || self.lookup.mirror_request.credentials.is_some() {
                return None;
            }
            return Some(
                self.lookup.mark_as_substitute(self.recorded_page(&records).boxed().await?),
            );
        };
        let Some(page) = page.response.clone() else {
            let is_planned_page = page.sources == plan.sources;
            results.unmodified_pages.insert(&key, plan.lists_all_files && is_planned_page);
            if is_planned_page {
                return None;
            }
            // A newer page has replaced the client's meanwhile, and only that one is known to need no additions.
            return self.lookup.resolve_and_send().boxed().await.ok();
        };
        let mut response = self.respond_with(page);
        response.override_result(ProxyCacheOutcome::Stale, Reason::OwnAnswer);
        Some(response)
    }

    /// Whether the package page with these `headers` already lists every kept file, according to an earlier call of
    /// [`Self::with_kept_versions`].
    pub(crate) async fn lists_kept_files(&self, headers: &HeaderMap) -> bool {
        let place = &self.lookup.mirror_request.located.place;
        let Some(records) = RecordReader::load(self.lookup.reader(), place).await else {
            return false;
        };
        let complete_pages = &self.caches.unmodified_pages;
        records.all().iter().all(|record| !record.is_kept)
            || matches!(complete_pages.get(self.page_version(&records, headers)), Some((true, _)))
    }

    /// Returns `None` if nothing could change the stored page, or if a source cannot be read.
    async fn plan_without_service(
        &self,
        records: &RecordReader<'_>,
        max_sources: usize,
    ) -> Option<PagePlan> {
        let is_offline = self.lookup.client_request.is_offline();
        let last_page = self.last_page(None).boxed().await;
        let sources: Vec<_> =
            self.imported_document().await.into_iter().chain(last_page).take(max_sources).collect();
        let is_substitute = sources.iter().any(|source| source.is_substitute);
        if !is_offline && !is_substitute && records.all().is_empty() {
            return None;
        }
        let sources = versions_of(sources).await?;
        let mut visible_records = records.all();
        if !visible_records.iter().all(|record| self.is_listed_for_all(record))
            && !self.has_page_of_package().boxed().await
        {
            visible_records.retain(|record| self.is_listed_for_all(record));
        }
        let (additions, _) = self.additions(records, visible_records, !sources.is_empty()).await?;
        let mut edits =
            PageEdits { is_substitute, additions, ..self.no_edits(PageMergeMode::Override) };
        if is_offline {
            edits.available_links = Some(self.available_links(records, sources.clone()).await?);
        }
        Some(PagePlan::new(PagePurpose::WithoutService, sources, edits))
    }

    /// Returns the page of `plan`. Its sources are read only if it is not in memory.
    async fn made_page(
        &self,
        records: &RecordReader<'_>,
        plan: &PagePlan,
    ) -> Option<Arc<MadePage>> {
        let open = async {
            let sources = if plan.purpose == PagePurpose::Online {
                vec![self.current_page(plan.sources.first()).await?]
            } else {
                let last_page = self.last_page(None).boxed().await;
                let stored = self.imported_document().await.into_iter().chain(last_page);
                stored.take(plan.sources.len()).collect()
            };
            // Another form may have taken the place of the planned one.
            let is_substitute = sources.iter().any(|source| source.is_substitute);
            let edits = PageEdits { is_substitute, ..(*plan.edits).clone() };
            Some((PageWriter::new(records.kind, self.empty_page(records)?, edits), sources))
        };
        let epoch = [
            self.lookup.entries.in_flight.purge_count(),
            self.lookup.client_request.route.table_id,
        ];
        self.caches.pages.find_or_make(&self.page_key(), epoch, plan, open.boxed()).await
    }

    /// Opens the service's page separately, because the response for the client may be a 304 or have no body.
    async fn current_page(&self, planned: Option<&SourceVersion>) -> Option<PageSource> {
        let reader = self.lookup.reader();
        let path = self.lookup.node_path();
        let stored =
            reader.get_stored(&path, MirrorStep::Whole).await.and_then(PageSource::current);
        // While a new version arrives, the cache still has the previous one. Only an `ETag` tells them apart.
        let planned = planned.filter(|version| matches!(version, SourceVersion::Current(_)));
        if stored.as_ref().is_some_and(|stored| stored.version.as_ref() == planned) {
            return stored;
        }
        let request = reader.request(&path, MirrorStep::Whole, Method::GET, HeaderMap::new());
        PageSource::current(reader.send(request).await.ok_or_log("a page cannot be fetched")?)
    }

    /// Whether `headers` are those of HTML, which this kind of index never is. A gateway sends that to the clients that it refuses.
    fn is_web_page(&self, headers: &HeaderMap) -> bool {
        is_html(headers) == Some(true)
            && !self.lookup.mirror_request.resource().accept.contains(HTML)
    }

    /// Other versions are listed only for the readers of the package's page. A private index may store its files on a public host, under
    /// paths that only its page reveals.
    fn is_listed_for_all(&self, record: &StoredRecord) -> bool {
        record.reason == RecordReason::Imported
            || record.artifact.is_listed_in(&self.lookup.client_request.route.key_scope())
    }

    /// Whether the package's page is stored for this client, at the route's path or a former one.
    async fn has_page_of_package(&self) -> bool {
        let indices =
            (0..u8::MAX).take(self.lookup.client_request.route.former_link_paths().count());
        for former_links in [None].into_iter().chain(indices.map(Some)) {
            if let Some(page) = self.last_page(former_links).await
                && self.is_page_of_package(page).await
            {
                return true;
            }
        }
        false
    }

    /// Whether `page` is the package's own. A gateway may answer a client that it refuses with 200, and any type and text.
    async fn is_page_of_package(&self, page: PageSource) -> bool {
        // A dry run has no bodies, and no client gets its result.
        if matches!(self.lookup.source, StepSource::DryRun(_)) {
            return true;
        }
        let listing = match page.version.clone() {
            Some(version) => {
                let read = async { self.table_of(page).await.map(with_weight) };
                let tables = &self.caches.tables.releases;
                tables.find_or_make(("proof", self.page_key()), version, read.boxed()).await
            }
            None => self.table_of(page).await.map(Arc::new),
        };
        listing.is_some_and(|listing| listing.names_package)
    }

    /// Reads a page of the requested package.
    pub(super) async fn table_of(&self, page: PageSource) -> Option<ReleaseTable> {
        page.into_table(self.lookup.client_request.family()?, self.lookup.mirror_request.path())
            .await
    }

    /// Opens the cached package page for this client, in any format. `former_links` selects a copy that was stored under one of the route's
    /// former paths.
    pub(super) async fn last_page(&self, former_links: Option<u8>) -> Option<PageSource> {
        let mut request = self.lookup.client_request.subrequest(Method::GET, HeaderMap::new());
        request.client.takes_mapped = false;
        request.client.former_links = former_links;
        let lookup = ResourceLookup {
            client_request: &request,
            mirror_request: self.lookup.mirror_request.clone(),
            source: self.lookup.source.clone(),
            ..*self.lookup
        };
        if let Some(page) =
            lookup.reader().get_stored_or_public(&self.lookup.node_path(), MirrorStep::Whole).await
        {
            return PageSource::stored(page);
        }
        match lookup.stored_in_other_format().boxed().await.and_then(PageSource::substitute) {
            None => PageSource::substitute(lookup.stored_for_any_host().boxed().await?),
            source => source,
        }
    }

    /// Opens an npm package document that an older release stored during an import. Those releases had no artifact records. The document's
    /// links are relative.
    async fn imported_document(&self) -> Option<PageSource> {
        let reader = self.lookup.reader().anonymous();
        let located = &self.lookup.mirror_request.located;
        if !located.resource.rewrite().is_some_and(Rewrite::emits_absolute_urls) {
            return None;
        }
        let path = reader.locate(&located.place.path)?;
        let resource =
            Resource { form: StorageForm::Document(None), ..path.located.resource.clone() };
        let located = Arc::new(LocatedResource { resource, ..(*path.located).clone() });
        PageSource::substitute(
            reader.get_stored(&NodePath { located, ..path }, MirrorStep::Whole).await?,
        )
    }

    /// Selects the files of `candidates` that are cached and that this client may read. Also returns whether those are all their files.
    async fn additions(
        &self,
        records: &RecordReader<'_>,
        mut candidates: Vec<&StoredRecord>,
        has_source: bool,
    ) -> Option<(Vec<PageAddition>, bool)> {
        let page = self.empty_page(records)?;
        candidates.retain(|record| page.lists(&record.artifact));
        let base = self.link_base();
        let mut all_links = Vec::new();
        for StoredRecord { artifact, .. } in &candidates {
            let paths = artifact.files.iter().flat_map(|file| artifact.candidate_paths(file));
            all_links.extend(paths.map(|path| format!("{base}{path}")));
        }
        let stored_by_link = self.check_links_stored(records, all_links).await;
        let mut additions = Vec::new();
        let mut has_all_files = true;
        for StoredRecord { artifact, tags, reason, .. } in candidates {
            let mut links = Vec::new();
            for (index, file) in artifact.files.iter().enumerate() {
                let len_before = links.len();
                for path in artifact.candidate_paths(file) {
                    let link = format!("{base}{path}");
                    if stored_by_link.get(&link) == Some(&true) && records.serves(&path, file).await
                    {
                        links.push((index, link));
                    }
                }
                has_all_files &= links.len() > len_before;
            }
            // Only the tags of an import can be more up to date than the service's last page.
            let tags = tags
                .keys()
                .filter(|_| !has_source || *reason == RecordReason::Imported)
                .cloned()
                .collect();
            additions.push(PageAddition { record: artifact.clone(), tags, links });
        }
        Some((additions, has_all_files))
    }

    /// Returns the links on the stored page, and their companions, except for those to uncached files of this mirror.
    async fn available_links(
        &self,
        records: &RecordReader<'_>,
        sources: Vec<SourceVersion>,
    ) -> Option<BTreeSet<String>> {
        let edits = PageEdits {
            available_links: Some(BTreeSet::new()),
            ..self.no_edits(PageMergeMode::Override)
        };
        let plan = PagePlan::new(PagePurpose::Links, sources, edits);
        let listed = self.made_page(records, &plan).boxed().await?;
        let links: Vec<_> = listed.links.lines().collect();
        let page = self.empty_page(records)?;
        let mut available = BTreeSet::new();
        for batch in links.chunks(LINKS_PER_LOOKUP) {
            let batch = batch.iter().map(ToString::to_string).collect();
            let files = self.without_uncached(records, batch).await;
            let companions = files.iter().filter_map(|link| page.companion(link)).collect();
            available.extend(self.without_uncached(records, companions).await);
            available.extend(files);
        }
        Some(available)
    }

    async fn without_uncached(
        &self,
        records: &RecordReader<'_>,
        mut links: Vec<String>,
    ) -> Vec<String> {
        let stored_by_link = self.check_links_stored(records, links.clone()).await;
        links.retain(|link| stored_by_link.get(link) != Some(&false));
        links
    }

    /// Maps each link to whether its file is stored. Omits links that do not point to a file on this mirror.
    async fn check_links_stored(
        &self,
        records: &RecordReader<'_>,
        links: Vec<String>,
    ) -> HashMap<String, bool> {
        let route = &self.lookup.client_request.route;
        let node_url = self.lookup.client_request.node_url();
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
        let has_absolute_links = self
            .lookup
            .mirror_request
            .resource()
            .rewrite()
            .is_some_and(Rewrite::emits_absolute_urls);
        let node_url =
            if has_absolute_links { self.lookup.client_request.node_url() } else { String::new() };
        node_url + self.lookup.client_request.route_path()
    }

    fn empty_page(&self, records: &RecordReader<'_>) -> Option<Box<dyn PackagePage>> {
        records
            .kind
            .rules()
            .page(&records.name.repository, &self.lookup.mirror_request.located.place.path)
    }

    fn no_edits(&self, mode: PageMergeMode) -> PageEdits {
        PageEdits {
            accept: self.lookup.mirror_request.resource().accept,
            base_url: self.link_base(),
            mode,
            is_substitute: false,
            additions: Vec::new(),
            available_links: None,
            refusals: BTreeMap::new(),
            explains_in_tags: false,
        }
    }

    /// The cache key of the page for this client's credentials, format and host name.
    fn page_key(&self) -> String {
        self.lookup.request(MirrorStep::Whole, None).key().to_owned()
    }

    /// Returns a key that changes whenever the service's page (identified by its `headers`) or the artifact records change.
    fn page_version<'a>(
        &self,
        records: &'a RecordReader<'_>,
        headers: &'a HeaderMap,
    ) -> impl Hash + use<'a> {
        let version = (headers.get(ETAG).or(headers.get(DATE)), headers.get(CONTENT_LENGTH));
        (records.result_cache_key(), self.page_key(), version)
    }

    fn respond_with(&self, mut response: Response<Bytes>) -> ProxyResponse {
        if self.lookup.range_and_conditions(&MirrorStep::Whole).get(IF_NONE_MATCH)
            == response.headers().get(ETAG)
        {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
            *response.body_mut() = Bytes::new();
        }
        let headers = [(VARY, "accept, authorization"), (CACHE_CONTROL, "private, no-cache")];
        response
            .headers_mut()
            .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
        to_stale_response(self.lookup.client_request, response)
    }
}
