//! Chooses the cached pages from which an artifact record is built. Public pages are preferred, because all readers of the artifact see the
//! record, and an authenticated response may contain private details.
use std::collections::BTreeMap;

use super::{ArtifactRecord, RecordedFile};

/// One cached representation of a package page, file listing or repository metadata document.
#[derive(Debug)]
pub struct StoredPage {
    /// The page's path and query relative to the mirror.
    pub path: String,
    /// The page's body.
    pub bytes: Vec<u8>,
    /// Whether the page is known to be readable without credentials.
    pub is_anonymous: bool,
}

/// What a cached page can add to the record of one version.
#[derive(Debug)]
pub struct PageRating {
    /// Pages with the same topic are alternative sources for the same part of an artifact record.
    pub(crate) topic: String,
    pub(crate) describes_version: bool,
    /// Of the pages that were fetched with credentials, one is used for each part. `None` if this one may overlap with others.
    pub(crate) part: Option<String>,
}

impl PageRating {
    /// Rates a page that covers its whole topic.
    pub(crate) fn whole(topic: &str, describes_version: bool) -> Self {
        Self { topic: topic.to_owned(), describes_version, part: Some(String::new()) }
    }
}

impl StoredPage {
    pub(crate) fn path_without_query(&self) -> &str {
        self.path.split('?').next().unwrap_or_default()
    }

    pub(crate) fn contains(&self, text: &str) -> bool {
        memchr::memmem::find(&self.bytes, text.as_bytes()).is_some()
    }
}

/// Selects the cached pages from which to build a version's record, as `(path, body)` pairs. Among alternative sources for the same
/// information, prefers pages that describe this version, and then public pages. If the best pages were fetched with credentials, uses only
/// one copy, so that private responses are never merged.
pub fn choose_pages(
    record: &ArtifactRecord,
    files: &[(String, RecordedFile)],
    stored_pages: Vec<StoredPage>,
) -> Vec<(String, Vec<u8>)> {
    let mut pages_by_topic = BTreeMap::<_, Vec<_>>::new();
    for page in stored_pages {
        if let Some(rating) = record.kind.rules().rate_page(&page, &record.version, files) {
            let rank = (rating.describes_version, page.is_anonymous);
            pages_by_topic.entry(rating.topic).or_default().push((rank, rating.part, page));
        }
    }
    let mut chosen_pages = Vec::new();
    for mut candidates in pages_by_topic.into_values() {
        let best_rank = candidates.iter().map(|(rank, ..)| *rank).max();
        candidates.retain(|(rank, ..)| Some(*rank) == best_rank);
        if best_rank.is_some_and(|(_, is_anonymous)| is_anonymous) {
            chosen_pages.extend(candidates.into_iter().map(|(.., page)| page));
        } else {
            // The longest copy of each part comes last, and so replaces the others.
            candidates.sort_by_key(|(.., page)| page.bytes.len());
            let parts = candidates.into_iter().filter_map(|(_, part, page)| Some((part?, page)));
            chosen_pages.extend(parts.collect::<BTreeMap<_, _>>().into_values());
        }
    }
    chosen_pages.into_iter().map(|page| (page.path, page.bytes)).collect()
}
