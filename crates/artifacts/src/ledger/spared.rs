//! Decides which responses a disk or member may retain after possibly missing purges.
//!
//! A purge or removal deletes its files from the ledger, and a file that is added again gets a new generation number. An unchanged
//! generation therefore proves that the file was not purged. Blobs are keyed by digest, so they are valid in any generation.
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use straightway_cache::{DiskPolicy, Keep, RetainPredicate};
use straightway_ledger::{File, Lease, Ledger, Text};

use super::found::{LoadedKeeps, is_salvaged};
use super::legacy::UNTAGGED_GENERATION;
use super::store::{HEAD_RECORD, LedgerHead, copy_names};

/// Returns the policy by which a cache finds the disks whose ledger is outdated, and decides which responses they retain.
pub fn disk_policy() -> DiskPolicy {
    let mut policy = DiskPolicy::default();
    policy.expects_keeps = true;
    policy.spared = unpurged_on_disk;
    policy.spared_if_restored = unremoved_on_disk;
    policy.sequence_keeps = || copy_names(HEAD_RECORD);
    policy.sequence_of = |keep| LedgerHead::decode(&keep.note).ok().map(|head| head.sequence);
    policy
}

/// Builds a predicate for the responses that a disk or member may retain after being offline. It accepts the files that were not purged
/// between `old_ledger` and `new_ledger`.
pub(super) fn unpurged_between(old_ledger: &Ledger, new_ledger: &Ledger) -> RetainPredicate {
    // A ledger that was rebuilt after damage has no generation numbers to show which files were purged. Retain all files, because the cache
    // may have the only copy.
    if is_salvaged(old_ledger) || is_salvaged(new_ledger) {
        return all_files_of(new_ledger);
    }
    let old_generations: HashSet<_> =
        files(old_ledger).map(|file| (&file.key, file.generation)).collect();
    // Maps each retained key to the purge tags that the ledger knows for it. A response with any other tag may have been purged unnoticed,
    // so it is dropped. `None` retains a response whatever its tags are.
    let mut stems = HashMap::<Text, Option<BTreeSet<Text>>>::new();
    for file in files(new_ledger) {
        stems.extend(file.blob.clone().map(|blob| (blob, None)));
        if !old_generations.contains(&(&file.key, file.generation)) {
            continue;
        }
        if file.generation == Some(UNTAGGED_GENERATION) {
            stems.insert(file.key.clone(), None);
        } else if let Some(tags) = stems.entry(file.key.clone()).or_insert(Some(BTreeSet::new())) {
            tags.extend(file.purge_tags.iter().cloned());
        }
    }
    let revocations: Vec<_> =
        new_ledger.revocations_unknown_to(old_ledger.position()).cloned().collect();
    Arc::new(move |key, tags| {
        let has_only_known_tags = |known_tags: &Option<BTreeSet<Text>>| {
            known_tags
                .as_ref()
                .is_none_or(|known_tags| tags.iter().all(|tag| known_tags.contains(*tag)))
        };
        Keep::stems_of(key).filter_map(|stem| stems.get(stem)).any(has_only_known_tags)
            && !revocations.iter().any(|revocation| revocation.covers(key))
    })
}

/// Builds a predicate that retains the responses of all files in `ledger`. Use it when the ledger reflects every purge that the cache may
/// have missed.
pub(super) fn all_files_of(ledger: &Ledger) -> RetainPredicate {
    let stems: HashSet<Text> =
        files(ledger).flat_map(File::keys).map(|(stem, _)| stem.clone()).collect();
    Arc::new(move |key, _| Keep::stems_of(key).any(|stem| stems.contains(stem)))
}

/// Builds a predicate that selects the responses that a reconnected disk may retain. These are the responses that were not purged while the
/// disk was offline. To find them, compares the ledger stored on that disk (`old_keeps`) with the ledger stored on the other disks
/// (`new_keeps`).
fn unpurged_on_disk(old_keeps: &[Keep], new_keeps: &[Keep]) -> RetainPredicate {
    let [old_keeps, new_keeps] = [old_keeps, new_keeps].map(load);
    // If a newer release wrote either ledger, retain everything. That is safe, because the node refuses to start with a ledger that it
    // cannot read.
    let (Ok(old_state), Ok(new_state)) = (old_keeps.rebuild_ledger(), new_keeps.rebuild_ledger())
    else {
        return Arc::new(|_, _| true);
    };
    let is_spared = unpurged_between(&old_state.ledger, &new_state.ledger);
    if !new_keeps.records.is_provisional() {
        return is_spared;
    }
    // Also require the key to be protected still. The present ledger was rebuilt from legacy keeps, which are frozen at the upgrade, so
    // only the protected keys reflect the cluster's later changes.
    let protected_stems: HashSet<Text> =
        new_keeps.protection.claims().map(|(stem, _)| stem.clone()).collect();
    Arc::new(move |key, tags| {
        is_spared(key, tags) && Keep::stems_of(key).any(|stem| protected_stems.contains(stem))
    })
}

/// Builds a predicate for the responses that a disk from a backup retains. Without two sound ledgers to compare, it retains all.
fn unremoved_on_disk(old_keeps: &[Keep], new_keeps: &[Keep]) -> RetainPredicate {
    match [old_keeps, new_keeps].map(|keeps| load(keeps).rebuild_ledger()) {
        [Ok(old), Ok(new)] if !is_salvaged(&old.ledger) && !is_salvaged(&new.ledger) => {
            unremoved_between(&old.ledger, &new.ledger)
        }
        _ => Arc::new(|_, _| true),
    }
}

