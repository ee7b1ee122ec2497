//! [`MadePages`]: the package pages that the node has changed or generated, compressed in memory.
//!
//! A page grants nothing, because it is found only through a [`PagePlan`], which is made from the responses that its client may read.
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use http::header::{CONTENT_LENGTH, ETAG};
use http::{HeaderMap, HeaderValue, Response};
use straightway_mirrors::record::{PageEdits, PageWriter};
use straightway_mirrors::{Family, IndexReader, ReleaseTable, Sha256};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::cache::kept::REPUBLISHED;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{CacheableResult, RESULT_OVERHEAD_BYTES, TableCache, coding, is_html};
use crate::mirror::responses::OtherFormatEtag;

const MAX_BYTES: usize = 48 << 20;
/// The estimated memory of the headers of a page.
const PAGE_OVERHEAD_BYTES: usize = 1024;
/// Each writer holds a compressed page.
const MAX_CONCURRENT_WRITERS: usize = 4;
/// A service may renew the signatures in its links without changing a weak `ETag`.
const SIGNED_PAGE_LIFETIME: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(super) struct MadePages {
    pages: TableCache<MadePage, MAX_BYTES>,
    /// These writers may wait for a service, so they must not hold up the pages of an outage.
    online_permits: Semaphore,
    other_permits: Semaphore,
}

/// The pages from which the rules have taken versions.
#[derive(Debug)]
pub(super) struct FilteredPages {
    pub(super) pages: TableCache<FilteredPage, MAX_BYTES>,
    permits: Semaphore,
}

#[derive(Debug)]
pub(super) struct MadePage {
    /// `None` if the source is sent as it is stored, or if the package is unknown.
    pub(super) response: Option<Response<Bytes>>,
    /// For [`PagePurpose::Links`], the links of the sources, one in each line.
    pub(super) links: String,
    pub(super) sources: Vec<SourceVersion>,
    expires_at: Option<Instant>,
}

/// What the rules for versions make of one version of a page.
#[derive(Debug)]
pub(super) struct FilteredPage {
    pub(super) outcome: FilterOutcome,
    /// When the next refused version comes of age, in Unix milliseconds.
    pub(super) expires_ms: u64,
}

#[derive(Debug)]
pub(super) enum FilterOutcome {
    Unchanged,
    Made(Response<Bytes>),
    /// No version is left. Only a 403 makes the clients print the reason.
    Refused(String),
}

