//! Finds the stored files without a record that their service has withdrawn, by comparing them with later pages of their package.
//!
//! A file with a record needs no search, because the mirror notes its withdrawal there.
use std::collections::HashSet;
use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use straightway_mirrors::ReleaseTable;

use super::memory::WithdrawalMemory;
use crate::stored::artifact::PageHead;
use crate::stored::batch::read_document;
use crate::stored::caches::SiteCaches;
use crate::stored::{Artifact, Holdings};

/// How long a scan reads pages to find withdrawals. The next scan goes on from there.
const PAGE_READING_TIME: Duration = Duration::from_secs(20);
/// The warning in the log for a withdrawn version.
pub(crate) const WITHDRAWN_WARNING: &str = "the service has withdrawn a stored version, and clients that pin it still get it; to stop that, deny it or remove it with rm";

/// The search of one scan of the inventory.
#[derive(Clone, Copy)]
pub(crate) struct WithdrawalSearch<'a> {
    caches: &'a SiteCaches,
    holdings: &'a dyn Holdings,
    memory: &'a WithdrawalMemory,
    began_at: Instant,
}

impl<'a> WithdrawalSearch<'a> {
    pub(crate) fn new(
        caches: &'a SiteCaches,
        holdings: &'a dyn Holdings,
        memory: &'a WithdrawalMemory,
    ) -> Self {
        Self { caches, holdings, memory, began_at: Instant::now() }
    }

    fn has_time_for_pages(&self) -> bool {
        self.began_at.elapsed() < PAGE_READING_TIME
    }

    pub(crate) fn run(&self, artifact: &mut Artifact) {
        let pages = artifact.later_pages.take().filter(|_| artifact.records.is_empty());
        let (Some(pages), Some(version)) = (pages, artifact.revision.clone()) else { return };
        let Some((latest, older_pages)) = pages.split_first() else { return };
        let mut omitted: Vec<_> = artifact.files.iter().map(|file| file.name.clone()).collect();
        let page_version = (latest.etag.as_ref().ok_or(latest.stored_ms), latest.is_gone);
        let id = self.memory.hasher.hash_one((&latest.key, page_version, &version, &omitted));
        if self.memory.listed.get(&id).is_some() {
            return;
        }
        let listing = self.listing_of(artifact, latest);
        if omitted
            .iter()
            .all(|name| name.ends_with(".metadata") || listing.omits(&version, name) == Some(false))
        {
            self.memory.listed.insert(id, ());
        }
        omitted.retain(|name| {
            !name.ends_with(".metadata") && listing.omits(&version, name) == Some(true)
        });
        if omitted.is_empty() {
            return;
        }
        let older_listings: Vec<_> =
            older_pages.iter().map(|page| self.listing_of(artifact, page)).collect();
        let links = older_listings.iter().chain([&listing]).map(|it| it.entries().next()?.link());
        let public_keys: HashSet<_> = links
            .flat_map(|link| self.holdings.anonymous_keys(artifact, &latest.path, link.as_deref()))
            .collect();
        for (page, listing) in older_pages.iter().zip(&older_listings) {
            // Another login may see more, and another index may have other files.
            if !public_keys.contains(&latest.key) || !public_keys.contains(&page.key) {
                omitted.retain(|name| listing.omits(&version, name) == Some(true));
            }
        }
        let name = artifact.versioned_name().to_string();
        if !omitted.is_empty() && self.memory.logged_names.get(&name).is_none() {
            tracing::warn!(%name, "{WITHDRAWN_WARNING}");
            self.memory.logged_names.insert(name, ());
        }
        artifact.withdrawn_files.extend(omitted);
    }

    /// The listing tells nothing if the page is too long or unreadable, or if the scan has no time left to read it.
    fn listing_of(&self, artifact: &Artifact, page: &PageHead) -> Arc<ReleaseTable> {
        if page.is_gone {
            return Arc::new(ReleaseTable::gone());
        }
        let version = page.etag.clone().unwrap_or_else(|| page.stored_ms.to_string());
        let id = (page.key.clone(), version);
        if let Some(listing) = self.memory.listings.get(&id) {
            return listing;
        }
        if !self.has_time_for_pages() {
            return Arc::default();
        }
        let reader = artifact.name.kind.family().index_reader(&page.path);
        let (Some(reader), Ok(text)) = (reader, read_document(self.caches, &page.key)) else {
            return Arc::default();
        };
        let listing =
            Arc::new(reader.read(text.unwrap_or_default().as_bytes()).unwrap_or_default());
        self.memory.listings.insert(id, listing.clone());
        listing
    }
}
