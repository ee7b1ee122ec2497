//! [`SparedResponses`]: those that stay on a disk or member that may have missed purges.
//!
//! A purge takes its paths out of their keeps before it removes anything. So a path that the present keeps have in the same generation was
//! not purged. The key of a blob is its digest, so its bytes are right in any generation.
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use straightway_cache::{Keep, SpareTest};

use super::record::KeepRecord;
use super::table::KeepNote;

/// By stem, the tags whose purges would have changed its keep. `None`: it stays whatever its tags are.
#[derive(Debug, Default)]
pub(super) struct SparedResponses(HashMap<String, Option<BTreeSet<String>>>);

impl SparedResponses {
    /// `earlier` are the keeps from before the absence.
    pub(super) fn between(earlier: &[Arc<KeepRecord>], present: &[Arc<KeepRecord>]) -> Self {
        let earlier = earlier.iter().flat_map(|record| &record.paths);
        let earlier: HashSet<_> = earlier.map(|(stem, own)| (stem, own.generation)).collect();
        let mut spared = HashMap::new();
        for (stem, own) in present.iter().flat_map(|record| &record.paths) {
            spared.extend(own.blob.clone().map(|blob| (blob, None)));
            if !earlier.contains(&(stem, own.generation)) {
                continue;
            }
            if own.ignores_tags() {
                spared.insert(stem.clone(), None);
            } else if let Some(tags) = spared.entry(stem.clone()).or_insert(Some(BTreeSet::new())) {
                tags.extend(own.tags.iter().cloned());
            }
        }
        Self(spared)
    }

    /// Adds a keep that has seen every purge.
    pub(super) fn add_whole(&mut self, record: &KeepRecord) {
        self.0.extend(record.stems().map(|(stem, ..)| (stem.to_owned(), None)));
    }

    pub(super) fn into_test(self) -> SpareTest {
        Arc::new(move |key, tags| {
            let mut covers = Keep::stems_of(key).filter_map(|stem| self.0.get(stem));
            covers.any(|known| {
                known.as_ref().is_none_or(|known| tags.iter().all(|tag| known.contains(*tag)))
            })
        })
    }
}

/// For a disk that returns, from its keeps and those of the other disks.
pub fn on_disk(earlier: &[Keep], present: &[Keep]) -> SpareTest {
    let records = |keeps: &[Keep]| -> Vec<_> {
        keeps
            .iter()
            .filter_map(KeepNote::of)
            .filter(|note| !note.record.is_shelf())
            .map(|note| Arc::new(note.record))
            .collect()
    };
    SparedResponses::between(&records(earlier), &records(present)).into_test()
}

#[cfg(test)]
mod tests {
    use straightway_cache::Purge;

    use super::super::record::{KeptPath, PurgedStems};
    use super::*;

    fn record(generation: Option<u32>) -> KeepRecord {
        let (blob, tags) = (Some("o/#sha256:1".to_owned()), ["known".to_owned()].into());
        let path = KeptPath { blob, generation, tags, ..KeptPath::default() };
        let (name, typed_names, host, artifacts, pointers) = Default::default();
        KeepRecord {
            is_imported: false,
            name,
            typed_names,
            until_ms: 1,
            host,
            artifacts,
            pointers,
            paths: [("o/a".to_owned(), path)].into(),
        }
    }

    #[test]
    fn only_what_no_purge_can_have_covered_is_spared() {
        let mut by_tag = PurgedStems::default();
        by_tag.add(&Purge::Tag("known".to_owned()));
        let mut by_other_tag = PurgedStems::default();
        by_other_tag.add(&Purge::Tag("unknown".to_owned()));
        let untouched = [Arc::new(record(None))];
        assert!(SparedResponses::between(&untouched, &untouched).into_test()("o/a", &["unknown"]));
        assert!(record(None).is_touched_by(&by_other_tag));
        for earlier in [record(None).without(&by_other_tag).unwrap(), record(Some(1))] {
            for (what, present, has_name, has_blob) in [
                ("unchanged", Some(earlier.clone()), true, true),
                ("kept once more", Some(record(Some(2)).added_to(Some(&earlier))), true, true),
                ("purged and kept again", Some(record(Some(2))), false, true),
                ("purged by tag", earlier.without(&by_tag), false, false),
            ] {
                let present = Vec::from_iter(present.map(Arc::new));
                let stays =
                    SparedResponses::between(&[earlier.clone().into()], &present).into_test();
                let found = (stays("o/a#name", &["known"]), stays("o/#sha256:1#slice", &[]));
                assert_eq!(found, (has_name, has_blob), "{what}");
                assert!(!stays("o/a", &["unknown"]) && !stays("o/ab", &[]), "{what}");
            }
        }
    }
}
