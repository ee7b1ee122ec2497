//! [`VersionDocuments`]: answers npm's `NAME/TAG` and `NAME/VERSION` from the package's page, when the service cannot.
//!
//! Most clients read only the page, so a cache that they have filled lacks these documents. pnpm gives up without them.
use bytes::Bytes;
use futures_util::FutureExt as _;
use http::header::{CONTENT_TYPE, VARY};
use http::{HeaderValue, Response};
use straightway_mirrors::StorageForm;
use straightway_mirrors::record::PageExcerpt;
use tokio::sync::Semaphore;

use super::made_pages::PageSource;
use super::pages::PackagePages;
use crate::cache::response::ProxyResponse;
use crate::mirror::entries::{RecordReader, internal_request};
use crate::mirror::lookup::{ResourceLookup, locate};
use crate::mirror::responses::to_stale_response;
use crate::route::MirrorRouting;

/// Each reader holds the table of a page.
const MAX_CONCURRENT_READERS: usize = 4;

#[derive(Debug)]
pub(crate) struct VersionDocuments {
    permits: Semaphore,
}

/// Looks for one version in a streamed page.
struct EntrySearch {
    excerpt: PageExcerpt,
    version: String,
    found: Option<Bytes>,
}

impl VersionDocuments {
    pub(super) fn new() -> Self {
        Self { permits: Semaphore::new(MAX_CONCURRENT_READERS) }
    }

    /// Returns `None` if the request is for no such document, or if the page that its client would get does not list the version.
    pub(crate) async fn answer(&self, pages: PackagePages<'_>) -> Option<ProxyResponse> {
        let lookup = pages.lookup;
        let client = lookup.client_request;
        let place = &lookup.mirror_request.located.place;
        let preset = client.preset()?;
        let kind = preset.family().package()?;
        let subject = preset.subject(place)?;
        let is_document = matches!(lookup.mirror_request.form(), StorageForm::Document(_));
        if !is_document || place.host.is_some() {
            return None;
        }
        let asked = kind.release_rules()?.role_of(&place.path, &subject, is_document).tag?;

        let target = client.route.settings.path.clone() + &kind.page_of(&subject.repository)?.path;
        let login = lookup.mirror_request.credentials.as_ref();
        let request =
            internal_request(client, login, &target, lookup.mirror_request.resource().accept)?;
        let MirrorRouting::Cached(located) = locate(&request) else { return None };
        let (page_lookup, _) =
            ResourceLookup::new(lookup.entries, &request, preset, *located, lookup.source.clone());
        let entry = self.entry_on(PackagePages { lookup: &page_lookup, ..pages }, &asked).await?;

        let mut response = Response::new(entry);
        let headers = [(CONTENT_TYPE, "application/json"), (VARY, "accept, authorization")];
        let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
        response.headers_mut().extend(headers);
        Some(to_stale_response(client, response))
    }

    /// The text of the entry that has the tag or the version `asked`. A page may state its tags after its versions.
    async fn entry_on(&self, page: PackagePages<'_>, asked: &str) -> Option<Bytes> {
        let place = &page.lookup.mirror_request.located.place;
        let records = RecordReader::load(page.lookup.reader(), place).await?;
        let open = || {
            async {
                match page.recorded_page(&records).await {
                    Some(made) => PageSource::stored(made),
                    None => page.last_page(None).await,
                }
            }
            .boxed()
        };
        let source = open().await?;
        let _permit = self.permits.acquire().await;
        let table = page.table_of(source).await?;
        let version = table.entry(table.tagged(asked).unwrap_or(asked))?.name().to_owned();
        let search = EntrySearch { excerpt: PageExcerpt::new(records.kind), version, found: None };
        let (search, _) = open().await?.read(search, EntrySearch::push).await?;
        search.found
    }
}

impl EntrySearch {
    fn push(&mut self, chunk: &[u8]) {
        self.excerpt.push(chunk, |entry| {
            if entry.name == self.version {
                self.found = Some(Bytes::copy_from_slice(entry.text));
            }
            false
        });
    }
}
