//! Makes a package's page steer clients away from its refused entries.
use std::cell::LazyCell;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use futures_util::FutureExt as _;
use http::StatusCode;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, ETAG, IF_NONE_MATCH, LAST_MODIFIED};
use straightway_mirrors::ReleaseTable;
use straightway_mirrors::record::{PackagePage, PageEdits, PageMergeMode, PageWriter, RecordKind};

use super::RuledRequest;
use super::dates::{PageVersion, copy_of, page_key, unreadable, version_of};
use super::files::is_absent;
use super::lists::version_list;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::clock::now_ms;
use crate::mirror::entries::fields::is_pnpm;
use crate::mirror::entries::keys::select_headers;
use crate::mirror::entries::{HTML, MirrorResult, RecordReader, is_html};
use crate::mirror::package::made_pages::{FilterOutcome, FilteredPage, PageSource};
use crate::mirror::responses::{
    ResponseDependencies, RewrittenFromStore, as_client, refuse, set_body,
};
use crate::reason::Reason;
use crate::route::{RefusalEnd, Release};

/// How long a page is reused if the service may yet tell a date that it lacks.
const UNDATED_LIFETIME_MS: u64 = 10_000;

/// The message for each refused entry of a page.
struct Refusals {
    messages: BTreeMap<String, String>,
    expires_ms: u64,
}