/// Builds a predicate that rejects only revoked responses and the files that have left the ledger since `old_ledger`. A file that was
/// added again may have other bytes, so it is accepted only if its digest is the same.
fn unremoved_between(old_ledger: &Ledger, new_ledger: &Ledger) -> RetainPredicate {
    let generations: HashSet<_> =
        files(old_ledger).map(|file| (&file.key, file.generation)).collect();
    let blobs: HashSet<_> = files(old_ledger).map(|file| (&file.key, &file.blob)).collect();
    let mut stays: HashMap<Text, bool> =
        files(old_ledger).flat_map(File::keys).map(|(stem, _)| (stem.clone(), false)).collect();
    for file in files(new_ledger) {
        let is_unchanged = generations.contains(&(&file.key, file.generation))
            || file.blob.is_some() && blobs.contains(&(&file.key, &file.blob));
        *stays.entry(file.key.clone()).or_insert(true) |= is_unchanged;
        stays.extend(file.blob.clone().map(|blob| (blob, true)));
    }
    let revocations: Vec<_> =
        new_ledger.revocations_unknown_to(old_ledger.position()).cloned().collect();
    Arc::new(move |key, _| {
        Keep::stems_of(key).filter_map(|stem| stays.get(stem).copied()).max().unwrap_or(true)
            && !revocations.iter().any(|revocation| revocation.covers(key))
    })
}

fn load(keeps: &[Keep]) -> LoadedKeeps {
    let mut loaded_keeps = LoadedKeeps::default();
    keeps.iter().cloned().for_each(|keep| loaded_keeps.add(keep));
    loaded_keeps
}

fn files(ledger: &Ledger) -> impl Iterator<Item = &File> {
    let item_files = ledger.items().flat_map(|(_, item)| item.all_files());
    item_files.chain(ledger.leases().values().flat_map(Lease::files))
}

#[cfg(test)]
mod tests {
    use straightway_ledger::{
        Action, Addition, Change, ChangeStamp, Command, HoldOwner, ItemId, LedgerId, NewHold,
        Purge, Revocation, VersionVector,
    };

    use super::*;

    fn keep() -> Command {
        keep_with(Some("o/#sha256:1"))
    }

    fn keep_with(blob: Option<&str>) -> Command {
        let file = File {
            key: "o/a".into(),
            blob: blob.map(Into::into),
            purge_tags: ["known".into()].into(),
            ..File::default()
        };
        let hold = NewHold {
            owner: HoldOwner::Exact,
            name: "a".into(),
            typed_names: BTreeSet::new(),
            length_ms: None,
        };
        let additions = vec![Addition {
            files: vec![file],
            hold: Some(hold),
            ..Addition::to(ItemId::Paths("a".into()))
        }];
        Command::Add {
            additions,
            as_of: VersionVector::default(),
            addresses: Vec::new(),
            preconditions: Vec::new(),
        }
    }

    fn after(mut ledger: Ledger, commands: Vec<Command>) -> Ledger {
        for command in commands {
            ledger
                .apply(Change {
                    stamp: ChangeStamp::default(),
                    action: Action::Commit(None, command),
                })
                .unwrap();
        }
        ledger
    }

    #[test]
    fn a_backup_loses_only_the_files_that_were_removed_or_may_have_other_bytes() {
        let purge =
            || Command::Purge { purges: vec![Purge::Tag("known".into())], tagged_keys: Vec::new() };
        let other_digest = keep_with(Some("o/#sha256:2"));
        for (what, before, missed, is_retained) in [
            ("kept later", vec![], vec![keep_with(None)], true),
            ("kept all along", vec![keep_with(None)], vec![], true),
            ("purged", vec![keep()], vec![purge()], false),
            ("the same digest", vec![keep()], vec![purge(), keep()], true),
            ("another digest", vec![keep()], vec![purge(), other_digest], false),
            ("no digest", vec![keep_with(None)], vec![purge(), keep_with(None)], false),
        ] {
            let earlier = after(Ledger::new(LedgerId(1)), before);
            let stays = unremoved_between(&earlier, &after(earlier.clone(), missed));
            assert_eq!(stays("o/a#name", &[]), is_retained, "{what}");
            assert!(stays("o/never-kept", &[]), "{what}");
        }
    }

    #[test]
    fn only_what_no_missed_change_can_have_covered_is_spared() {
        let purge =
            || Command::Purge { purges: vec![Purge::Tag("known".into())], tagged_keys: Vec::new() };
        let revoke = |suffix: &str| {
            Command::Revoke(vec![Revocation { prefix: "o/".into(), suffix: suffix.into() }])
        };
        let earlier = after(Ledger::new(LedgerId(1)), vec![keep(), revoke("-guest")]);
        for (what, missed, has_name, has_blob) in [
            ("nothing", vec![], true, true),
            ("kept once more", vec![keep()], true, true),
            ("purged and kept again", vec![purge(), keep()], false, true),
            ("purged", vec![purge()], false, false),
            ("another login revoked", vec![revoke("-other")], true, true),
            ("revoked again", vec![revoke("-guest")], false, true),
        ] {
            let stays = unpurged_between(&earlier, &after(earlier.clone(), missed));
            let found = (stays("o/a#name-guest", &["known"]), stays("o/#sha256:1#slice", &[]));
            assert_eq!(found, (has_name, has_blob), "{what}");
            assert!(!stays("o/a", &["unknown"]) && !stays("o/ab", &[]), "{what}");
        }
    }
}
