//! The files of own packages for which an update brings other bytes.
//!
//! A *successor* is stored under a key of its own, beside the bytes that clients still get. The import's commit then changes the record and
//! deletes those bytes in one step, so an interrupted import replaces nothing, and no replica can bring them back.
use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use straightway_ledger::{Addition, ItemId, Ledger, Precondition, RepositoryId, Text};
use straightway_mirrors::UpstreamLocation;
use straightway_mirrors::record::ArtifactRecord;
use straightway_proxy::keep::KeepablePath;
use straightway_proxy::{Route, Routes};

use crate::bundle::{RecordWithMirror, repository_of};
use crate::ledger::mirror_of;

/// What the commit of an import needs for its successors.
#[derive(Default)]
pub(super) struct Replacement {
    /// The names of the versions that get other bytes.
    pub(super) versions: BTreeSet<String>,
    /// These delete the replaced bytes.
    pub(super) additions: Vec<Addition>,
    /// The published files must not change before the commit.
    pub(super) preconditions: Vec<Precondition>,
}

/// Decides where the files of own packages are stored, which depends on what is published under their names. It does not ask whether they
/// may replace that.
pub(super) fn place_files(ledger: &Ledger, artifacts: &mut [RecordWithMirror]) -> Replacement {
    let mut replacement = Replacement::default();
    for (site, record) in artifacts {
        if !record.is_own || !record.kind.family().is_package() {
            continue;
        }
        let id = repository_of(site, record).version(record.version.as_str());
        let name = record.name();
        let published = published_records(ledger, &id);
        for file in &mut record.files {
            file.replacements = None;
            let Some((earlier_record, earlier)) = published.iter().find_map(|record| {
                Some((record, record.files.iter().find(|other| other.name == file.name)?))
            }) else {
                continue;
            };
            let is_replaced = earlier.digest != file.digest;
            let count = earlier.replacements.map_or(0, NonZeroU32::get);
            file.replacements = NonZeroU32::new(count.saturating_add(is_replaced.into()));
            if is_replaced {
                replacement.versions.insert(name.clone());
            }
            // A partial backup may have recorded the file without bringing it.
            if file.replacements.is_some()
                && let Some(key) = key_of(site.route(), &earlier_record.path_of(earlier))
                && let Some(entry) =
                    ledger.item(&id).and_then(|it| it.files().find(|it| it.key == key))
            {
                replacement.preconditions.push(Precondition::File(
                    id.clone(),
                    key.clone(),
                    entry.generation,
                ));
                if is_replaced {
                    let addition = Addition::to(id.clone());
                    replacement.additions.push(Addition { superseded_keys: vec![key], ..addition });
                }
            }
        }
    }
    replacement
}

/// The names of the version and the file of each successor among `artifacts`.
pub(super) fn successors_in(artifacts: &[RecordWithMirror]) -> BTreeSet<(String, String)> {
    let mut names = BTreeSet::new();
    for (_, record) in artifacts {
        let successors = record.files.iter().filter(|file| file.replacements.is_some());
        names.extend(successors.map(|file| (record.name(), file.name.clone())));
    }
    names
}

/// If `path` at the node is the link of a successor, returns the path under which that is stored.
pub(super) fn successor_at(
    ledger: &Ledger,
    routes: &Routes,
    host: &str,
    path: &str,
) -> Option<String> {
    let route = routes.choose(host, path).ok()??;
    route.family()?.uploads()?;
    let link = path.strip_prefix(&route.settings.path)?;
    let subject = route.preset()?.subject(&UpstreamLocation::from_path(link, None))?;
    let id = RepositoryId::new(mirror_of(route)?, &subject.repository).version(subject.version?);
    published_records(ledger, &id).iter().find_map(|record| {
        let mut successors = record.files.iter().filter(|file| file.replacements.is_some());
        let file =
            successors.find(|file| key_of(route, &record.link_of(file)) == key_of(route, link))?;
        Some(route.settings.path.clone() + &record.path_of(file))
    })
}

fn published_records(ledger: &Ledger, id: &ItemId) -> Vec<ArtifactRecord> {
    ledger.item(id).filter(|item| item.is_own()).map_or_default(|item| item.records().collect())
}

pub(super) fn key_of(route: &Arc<Route>, path: &str) -> Option<Text> {
    Some(KeepablePath::relative_to(route, path)?.stem().into())
}
