//! Chooses the cached pages from which an artifact record is built. Public pages are preferred, because all readers of the artifact see the
//! record, and an authenticated response may contain private details.
use std::collections::BTreeMap;

use super::{ArtifactRecord, RecordKind, RecordedFile};
use crate::hub::{HubQuery, HubRequest};
use crate::kinds::find_preset;
use crate::preset::UpstreamLocation;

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

/// What a cached page describes. Pages with the same topic are alternative sources for the same part of an artifact record.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum PageTopic {
    ModelDescription,
    ModelList,
    NpmVersion,
    /// A Python project page, identified by its path because each package index has its own page.
    PythonIndex(String),
}

impl StoredPage {
    /// Returns the first tarball URL in an npm document. The URL reveals the host name by which the client reached the node.
    pub fn first_tarball(&self) -> Option<&str> {
        let (_, rest) = str::from_utf8(&self.bytes).ok()?.split_once("\"tarball\":")?;
        rest.split('"').nth(1)
    }

    fn topic(&self, kind: RecordKind) -> Option<PageTopic> {
        let path = self.path.split('?').next()?;
        match kind {
            RecordKind::HuggingFace => {
                match HubRequest::of(
                    find_preset(kind.name())?,
                    &UpstreamLocation::from_path(path, None),
                )?
                .question
                {
                    HubQuery::Info { .. } => Some(PageTopic::ModelDescription),
                    HubQuery::Tree { .. } => Some(PageTopic::ModelList),
                    _ => None,
                }
            }
            RecordKind::Npm => Some(PageTopic::NpmVersion),
            RecordKind::PyPi => Some(PageTopic::PythonIndex(path.trim_end_matches('/').to_owned())),
            RecordKind::Docker => None,
        }
    }

    fn describes(
        &self,
        topic: &PageTopic,
        version: &str,
        files: &[(String, RecordedFile)],
    ) -> bool {
        let text = String::from_utf8_lossy(&self.bytes);
        match topic {
            // Always accept a public description, even of another commit, so that one fetched with credentials never replaces it. The model
            // can still be downloaded if this leaves it without a description.
            PageTopic::ModelDescription => self.is_anonymous || text.contains(version),
            // The public listing of a gated model is unusable, because its digests are masked with asterisks.
            PageTopic::ModelList => !text.contains("\"********"),
            PageTopic::NpmVersion => {
                text.contains("\"dist\"") && text.contains(&format!("\"{version}\""))
            }
            PageTopic::PythonIndex(_) => files.iter().any(|(_, file)| text.contains(&file.name)),
        }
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
        if let Some(topic) = page.topic(record.kind) {
            let describes_version = page.describes(&topic, &record.version, files);
            pages_by_topic.entry(topic).or_default().push((describes_version, page));
        }
    }
    let mut chosen_pages = Vec::new();
    for (topic, candidates) in pages_by_topic {
        let best_rank = candidates
            .iter()
            .map(|(describes_version, page)| (*describes_version, page.is_anonymous))
            .max();
        let pages = candidates.into_iter().filter_map(|(describes_version, page)| {
            (Some((describes_version, page.is_anonymous)) == best_rank).then_some(page)
        });
        if best_rank.is_some_and(|(_, is_anonymous)| is_anonymous) {
            chosen_pages.extend(pages);
        } else if topic == PageTopic::ModelList {
            // Take one copy of each page of the commit's standard listing (`expand=false`). These pages do not overlap, so no file's entry
            // combines several private responses.
            let standard_pages = pages.filter(|page| {
                page.path.contains(&record.version) && page.path.contains("expand=false")
            });
            let by_path: BTreeMap<_, _> =
                standard_pages.map(|page| (page.path.clone(), page)).collect();
            chosen_pages.extend(by_path.into_values());
        } else {
            chosen_pages.extend(pages.max_by_key(|page| page.bytes.len()));
        }
    }
    chosen_pages.into_iter().map(|page| (page.path, page.bytes)).collect()
}
