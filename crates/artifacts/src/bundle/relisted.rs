//! [`RelistedVersions`]: keeps the commit of an update from undoing a removal that has overtaken it. It does no I/O.
use std::collections::{BTreeMap, BTreeSet};

use straightway_ledger::{
    Action, Addition, Command, File, HoldEnd, Item, ItemId, LeaseId, Ledger, LedgerError, Owner,
    Position,
};

/// What an update only lists again, and the ledger had when the import began. The import may renew these, but must not create them.
#[derive(Debug, Default)]
pub(crate) struct RelistedVersions {
    /// The name of each version in the bundle.
    pub(super) names: BTreeMap<ItemId, String>,
    /// The holds of lock files.
    pub(super) lock_holds: BTreeSet<(ItemId, Owner)>,
}

impl RelistedVersions {
    /// Returns the names of the versions that have left the ledger since the import began.
    pub(crate) fn removed(&self, ledger: &Ledger) -> BTreeSet<String> {
        let removed = self.names.iter().filter(|(id, _)| ledger.item(id).is_none());
        removed.map(|(_, name)| name.clone()).collect()
    }

    /// Takes out of `additions` what would undo a removal. Call this right before the commit.
    ///
    /// A removal may still come first in the log. So a version whose files the ledger knows is added without them, because the ledger
    /// applies such an addition only if it still has the version.
    ///
    /// # Errors
    /// The lease has ended, or a file of one of the versions was purged during it.
    pub(crate) fn yield_to_removals(
        &self,
        ledger: &Ledger,
        lease: LeaseId,
        additions: &mut Vec<Addition>,
    ) -> Result<(), LedgerError> {
        self.check_purges(ledger, lease, additions)?;
        additions.retain_mut(|addition| {
            let is_relisted = self.names.contains_key(&addition.item);
            let Some(item) = ledger.item(&addition.item) else { return !is_relisted };
            if is_relisted && knows_files(item, &addition.files) {
                addition.files.clear();
            }
            !self.is_needless_lock_hold(item, addition)
        });
        Ok(())
    }

    /// The commit cannot refuse the files that it leaves out, although the import may have stored them again after a purge.
    fn check_purges(
        &self,
        ledger: &Ledger,
        lease: LeaseId,
        additions: &[Addition],
    ) -> Result<(), LedgerError> {
        if self.names.is_empty() {
            return Ok(());
        }
        let relisted = additions.iter().filter(|addition| self.names.contains_key(&addition.item));
        let command = Command::Add {
            additions: relisted.cloned().collect(),
            as_of: Position::default(),
            addresses: Vec::new(),
        };
        ledger.check(&Action::Commit(Some(lease), command))
    }

    /// Whether `addition` renews the hold of a lock file that was released meanwhile, or that has no end.
    fn is_needless_lock_hold(&self, item: &Item, addition: &Addition) -> bool {
        let Some(renewal) = &addition.hold else { return false };
        let mut holds = item.holds().filter(|hold| hold.owner == renewal.owner);
        item.is_held()
            && self.lock_holds.contains(&(addition.item.clone(), renewal.owner.clone()))
            && holds.all(|hold| hold.end == HoldEnd::Never)
    }
}

/// Whether `item` has all `files`, and all that they say about the stored responses.
fn knows_files(item: &Item, files: &[File]) -> bool {
    let by_key: BTreeMap<_, _> = item.files().map(|file| (&file.key, file)).collect();
    files.iter().all(|file| {
        by_key.get(&file.key).is_some_and(|known| {
            (file.blob.is_none() || known.blob == file.blob)
                && known.bytes >= file.bytes
                && known.is_indivisible == file.is_indivisible
                && known.purge_tags.is_superset(&file.purge_tags)
                && file.stored.without(known.stored).is_empty()
        })
    })
}

#[cfg(test)]
mod tests {
    use straightway_ledger::{
        Change, HoldSelector, LeasePhase, LedgerId, MirrorId, NewHold, Purge, Removal,
        RepositoryId, Stamp,
    };

    use super::*;

    fn version() -> ItemId {
        RepositoryId::new(MirrorId::new("npm", "http://registry/"), "left-pad").version("1.0.0")
    }

    fn lock() -> Owner {
        Owner::Lock("lock".into())
    }

    fn tarball() -> File {
        File { key: "http://registry/left-pad.tgz".into(), ..File::default() }
    }

    fn additions_of(bundle: &str) -> Vec<Addition> {
        let held_by = |owner| Addition {
            hold: Some(NewHold {
                owner,
                name: "npm:left-pad@1.0.0".into(),
                typed_names: BTreeSet::new(),
                length_ms: None,
            }),
            ..Addition::to(version())
        };
        let owner = Owner::Bundle(bundle.into());
        vec![Addition { files: vec![tarball()], ..held_by(owner) }, held_by(lock())]
    }

    /// Runs an update of a kept package, with other commands before and after it reads the ledger for its commit. Returns the owners of
    /// the package's holds.
    fn update(before: Option<Command>, after: Option<Command>) -> Result<Vec<Owner>, LedgerError> {
        let change = |action| Change { stamp: Stamp::default(), action };
        let add = |additions| Command::Add {
            additions,
            as_of: Position::default(),
            addresses: Vec::new(),
        };
        let mut ledger = Ledger::new(LedgerId(1));
        ledger.apply(change(Action::Commit(None, add(additions_of("base")))))?;
        let relisted = RelistedVersions {
            names: [(version(), version().to_string())].into(),
            lock_holds: [(version(), lock())].into(),
        };
        ledger.apply(change(Action::BeginLease(LeasePhase::Storing, vec![tarball()])))?;
        let lease = LeaseId(ledger.number());
        if let Some(command) = before {
            ledger.apply(change(Action::Commit(None, command)))?;
        }
        let mut additions = additions_of("update");
        relisted.yield_to_removals(&ledger, lease, &mut additions)?;
        if let Some(command) = after {
            ledger.apply(change(Action::Commit(None, command)))?;
        }
        ledger.apply(change(Action::Commit(Some(lease), add(additions))))?;
        let holds = ledger.item(&version()).into_iter().flat_map(Item::holds);
        Ok(holds.map(|hold| hold.owner.clone()).collect())
    }

    #[test]
    fn a_removed_version_stays_removed() {
        let remove = Command::Remove(Removal { items: vec![version()], ..Removal::default() });
        assert_eq!(update(Some(remove.clone()), None), Ok(Vec::new()));
        assert_eq!(update(None, Some(remove)), Ok(Vec::new()));
    }

    #[test]
    fn a_released_lock_stays_released() {
        let release = Command::Release(vec![HoldSelector::One(version(), lock())]);
        let bundles = vec![Owner::Bundle("base".into()), Owner::Bundle("update".into())];
        assert_eq!(update(Some(release.clone()), None), Ok(bundles.clone()));
        assert_eq!(update(None, Some(release)), Ok(bundles));
        assert!(update(None, None).is_ok_and(|owners| owners.contains(&lock())));
    }

    #[test]
    fn a_purge_refuses_the_update() {
        let purges = vec![Purge::Key(tarball().key)];
        let purge = Command::Purge { purges, tagged_keys: Vec::new() };
        assert!(matches!(update(Some(purge), None), Err(LedgerError::Purged(_))));
    }
}
