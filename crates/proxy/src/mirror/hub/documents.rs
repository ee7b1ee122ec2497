//! Finds the tables of a hub's stored documents: the files in a commit's list, and the commit in a branch's description.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::header::{AGE, CONTENT_LENGTH, DATE, ETAG};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use straightway_caching::{Timestamp, date};
use straightway_mirrors::{FileTable, HubRepository, ListingScanner, TableRow};

use super::document_reader::MAX_DESCRIPTION_BYTES;
use super::list_table::{ListEnd, ListTable, NamedCommit};
use super::reader::HubReader;
use crate::cache::hot::FreshResponseHandle;
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{MAX_TABLE_BYTES, NodePath, ReadFailure, read_to_vec};
use crate::request::mirrored::{MirrorStep, parse_header};
use crate::store::responses::now;

/// Whether to fetch an uncached page of a commit's file list from the hub, or to fail.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnMissingPage {
    Fetch,
    /// Fetch ten times as much, for a repository of which clients use many files.
    FetchMore,
    Fail,
}

/// The cache key and the headers of a stored document.
struct StoredHead {
    key: String,
    headers: HeaderMap,
    received_ms: Option<u64>,
}

impl OnMissingPage {
    /// Whether to stop reading a list after this many pages, whose rows take this much memory. Fetching stops after three or four of the
    /// hub's pages, because one file of a huge dataset must not use up the quota for lists.
    pub(super) fn is_at_limit(self, pages: usize, memory_bytes: usize) -> bool {
        match self {
            Self::Fetch => pages >= 10 || memory_bytes >= 512 << 10,
            Self::FetchMore => pages >= 100 || memory_bytes >= 5 << 20,
            Self::Fail => pages >= 1000 || memory_bytes >= MAX_TABLE_BYTES / 4 * 3,
        }
    }
}

impl<'a> HubReader<'a> {
    /// Returns the table of the commit's list that is stored for exactly this reader's credentials.
    pub(super) async fn list_table(
        self,
        repository: &HubRepository,
        commit: &str,
    ) -> Option<Arc<ListTable>> {
        let head = self.stored_head(&self.locate(&repository.list_path(commit))?).await?;
        // A purge may have removed a later page.
        let version = (version_of(&head.headers), self.entries.in_flight.query_purge_count());
        let tables = &self.hub.lists;
        let make = || async {
            let _permit = self.hub.acquire_search_permit().await.ok()?;
            let table = self.read_list(repository, commit, OnMissingPage::Fail).await;
            let bytes =
                table.files.memory_bytes() + table.pages.iter().map(String::len).sum::<usize>();
            Some((table, bytes))
        };
        let table = tables.find_or_make(&head.key, version, make()).await?;
        if let ListEnd::Missing(path) = &table.end
            && self.page(path, OnMissingPage::Fail).await.is_some_and(|page| {
                table.malformed_version.is_none()
                    || table.malformed_version.as_ref() != version_of(page.head.headers())
            })
        {
            tables.remove(&head.key);
            return tables.find_or_make(&head.key, version, make()).await;
        }
        Some(table)
    }

    /// Makes a table from the pages of a commit's list, up to the first one that is not available.
    pub(crate) async fn read_list(
        self,
        repository: &HubRepository,
        commit: &str,
        on_missing: OnMissingPage,
    ) -> ListTable {
        let mut rows = Vec::new();
        let mut pages = Vec::new();
        let mut memory_bytes = 0;
        let mut malformed_version = None;
        let mut is_not_found = false;
        let mut next_path = Some(repository.list_path(commit));
        let end = loop {
            let Some(path) = next_path else { break ListEnd::Complete };
            if on_missing.is_at_limit(pages.len(), memory_bytes) || pages.contains(&path) {
                break ListEnd::TooLong;
            }
            let Some(page) = self.page(&path, on_missing).await else {
                break ListEnd::Missing(path);
            };
            is_not_found = pages.is_empty() && page.head.status() == StatusCode::NOT_FOUND;
            next_path = repository.next_page(commit, page.head.headers());
            let version = version_of(page.head.headers()).cloned();
            let page = read_to_vec(page, ListingScanner::MAX_PAGE_BYTES).await;
            let page_rows = match page.map(|page| TableRow::parse_page(&page, pages.len())) {
                Ok(Ok(page_rows)) => page_rows,
                Err(ReadFailure::TooLong) => break ListEnd::TooLong,
                Err(_) => break ListEnd::Missing(path),
                Ok(Err(_)) => {
                    malformed_version = version;
                    break ListEnd::Missing(path);
                }
            };
            memory_bytes += page_rows.iter().map(TableRow::memory_bytes).sum::<usize>();
            rows.extend(page_rows);
            pages.push(path);
            tokio::task::yield_now().await;
        };
        ListTable {
            files: Arc::new(FileTable::new(rows)),
            pages,
            end,
            malformed_version,
            is_not_found,
        }
    }

