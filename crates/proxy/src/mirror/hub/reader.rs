//! [`Hub`] and [`HubReader`]: the tables of the hub's family, and one client's view of them.
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use http::HeaderValue;
use percent_encoding::percent_decode_str;
use straightway_mirrors::{HubRepository, UpstreamLocation};
use tokio::sync::{AcquireError, Semaphore, SemaphorePermit};

use super::facts::HubFacts;
use super::list_table::{ListTable, NamedCommit};
use crate::bounded_table::BoundedTable;
use crate::clock::now_ms;
use crate::mirror::entries::{MAX_TABLE_BYTES, MirrorReader, RecordReader, TableCache};
use crate::mirror::service_calls::{Attempts, MAX_RESULTS, ServiceClient};

/// Concurrency limit for fetching file lists, and separately for searching stored lists. Each operation holds one page in memory.
const MAX_CONCURRENT_LISTS: usize = 4;
const MAX_FORMER_NAMES: usize = 4096;

/// What the node has parsed and learned from all mirrored hubs.
#[derive(Debug)]
pub(crate) struct Hub {
    pub(crate) calls: Arc<ServiceClient>,
    pub(super) facts: HubFacts,
    pub(super) lists: TableCache<ListTable, MAX_TABLE_BYTES>,
    pub(super) commits: TableCache<NamedCommit, { 4 << 20 }>,
    /// The present name of each renamed repository of a hub, by route and former name.
    pub(super) present_names: BoundedTable<HeaderValue, MAX_FORMER_NAMES>,
    pub(super) list_prefetches: Attempts,
    /// For each list of which only the start was prefetched, the number of its files that clients have asked for.
    pub(super) long_lists: BoundedTable<Arc<AtomicUsize>, MAX_RESULTS>,
    pub(super) fetch_permits: Semaphore,
    search_permits: Semaphore,
}

/// A [`MirrorReader`] that also reads a hub's lists, branches and records. It finds a table only through an entry that its client may read.
#[derive(Clone, Copy)]
pub(crate) struct HubReader<'a> {
    reader: MirrorReader<'a>,
    pub(crate) hub: &'a Hub,
}

impl Hub {
    pub(crate) fn new(calls: Arc<ServiceClient>) -> Self {
        Self {
            calls,
            facts: HubFacts { started_ms: now_ms(), ..HubFacts::default() },
            lists: TableCache::default(),
            commits: TableCache::default(),
            present_names: BoundedTable::default(),
            list_prefetches: Attempts::default(),
            long_lists: BoundedTable::default(),
            fetch_permits: Semaphore::new(MAX_CONCURRENT_LISTS),
            search_permits: Semaphore::new(MAX_CONCURRENT_LISTS),
        }
    }

    pub(crate) fn reader<'a>(&'a self, reader: MirrorReader<'a>) -> HubReader<'a> {
        HubReader { reader, hub: self }
    }

    /// Ends what the node has learned from hubs.
    pub(crate) fn mark_purged(&self) {
        self.facts.purged_ms.store(now_ms(), Ordering::Release);
    }

    /// Waits until one more stored file list may be searched.
    pub(super) async fn acquire_search_permit(&self) -> Result<SemaphorePermit<'_>, AcquireError> {
        self.search_permits.acquire().await
    }
}

impl<'a> HubReader<'a> {
    pub(crate) fn anonymous(self) -> Self {
        self.hub.reader(self.reader.anonymous())
    }

    /// See [`MirrorReader::with_anonymous_fallback`].
    pub(crate) fn with_anonymous_fallback(self) -> Vec<Self> {
        [self].into_iter().chain(self.credentials.map(|_| self.anonymous())).collect()
    }

    /// Loads the artifact records of `model`.
    pub(crate) async fn records(self, model: &HubRepository) -> Option<RecordReader<'a>> {
        let location =
            UpstreamLocation { host: None, path: model.files_path() + "main/file", query: None };
        let records =
            RecordReader::load(self.reader, &location).await.filter(|_| self.host.is_none())?;
        // Require the names to match. A request for `NAME.git` loads the records of `NAME`, but the client's access was not checked for
        // `NAME`.
        let requested_name: Vec<_> = percent_decode_str(&model.full_name()).collect();
        requested_name.eq_ignore_ascii_case(records.name.repository.as_bytes()).then_some(records)
    }
}

impl<'a> Deref for HubReader<'a> {
    type Target = MirrorReader<'a>;

    fn deref(&self) -> &Self::Target {
        &self.reader
    }
}