/// The inputs of a page.
#[derive(Debug, Clone)]
pub(super) struct PagePlan {
    pub(super) purpose: PagePurpose,
    pub(super) sources: Vec<SourceVersion>,
    pub(super) edits: Arc<PageEdits>,
    pub(super) edits_hash: u64,
    /// Whether the edits are known to list every kept file.
    pub(super) lists_all_files: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum PagePurpose {
    Online,
    WithoutService,
    /// The first pass of an offline node, which learns the links that it has to look up.
    Links,
}

/// A page of the service whose body has not been read.
pub(super) struct PageSource {
    response: ProxyResponse,
    /// `None` if only the body can tell.
    pub(super) version: Option<SourceVersion>,
    /// Whether it stands in for the form that the client has asked for.
    pub(super) is_substitute: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum SourceVersion {
    /// The `ETag` that the service has just stated for this client.
    Current(HeaderValue),
    /// Any stored form may be the source, and forms may share an `ETag`.
    Stored {
        etag: HeaderValue,
        len: Option<u64>,
    },
    Sha256([u8; 32]),
}

impl Default for MadePages {
    fn default() -> Self {
        Self {
            pages: TableCache::default(),
            online_permits: Semaphore::new(MAX_CONCURRENT_WRITERS),
            other_permits: Semaphore::new(MAX_CONCURRENT_WRITERS),
        }
    }
}

impl MadePages {
    /// Returns the page of `plan` under the cache key `key`, unless `epoch` has changed. Of concurrent callers, only one awaits its `open`
    /// and makes the page.
    pub(super) async fn find_or_make(
        &self,
        key: &str,
        epoch: [u64; 2],
        plan: &PagePlan,
        open: BoxFuture<'_, Option<(PageWriter, Vec<PageSource>)>>,
    ) -> Option<Arc<MadePage>> {
        let make = async {
            let permits = match plan.purpose {
                PagePurpose::Online => &self.online_permits,
                _ => &self.other_permits,
            };
            let _permit = permits.acquire().await;
            let (writer, sources) = open.await?;
            let page = write_page(writer, sources, plan.purpose).await?;
            let bytes = page.links.len()
                + page.response.as_ref().map_or(0, |response| response.body().len());
            Some((page, PAGE_OVERHEAD_BYTES + bytes))
        };
        let version = (epoch, &plan.sources, plan.edits_hash);
        let started_at = Instant::now();
        let mut make = pin!(make);
        let mut page = self.pages.find_or_make((key, plan.purpose), version, make.as_mut()).await?;
        // A page that had expired before this call was not made by it, so `make` is unused.
        if page.expires_at.is_some_and(|expires_at| expires_at < started_at) {
            self.pages.remove((key, plan.purpose));
            page = self.pages.find_or_make((key, plan.purpose), version, make).await?;
        }
        // A source has changed since the plan was made. The page is sound, but the planned source may come back.
        if page.sources != plan.sources {
            self.pages.remove((key, plan.purpose));
        }
        Some(page)
    }
}

impl FilteredPages {
    pub(super) fn new() -> Self {
        Self { pages: TableCache::default(), permits: Semaphore::new(MAX_CONCURRENT_WRITERS) }
    }

    /// Makes a page that the caller remembers.
    pub(super) async fn write(&self, writer: PageWriter, source: PageSource) -> Option<MadePage> {
        let _permit = self.permits.acquire().await;
        write_page(writer, vec![source], PagePurpose::Online).await
    }
}

impl MadePage {
    pub(super) fn has_signed_links(&self) -> bool {
        self.expires_at.is_some()
    }
}

impl PagePlan {
    pub(super) fn new(purpose: PagePurpose, sources: Vec<SourceVersion>, edits: PageEdits) -> Self {
        let mut hasher = DefaultHasher::new();
        edits.hash(&mut hasher);
        let edits_hash = hasher.finish();
        Self { purpose, sources, edits: Arc::new(edits), edits_hash, lists_all_files: false }
    }
}

impl PageSource {
    /// Returns `None` if `response` is no page but an error.
    pub(super) fn stored(response: ProxyResponse) -> Option<Self> {
        let head = &response.head;
        let other_etag = head.extensions().get().map(|OtherFormatEtag(etag)| etag);
        let etag = head.headers().get(ETAG).or(other_etag).cloned();
        let len = response.body.content_length();
        let version = etag.map(|etag| SourceVersion::Stored { etag, len });
        head.status().is_success().then_some(Self { response, version, is_substitute: false })
    }

    pub(super) fn substitute(response: ProxyResponse) -> Option<Self> {
        Some(Self { is_substitute: true, ..Self::stored(response)? })
    }

    pub(super) fn current(response: ProxyResponse) -> Option<Self> {
        let version = response.head.headers().get(ETAG).cloned().map(SourceVersion::Current);
        Some(Self { version, ..Self::stored(response)? })
    }

    pub(super) fn headers(&self) -> &HeaderMap {
        self.response.head.headers()
    }

    /// Reads the page at `path` of a mirror of `family` into its table.
    pub(super) async fn into_table(self, family: Family, path: &str) -> Option<ReleaseTable> {
        let (reader, _) = self.read(family.index_reader(path)?, IndexReader::feed).await?;
        spawn_blocking(|| reader.finish()).await.ok_or_log("a page cannot be parsed")?
    }

