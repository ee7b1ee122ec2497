//! Reads a package index into its table, once for each version of it.
use std::hash::Hash;
use std::sync::Arc;

use http::HeaderValue;
use http::header::{DATE, ETAG, LAST_MODIFIED};
use straightway_mirrors::{IndexFormat, IndexTable};

use super::reader::{ReadFailure, read_body};
use super::service::MirrorService;
use super::tables::MAX_INDEX_TABLE_BYTES;
use crate::cache::response::ProxyResponse;
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::route::IndexPage;

/// One index as the holders of one login see it.
#[derive(Clone, Copy)]
pub(super) struct IndexSource<'a> {
    pub(super) request: &'a ProxyRequest,
    pub(super) credentials: Option<&'a HeaderValue>,
    pub(super) page: &'a IndexPage,
}

impl<'a> IndexSource<'a> {
    /// Covers all that decides the text of the index, links included.
    fn key(self) -> impl Hash + Send + use<'a> {
        let route = &*self.request.route;
        let hosts: Vec<_> = route.settings.allow_hosts.iter().map(ToString::to_string).collect();
        let links = (self.request.node_url(), &route.settings.path, hosts);
        (route.name(), route.root(), links, self.credentials, &self.page.path, &self.page.accept)
    }
}

impl MirrorService {
    /// Returns the table of `response`, which the cache has given for `source`. Reads the body only if the table is not in memory.
    pub(super) async fn index_table(
        &self,
        source: IndexSource<'_>,
        format: IndexFormat,
        response: ProxyResponse,
    ) -> Result<Arc<IndexTable>, ReadFailure> {
        self.drop_replaced_table(source, &response);
        let [etag, modified, date] =
            [ETAG, LAST_MODIFIED, DATE].map(|name| response.head.headers().get(name).cloned());
        let Some(validator) = etag.or(date) else {
            return read_table(format, response).await.map(Arc::new);
        };
        let mut failure = ReadFailure::Unavailable;
        let make = async {
            let table = read_table(format, response).await.map_err(|error| failure = error).ok()?;
            // The cache holds one table of any size, because the longest index is the worst one to read again for each file.
            let bytes = table.memory_bytes().min(MAX_INDEX_TABLE_BYTES / 4 * 3);
            Some((table, bytes))
        };
        let version = (format.name, validator, modified);
        let table = Box::pin(self.tables.indexes.find_or_make(source.key(), version, make)).await;
        table.ok_or(failure)
    }

    /// Drops the table of `source` if `response` has a new body, which its validators need not show.
    pub(super) fn drop_replaced_table(&self, source: IndexSource<'_>, response: &ProxyResponse) {
        // Each response from another member counts as a miss.
        let is_relayed = response.result.reason == Some(Reason::OtherMember)
            && response.head.headers().contains_key(ETAG);
        if matches!(response.result.served, ProxyCacheOutcome::Miss | ProxyCacheOutcome::Bypass)
            && !is_relayed
        {
            self.tables.indexes.remove(source.key());
        }
    }
}

/// Reads a table that no other request shares.
pub(super) async fn read_table(
    format: IndexFormat,
    response: ProxyResponse,
) -> Result<IndexTable, ReadFailure> {
    let mut reader = format.reader();
    read_body(response, usize::MAX, |chunk| reader.feed(chunk)).await?;
    tracing::debug!(format = format.name, "an index was read into a table");
    reader.finish().ok_or(ReadFailure::TooLong)
}
