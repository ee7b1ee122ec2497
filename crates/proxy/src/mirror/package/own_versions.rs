//! Decides what the page of an own package says about each version.
use straightway_mirrors::record::{PackageLabels, PageAddition, StoredRecord};

/// Lists `versions`, each with the links of its files. A tag whose version is not among them leads to its previous one.
pub(super) fn own_additions(
    versions: Vec<(&StoredRecord, Vec<(usize, String)>)>,
    offers_metadata: bool,
) -> Vec<PageAddition> {
    let mut tags = PackageLabels::of(versions.iter().map(|(record, _)| *record)).tags_by_version();
    let addition = |(stored, links): (&StoredRecord, _)| {
        let mut record = stored.artifact.clone();
        if offers_metadata && let Some(uploads) = record.kind.family().uploads() {
            uploads.offer_metadata(&mut record);
        }
        let tags = tags.remove(&record.version).into_iter().flatten().collect();
        PageAddition { record, tags, links }
    };
    versions.into_iter().map(addition).collect()
}
