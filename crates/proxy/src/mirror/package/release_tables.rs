//! Reads a package index into its table, once for each version of it.
use std::hash::Hash;
use std::sync::Arc;

use http::HeaderValue;
use http::header::{DATE, ETAG, LAST_MODIFIED};
use straightway_mirrors::ReleaseTable;

use crate::cache::response::ProxyResponse;
use crate::mirror::entries::{ReadFailure, TableCache, read_body};
use crate::reason::Reason;
use crate::reason::served::ProxyCacheOutcome;
use crate::request::ProxyRequest;
use crate::route::IndexPage;

/// The memory limit for the tables of package indexes.  A version takes about 300 bytes.
const MAX_INDEX_TABLE_BYTES: usize = 64 << 20;

/// The tables of the package pages and indexes that were read last.
#[derive(Debug, Default)]
pub(super) struct ReleaseTables {
    pub(super) releases: TableCache<ReleaseTable, MAX_INDEX_TABLE_BYTES>,
}

/// One index as the holders of one login see it.
#[derive(Clone, Copy)]
pub(super) struct IndexSource<'a> {
    pub(super) request: &'a ProxyRequest,
    pub(super) credentials: Option<&'a HeaderValue>,
    pub(super) page: &'a IndexPage,
}

impl<'a> IndexSource<'a> {
    /// Reads a table that no other request shares.
    pub(super) async fn read_table(
        self,
        response: ProxyResponse,
    ) -> Result<ReleaseTable, ReadFailure> {
        let reader = self.request.family().and_then(|family| family.index_reader(&self.page.path));
        let mut reader = reader.ok_or(ReadFailure::Unavailable)?;
        read_body(response, usize::MAX, |chunk| reader.feed(chunk)).await?;
        tracing::debug!(path = self.page.path, "an index was read into a table");
        reader.finish().ok_or(ReadFailure::TooLong)
    }

    /// Covers all that decides the text of the index, links included.
    fn key(self) -> impl Hash + Send + use<'a> {
        let route = &*self.request.route;
        let hosts: Vec<_> = route.settings.allow_hosts.iter().map(ToString::to_string).collect();
        let links = (self.request.node_url(), &route.settings.path, hosts);
        (route.name(), route.root(), links, self.credentials, &self.page.path, &self.page.accept)
    }
}

impl ReleaseTables {
    /// Returns the table of `response`, which the cache has given for `source`. Reads the body only if the table is not in memory.
    pub(super) async fn index_table(
        &self,
        source: IndexSource<'_>,

        response: ProxyResponse,
    ) -> Result<Arc<ReleaseTable>, ReadFailure> {
        self.drop_replaced_table(source, &response);
        let [etag, modified, date] =
            [ETAG, LAST_MODIFIED, DATE].map(|name| response.head.headers().get(name).cloned());
        let Some(validator) = etag.or(date) else {
            return source.read_table(response).await.map(Arc::new);
        };
        let mut failure = ReadFailure::Unavailable;
        let make = async {
            let table = source.read_table(response).await.map_err(|error| failure = error).ok()?;
            Some(with_weight(table))
        };
        let version = (validator, modified);
        let table = Box::pin(self.releases.find_or_make(source.key(), version, make)).await;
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
            self.releases.remove(source.key());
        }
    }
}

/// Pairs a table with the memory that its cache counts for it. That cache holds one table of any size, because the longest index is the
/// worst one to read again for each file.
pub(super) fn with_weight(table: ReleaseTable) -> (ReleaseTable, usize) {
    let bytes = table.memory_bytes().min(MAX_INDEX_TABLE_BYTES / 4 * 3);
    (table, bytes)
}