    /// Gets one page of a commit's file list. The list of a commit never changes, so a stored page is not revalidated.
    pub(crate) fn page(
        self,
        path: &str,
        on_missing: OnMissingPage,
    ) -> BoxFuture<'a, Option<ProxyResponse>> {
        let path = self.locate(path);
        Box::pin(async move {
            let path = path?;
            if on_missing == OnMissingPage::Fail {
                return self.get_stored_or_public(&path, MirrorStep::Whole).await;
            }
            // A public page does not replace that of a login, because a gated model masks the digests in it.
            if let Some(page) = self.get_stored(&path, MirrorStep::Whole).await
                && page.head.status() == StatusCode::OK
            {
                return Some(page);
            }
            let request = self.request(&path, MirrorStep::Whole, Method::GET, HeaderMap::new());
            self.send(request).await.ok_or_log("a page of a list cannot be fetched")
        })
    }

    /// Returns the age in seconds of this reader's stored document at `path`, and the commit that it names for `revision`.
    pub(super) async fn commit_in(
        self,
        path: &NodePath,
        revision: &str,
    ) -> Option<(u64, NamedCommit)> {
        let head = self.stored_head(path).await?;
        let version = (version_of(&head.headers), head.received_ms);
        let is_unique = head.received_ms.is_some() || has_unique_version(&head.headers, now());
        let mut unremembered = None;
        let make = Box::pin(async {
            let _permit = self.hub.acquire_search_permit().await.ok()?;
            let response = self.get_stored(path, MirrorStep::Whole).await?;
            let is_same_version =
                (version_of(response.head.headers()), received_ms(&response)) == version;
            let document = read_to_vec(response, MAX_DESCRIPTION_BYTES)
                .await
                .ok_or_log("a stored revision cannot be read")?;
            let commit = HubRepository::commit_in(&document, revision);
            if is_unique && is_same_version {
                return Some((commit, 0));
            }
            unremembered = commit;
            None
        });
        let remembered = self.hub.commits.find_or_make((&head.key, revision), version, make).await;
        let age_secs = parse_header(&head.headers, &AGE).unwrap_or_default();
        Some((age_secs, remembered.map_or(unremembered, Arc::unwrap_or_clone)))
    }

    /// Finds a stored document with `HEAD`, so that another member sends no body.
    async fn stored_head(self, path: &NodePath) -> Option<StoredHead> {
        let request = self.request(path, MirrorStep::Whole, Method::HEAD, HeaderMap::new());
        let key = request.key().to_owned();
        let response = Box::pin(self.get_stored_for(request)).await?;
        let received_ms = received_ms(&response);
        let (head, ()) = response.head.into_parts();
        let is_readable = head.status == StatusCode::OK
            && parse_header(&head.headers, &CONTENT_LENGTH) <= Some(MAX_DESCRIPTION_BYTES);
        is_readable.then_some(StoredHead { key, headers: head.headers, received_ms })
    }
}

fn version_of(headers: &HeaderMap) -> Option<&HeaderValue> {
    headers.get(ETAG).or_else(|| headers.get(DATE))
}

/// When a response without an `ETag` arrived, which tells versions apart better than `Date`. Known only for a fresh hit in this node's cache.
fn received_ms(response: &ProxyResponse) -> Option<u64> {
    let hit = response.head.extensions().get::<FreshResponseHandle>()?;
    (!response.head.headers().contains_key(ETAG)).then(|| hit.head.times().received.unix_ms())
}

/// Whether no later response can have the same [`version_of`] with other content. A date is unique only once its second has passed. `Age`
/// alone may come from an upstream cache, and `Date` alone from the slow clock of another member.
fn has_unique_version(headers: &HeaderMap, now: Timestamp) -> bool {
    const SETTLED_SECS: u64 = 2;
    let date = headers.get(DATE).and_then(|date| date::parse(date.as_bytes(), now));
    headers.contains_key(ETAG)
        || parse_header(headers, &AGE) >= Some(SETTLED_SECS)
            && date.is_some_and(|date| now.since(date).as_secs() >= SETTLED_SECS)
}
