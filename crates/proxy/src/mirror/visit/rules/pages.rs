//! Takes the refused versions off an npm document, and marks the refused files of a Python project as yanked.
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use http::header::{CONTENT_TYPE, ETAG, IF_NONE_MATCH, LAST_MODIFIED};
use http::{Response, StatusCode};
use straightway_mirrors::UpstreamLocation;
use straightway_mirrors::record::{
    PageEdits, PageMergeMode, PageWriter, RecordKind, ReleaseList, version_sort_key,
};

use super::RuledVisit;
use super::dates::{page_key, unreadable};
use super::files::is_absent;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::clock::now_ms;
use crate::mirror::hot::{ResponseDependencies, RewrittenFromStore};
use crate::mirror::keys::select_headers;
use crate::mirror::made_pages::{PageSource, SourceVersion, versions_of};
use crate::mirror::media_type::{HTML, is_html};
use crate::mirror::recorded::RecordReader;
use crate::mirror::steps::MirrorResult;
use crate::mirror::visit::refuse;
use crate::mirror::visit::response::{as_client, set_body};
use crate::route::{RefusalEnd, Release};

/// How long a page is reused if the service may yet tell a date that it lacks.
const UNDATED_LIFETIME_MS: u64 = 10_000;

/// What the rules make of one version of a page.
#[derive(Debug)]
pub(in crate::mirror) struct FilteredPage {
    outcome: Outcome,
    /// When the next refused version comes of age, in Unix milliseconds.
    expires_ms: u64,
}

#[derive(Debug)]
enum Outcome {
    Unchanged,
    Made(Response<Bytes>),
    /// No version of npm is left. Only a 403 makes all its clients print the reason.
    Refused(String),
}

/// The message for each refused entry of a page.
struct Refusals {
    messages: BTreeMap<String, String>,
    expires_ms: u64,
}