impl RuledRequest<'_> {
    /// Filters `response`, which is the page for the client in the form `accept`.
    pub(crate) async fn filter(
        &self,
        mut response: ProxyResponse,
        accept: &'static str,
    ) -> MirrorResult {
        if self.empty_page().is_none() && version_list(self.preset, self.place).is_none() {
            return Ok(response);
        }
        let made = self.filtered_page(version_of(&response), copy_of(&response), accept).await;
        let page = match made {
            Ok(page) => page,
            Err(failure) => return *failure,
        };
        if let Some(basis) = ResponseDependencies::get_mut(&mut response) {
            basis.end_at(page.expires_ms);
        }
        self.apply(&page.outcome, response)
    }

    /// Turns the service's `response` into the client's.
    pub(super) fn apply(
        &self,
        outcome: &FilterOutcome,
        mut response: ProxyResponse,
    ) -> MirrorResult {
        let made = match outcome {
            FilterOutcome::Unchanged => return Ok(response),
            FilterOutcome::Refused(message) => return refuse(self.client, message),
            FilterOutcome::Made(made) => made,
        };
        let mut conditions = select_headers(&self.client.headers, &[IF_NONE_MATCH.as_str()]);
        self.client.map_public_conditions(&mut conditions);
        let headers = response.head.headers_mut();
        headers.remove(CONTENT_ENCODING);
        headers.remove(LAST_MODIFIED);
        headers.extend(made.headers().clone());
        response.body = ProxyBody::Empty;
        if conditions.get(IF_NONE_MATCH) == made.headers().get(ETAG) {
            *response.head.status_mut() = StatusCode::NOT_MODIFIED;
            response.head.headers_mut().remove(http::header::CONTENT_LENGTH);
        } else {
            *response.head.status_mut() = StatusCode::OK;
            set_body(self.client, &mut response, made.body().clone());
        }
        response.head.extensions_mut().insert(RewrittenFromStore);
        Ok(response)
    }

    /// Returns the result for this `version` of the page, which is read only if that is not in memory.
    async fn filtered_page(
        &self,
        mut version: Option<PageVersion>,
        mut copy: Option<ProxyResponse>,
        accept: &'static str,
    ) -> Result<Arc<FilteredPage>, Box<MirrorResult>> {
        // Without an `ETag`, only the body shows which page a 304 confirms.
        if version.is_none() && copy.is_none() {
            copy = Some(self.reopen(None).await.map_err(|error| Box::new(Err(error)))?);
            version = copy.as_ref().and_then(version_of);
        }
        let records = RecordReader::load(self.reader(), self.place).await;
        let spared: HashSet<_> = self.spared_entries(records.as_ref()).into_iter().collect();
        if version.is_none() {
            return self.make_page(None, copy, accept, &spared).await.map(Arc::new);
        }
        let mut sorted_spared = Vec::from_iter(&spared);
        sorted_spared.sort_unstable();
        let inputs = (&version, self.client.route.table_id, sorted_spared);
        let pages = &self.state.filtered.pages;
        let key = || (page_key(self.client), is_pnpm(&self.client.headers));
        let started_ms = now_ms();
        loop {
            let mut failure = None;
            let mut is_new = false;
            let make = async {
                is_new = true;
                let page = self.make_page(version.as_ref(), copy.take(), accept, &spared).await;
                let page = page.map_err(|answer| failure = Some(answer)).ok()?;
                let bytes = if let FilterOutcome::Made(made) = &page.outcome {
                    made.body().len()
                } else {
                    0
                };
                Some((page, bytes))
            };
            let page = pages.find_or_make(key(), &inputs, make).boxed().await;
            let page = page.ok_or_else(|| failure.unwrap_or_else(unreadable))?;
            if is_new || page.expires_ms > started_ms {
                return Ok(page);
            }
            pages.remove(key());
        }
    }

    async fn make_page(
        &self,
        version: Option<&PageVersion>,
        copy: Option<ProxyResponse>,
        accept: &'static str,
        spared: &HashSet<&str>,
    ) -> Result<FilteredPage, Box<MirrorResult>> {
        let page = self.reopen(copy).await.map_err(|error| Box::new(Err(error)))?;
        let copy = copy_of(&page);
        // If the page changes meanwhile, the result serves only this request.
        let is_planned =
            |page: &ProxyResponse| version.is_some() && version_of(page).as_ref() == version;
        let is_reusable = is_planned(&page);
        if let Some(list) = version_list(self.preset, self.place) {
            let outcome = self.filter_list(&list, page).await;
            let expires_ms = if is_reusable && outcome.is_some() { u64::MAX } else { 0 };
            return Ok(FilteredPage {
                outcome: outcome.unwrap_or(FilterOutcome::Unchanged),
                expires_ms,
            });
        }
        let is_outage = page.result.reason == Some(Reason::OriginError);
        let list = self.read_list(self.client, &self.place.path, Ok(page)).await?;
        let Refusals { messages, expires_ms } = self.refusals(&list, spared, is_outage).await?;
        let mut expires_ms = if is_reusable { expires_ms } else { 0 };
        if messages.is_empty() {
            return Ok(FilteredPage { outcome: FilterOutcome::Unchanged, expires_ms });
        }
        if list.names().len() == messages.len()
            && let Some(message) = self.releases.refusal_of_page(&messages)
        {
            return Ok(FilteredPage {
                outcome: FilterOutcome::Refused(message.clone()),
                expires_ms,
            });
        }
        let page = self.reopen(copy).await.map_err(|error| Box::new(Err(error)))?;
        if !is_planned(&page) {
            expires_ms = 0;
        }
        let source = PageSource::current(page).ok_or_else(unreadable)?;
        let content_type = source.headers().get(CONTENT_TYPE).cloned();
        let omitted = self.omitted_entries(&list, &messages);
        let edits = PageEdits {
            // A Python index may answer in HTML, whatever it was asked for.
            accept: if is_html(source.headers()) == Some(true) { HTML } else { accept },
            base_url: String::new(),
            mode: PageMergeMode::AddMissing,
            is_substitute: false,
            additions: Vec::new(),
            available_links: None,
            refusals: messages,
            explains_in_tags: is_pnpm(&self.client.headers),
        };
        let (kind, empty) = self.empty_page().ok_or_else(unreadable)?;
        let writer = PageWriter::new(kind, empty, edits).omitting(omitted);
        let page = self.state.filtered.write(writer, source).await.ok_or_else(unreadable)?;
        if page.has_signed_links() {
            expires_ms = expires_ms.min(now_ms() + UNDATED_LIFETIME_MS);
        }
        let mut made = page.response.ok_or_else(unreadable)?;
        // Forms that are written alike keep the type of their source.
        if let Some(content_type) = content_type
            && made.headers().get(CONTENT_TYPE).is_some_and(|made| made == "application/json")
        {
            made.headers_mut().insert(CONTENT_TYPE, content_type);
        }
        Ok(FilteredPage { outcome: FilterOutcome::Made(made), expires_ms })
    }

    /// Judges each entry of `list`. The form with dates is fetched only if it can change a verdict.
    async fn refusals(
        &self,
        list: &ReleaseTable,
        spared: &HashSet<&str>,
        is_outage: bool,
    ) -> Result<Refusals, Box<MirrorResult>> {
        let now_ms = now_ms();
        let is_own = self.state.own_names.is_about_own_name(self.client).await;
        let mut entries = Vec::new();
        let mut undated = Vec::new();
        for name in list.names() {
            let Some(version) = self.releases.version_of(name, &self.subject.repository) else {
                continue;
            };
            let binaries = list.binaries_of(name);
            let date = (!is_own && !spared.contains(name)).then(|| list.date_of(name));
            let release = Release { version: Some(&version), date, binaries: &binaries };
            let needs_date = self.rules.needs_date(release, now_ms);
            undated.extend(needs_date.then_some(name));
            entries.push((name, version, date, binaries, needs_date));
            tokio::task::coop::consume_budget().await;
        }
        let path = as_client(self.client, "").path;
        let mut dated = None;
        let mut failure = None;
        // A silent service has kept the client waiting once already.
        if is_outage && !undated.is_empty() {
            dated = self.stored_list(path, self.releases.dated_form()).await;
        }
        if dated.is_none() && !undated.is_empty() {
            match self.dated_list(path, &undated).await {
                Ok(list) => dated = Some(list),
                Err(answer) => failure = Some(answer).filter(|it| !is_absent(it)),
            }
        }
        let entry_count = entries.len();
        let mut lacks_date = false;
        let mut refusals = Refusals { messages: BTreeMap::new(), expires_ms: u64::MAX };
        for (name, version, date, binaries, needs_date) in entries {
            let date = dated.as_ref().filter(|_| needs_date).map(|it| it.date_of(name)).or(date);
            let release = Release { version: Some(&version), date, binaries: &binaries };
            if let Err(refusal) = self.rules.judge(release, now_ms) {
                lacks_date |= refusal.end == RefusalEnd::Date;
                let end_ms = match refusal.end {
                    RefusalEnd::Never => u64::MAX,
                    RefusalEnd::At(end_ms) => end_ms,
                    RefusalEnd::Date => now_ms + UNDATED_LIFETIME_MS,
                };
                refusals.expires_ms = refusals.expires_ms.min(end_ms);
                refusals.messages.insert(name.to_owned(), refusal.message);
            }
            tokio::task::coop::consume_budget().await;
        }
        if lacks_date && failure.is_none() && !is_outage {
            self.note_if_undated(path, dated.as_deref().unwrap_or(list));
        }
        // Clients retry after a failure. Kept versions must be served in spite of it.
        let is_useless = refusals.messages.len() == entry_count && !self.client.is_offline();
        failure.filter(|_| is_useless).map_or(Ok(refusals), Err)
    }

    /// The `refused` entries that must not even be listed as refused. A client with a pin would take one from a host that the node does not
    /// stand in front of, or would fail on one although its version has an allowed entry.
    fn omitted_entries(
        &self,
        list: &ReleaseTable,
        refused: &BTreeMap<String, String>,
    ) -> HashSet<String> {
        let version_of = |name: &str| {
            let version = self.releases.version_of(name, &self.subject.repository)?;
            self.preset.version_keys(&version).into_iter().next()
        };
        let (refused, allowed): (Vec<_>, Vec<_>) =
            list.entries().partition(|row| refused.contains_key(row.name()));
        let allowed_versions = LazyCell::new(|| {
            allowed.iter().filter_map(|row| version_of(row.name())).collect::<HashSet<_>>()
        });
        let mirror_url = self.client.node_url() + self.client.route_path();
        let omitted = refused.into_iter().filter(|row| {
            row.link().is_some_and(|link| has_host(&link) && !link.starts_with(&mirror_url))
                || self.releases.displaces_others(row.name())
                    && version_of(row.name()).is_some_and(|it| allowed_versions.contains(&it))
        });
        omitted.map(|row| row.name().to_owned()).collect()
    }

    fn empty_page(&self) -> Option<(RecordKind, Box<dyn PackagePage>)> {
        let kind = self.kind.stored_kind()?;
        Some((kind, kind.rules().page(&self.subject.repository, &self.place.path)?))
    }
}

/// Whether `link` names a server, with or without a scheme.
fn has_host(link: &str) -> bool {
    link.trim_start().split_once("//").is_some_and(|(before, _)| !before.contains(['/', '?', '#']))
}