    /// Passes the text to `on_chunk` on another thread, because a long page would delay this thread's clients.
    pub(super) async fn read<T: Send + 'static>(
        mut self,
        mut state: T,
        on_chunk: fn(&mut T, &[u8]),
    ) -> Option<(T, SourceVersion)> {
        // The dry run of `explain` yields heads without their bodies, which must not be taken for empty pages.
        let is_empty =
            self.response.head.headers().get(CONTENT_LENGTH).is_some_and(|len| len == "0");
        if matches!(self.response.body, ProxyBody::Empty) && !is_empty {
            return None;
        }
        coding::decode(&mut self.response);
        let mut hasher = Sha256::new();
        if let Some(mut body) = self.response.body.into_delivery() {
            while let Some(chunk) = body.next().await {
                let chunk = chunk.ok_or_log("a page cannot be read")?;
                let needs_hash = self.version.is_none();
                let task = spawn_blocking(move || {
                    if needs_hash {
                        hasher.update(&chunk);
                    }
                    on_chunk(&mut state, &chunk);
                    (state, hasher)
                });
                (state, hasher) = task.await.ok_or_log("a page cannot be parsed")?;
            }
        }
        Some((state, self.version.unwrap_or_else(|| SourceVersion::Sha256(hasher.finalize()))))
    }
}

/// Reads only the sources that have no `ETag`.
pub(super) async fn versions_of(sources: Vec<PageSource>) -> Option<Vec<SourceVersion>> {
    let mut versions = Vec::new();
    for source in sources {
        versions.push(match source.version {
            Some(version) => version,
            None => source.read((), |(), _| {}).await?.1,
        });
    }
    Some(versions)
}

async fn write_page(
    writer: PageWriter,
    sources: Vec<PageSource>,
    purpose: PagePurpose,
) -> Option<MadePage> {
    let links = SourceLinks { purpose, lines: String::new(), has_signed_link: false };
    let mut pass = PagePass { writer, links };
    let mut versions = Vec::new();
    for source in sources {
        let is_web_page = is_html(source.headers()) == Some(true);
        let version;
        (pass, version) = source.read(pass, PagePass::push).await?;
        versions.push(version);
        let task = spawn_blocking(move || {
            pass.writer.end_source(|link| pass.links.note(link));
            pass
        });
        pass = task.await.ok_or_log("a page cannot be parsed")?;
        // A maintenance page counts as a broken source, so that it does not hide the recorded versions.
        if is_web_page && pass.writer.has_failed() {
            return None;
        }
    }
    let PagePass { writer, mut links } = pass;
    links.lines.shrink_to_fit();
    let finish = move || {
        if purpose == PagePurpose::Online {
            for url in writer.republished_links() {
                tracing::warn!(%url, "{REPUBLISHED}");
            }
        }
        writer.finish()
    };
    let page = spawn_blocking(finish).await.ok_or_log("a page cannot be rendered")?;
    Some(MadePage {
        response: page.map(|page| page.map(Bytes::from)),
        links: links.lines,
        sources: versions,
        expires_at: links.has_signed_link.then(|| Instant::now() + SIGNED_PAGE_LIFETIME),
    })
}

struct PagePass {
    writer: PageWriter,
    links: SourceLinks,
}

struct SourceLinks {
    purpose: PagePurpose,
    lines: String,
    has_signed_link: bool,
}

impl PagePass {
    fn push(&mut self, chunk: &[u8]) {
        self.writer.push(chunk, |link| self.links.note(link));
    }
}

impl SourceLinks {
    fn note(&mut self, link: &str) {
        self.has_signed_link |= link.contains('?');
        if self.purpose == PagePurpose::Links {
            self.lines.extend([link, "\n"]);
        }
    }
}

impl CacheableResult for PagePlan {
    fn text_bytes(&self) -> usize {
        // The long texts of a record are shared with the ledger's copy.
        let files: usize = self.edits.additions.iter().map(|added| added.record.files.len()).sum();
        let links = self.edits.available_links.iter().flatten();
        files * RESULT_OVERHEAD_BYTES
            + links.map(|link| size_of::<String>() + link.len()).sum::<usize>()
    }
}