impl RuledVisit<'_> {
    /// Filters `response`, which is the page for the client in the form `accept`.
    pub(super) async fn filter(
        &self,
        mut response: ProxyResponse,
        accept: &'static str,
    ) -> MirrorResult {
        if self.kind.rules().page(&self.subject.repository, &self.place.path).is_none() {
            return Ok(response);
        }
        let page =
            match self.filtered_page(response.head.headers().get(ETAG).cloned(), accept).await {
                Ok(page) => page,
                Err(failure) => return *failure,
            };
        if !response.head.headers().contains_key(ETAG) {
            // Nothing shows that this is the version that was judged.
            ResponseDependencies::prevent_reuse(&mut response);
        }
        let made = match &page.outcome {
            Outcome::Unchanged => return Ok(response),
            Outcome::Refused(message) => return refuse(self.client, message),
            Outcome::Made(made) => made,
        };
        let mut conditions = select_headers(&self.client.headers, &[IF_NONE_MATCH.as_str()]);
        self.client.map_public_conditions(&mut conditions);
        let headers = response.head.headers_mut();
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
        if let Some(basis) = ResponseDependencies::get_mut(&mut response) {
            basis.end_at(page.expires_ms);
        }
        Ok(response)
    }

    /// Returns the result for the version `etag` of the page, which is read only if that is not in memory.
    async fn filtered_page(
        &self,
        etag: Option<http::HeaderValue>,
        accept: &'static str,
    ) -> Result<Arc<FilteredPage>, Box<MirrorResult>> {
        let version = if let Some(etag) = etag {
            SourceVersion::Current(etag)
        } else {
            let versions = versions_of(vec![self.open_source().await?]).await;
            versions.and_then(|mut versions| versions.pop()).ok_or_else(unreadable)?
        };
        let records = RecordReader::load(self.reader(), self.place).await;
        let spared: HashSet<_> = self.spared_entries(records.as_ref()).into_iter().collect();
        let mut sorted_spared = Vec::from_iter(&spared);
        sorted_spared.sort_unstable();
        let inputs = (&version, self.client.route.table_id, sorted_spared);
        let pages = &self.mirrors.tables.filtered_pages;
        let started_ms = now_ms();
        loop {
            let mut failure = None;
            let mut is_new = false;
            let make = async {
                is_new = true;
                let page = self.make_page(&version, accept, &spared).await;
                let page = page.map_err(|answer| failure = Some(answer)).ok()?;
                let bytes =
                    if let Outcome::Made(made) = &page.outcome { made.body().len() } else { 0 };
                Some((page, bytes))
            };
            let page = pages.find_or_make(page_key(self.client), &inputs, make).boxed().await;
            let page = page.ok_or_else(|| failure.unwrap_or_else(unreadable))?;
            if is_new || page.expires_ms > started_ms {
                return Ok(page);
            }
            pages.remove(page_key(self.client));
        }
    }

    async fn make_page(
        &self,
        version: &SourceVersion,
        accept: &'static str,
        spared: &HashSet<&str>,
    ) -> Result<FilteredPage, Box<MirrorResult>> {
        let page = self.reopen().await;
        let etag = page.as_ref().ok().and_then(|page| page.head.headers().get(ETAG).cloned());
        let list = self.read_list(self.client, page).await?;
        let Refusals { messages, mut expires_ms } = self.refusals(&list, spared).await?;
        // The page has changed meanwhile, so the result serves only this request.
        if etag.is_some_and(|etag| SourceVersion::Current(etag) != *version) {
            expires_ms = 0;
        }
        let highest = messages.iter().max_by_key(|(version, _)| version_sort_key(version));
        let Some((_, message)) = highest else {
            return Ok(FilteredPage { outcome: Outcome::Unchanged, expires_ms });
        };
        if self.kind == RecordKind::Npm && list.names().count() == messages.len() {
            return Ok(FilteredPage { outcome: Outcome::Refused(message.clone()), expires_ms });
        }
        let source = self.open_source().await?;
        let content_type = source.headers().get(CONTENT_TYPE).cloned();
        let edits = PageEdits {
            // A Python index may answer in HTML, whatever it was asked for.
            accept: if is_html(source.headers()) == Some(true) { HTML } else { accept },
            base_url: String::new(),
            mode: PageMergeMode::AddMissing,
            is_substitute: false,
            additions: Vec::new(),
            available_links: None,
            refusals: messages,
        };
        let empty = self.kind.rules().page(&self.subject.repository, &self.place.path);
        let writer = PageWriter::new(self.kind, empty.ok_or_else(unreadable)?, edits);
        let page =
            self.mirrors.recent_results.pages.write(writer, source).await.ok_or_else(unreadable)?;
        if page.sources != std::slice::from_ref(version) {
            expires_ms = 0;
        } else if page.has_signed_links() {
            expires_ms = expires_ms.min(now_ms() + UNDATED_LIFETIME_MS);
        }
        let mut made = page.response.ok_or_else(unreadable)?;
        if let Some(content_type) = content_type.filter(|_| self.kind == RecordKind::Npm) {
            made.headers_mut().insert(CONTENT_TYPE, content_type);
        }
        Ok(FilteredPage { outcome: Outcome::Made(made), expires_ms })
    }

    /// Judges each entry of `list`. The form with dates is fetched only if it can change a verdict.
    async fn refusals(
        &self,
        list: &ReleaseList,
        spared: &HashSet<&str>,
    ) -> Result<Refusals, Box<MirrorResult>> {
        let now_ms = now_ms();
        let is_own = self.mirrors.is_about_own_name(self.client).await;
        let mut entries = Vec::new();
        let mut undated = Vec::new();
        for name in list.names() {
            let Some(version) = self.version_of(name) else { continue };
            let date = (!is_own && !spared.contains(name)).then(|| list.date_of(name));
            let release =
                Release { version: Some(&version), date, binaries: list.binaries_of(name) };
            let needs_date = self.rules.needs_date(release, now_ms);
            undated.extend(needs_date.then_some(name));
            entries.push((name, version, date, needs_date));
            tokio::task::coop::consume_budget().await;
        }
        let mut dated = None;
        if !undated.is_empty() {
            dated = match self.dated_list(as_client(self.client, "").path, &undated).await {
                Ok(dated) => Some(dated),
                Err(answer) if is_absent(&answer) => None,
                Err(answer) => return Err(answer),
            };
        }
        let is_stale = dated.as_ref().is_some_and(|dated| dated.is_stale);
        let mut refusals = Refusals { messages: BTreeMap::new(), expires_ms: u64::MAX };
        for (name, version, date, needs_date) in entries {
            let date =
                dated.as_ref().filter(|_| needs_date).map(|it| it.list.date_of(name)).or(date);
            let release =
                Release { version: Some(&version), date, binaries: list.binaries_of(name) };
            if let Err(refusal) = self.rules.judge(release, now_ms) {
                let end_ms = match refusal.end {
                    RefusalEnd::Never if !is_stale => u64::MAX,
                    RefusalEnd::At(end_ms) if !is_stale => end_ms,
                    _ => now_ms + UNDATED_LIFETIME_MS,
                };
                refusals.expires_ms = refusals.expires_ms.min(end_ms);
                refusals.messages.insert(name.to_owned(), refusal.message);
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(refusals)
    }

    /// Returns `None` for a link to anything but a release.
    fn version_of(&self, entry: &str) -> Option<String> {
        if self.kind == RecordKind::Npm {
            return Some(entry.to_owned());
        }
        self.preset
            .subject(&UpstreamLocation { host: None, path: entry.to_owned(), query: None })?
            .version
    }

    async fn open_source(&self) -> Result<PageSource, Box<MirrorResult>> {
        let page = self.reopen().await.map_err(|error| Box::new(Err(error)))?;
        PageSource::current(page).ok_or_else(unreadable)
    }
}
