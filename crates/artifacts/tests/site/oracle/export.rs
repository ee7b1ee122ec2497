//! Compares the bundle of an `export --kept` with the models, without I/O.
use super::judge::{Invariant, Violation};
use super::model::{EndedCommand, Held, Model};
use super::observe::ClientView;
use crate::node::commands::Outcome;
use crate::world::catalog::{Repository, Tag, Version};

/// `before` and `after` differ if another command has overlapped the export. Each version may then be taken as in either.
pub(crate) fn judge_export(
    ended: &EndedCommand,
    before: &[Model],
    after: &[Model],
) -> Result<(), Violation> {
    let Outcome::Exported(taken) = &ended.outcome else { return Ok(()) };
    for version in Repository::ALL.into_iter().flat_map(Repository::versions) {
        let models = before.iter().chain(after);
        let mut states = models.map(|model| model.held(version, ended.began_ms, ended.ended_ms));
        let (is_allowed, fault) = match taken.get(&version) {
            None => (states.any(|held| held != Held::Yes), "is kept, but left out"),
            Some(true) => (states.any(|held| held != Held::No), "is exported, but not kept"),
            // A purge may have taken a file out of its keep.
            Some(false) => (states.any(|held| held == Held::Perhaps), "is exported in part"),
        };
        if !is_allowed {
            return Err(Invariant::ExportTakesKept.broken(format_args!("{version:?} {fault}")));
        }
    }
    Ok(())
}

/// `restored` is the view of a new node that has imported the site's backup.
pub(crate) fn judge_backup(
    models: &[Model],
    kept_tags: &[(Tag, Version)],
    restored: &ClientView,
    now_ms: u64,
) -> Result<(), Violation> {
    for (&version, downloads) in &restored.downloads {
        if !models.iter().all(|model| model.is_kept(version, now_ms)) {
            continue;
        }
        Invariant::BackupServesKept.demand(
            restored.installs(version),
            format_args!("no client of the restored node gets {version:?}: {downloads:?}"),
        )?;
        let repository = version.repository;
        for tag in [Tag::Default, Tag::Stable] {
            let is_set = models.iter().all(|model| model.tagged(repository, tag) == Some(version));
            let found = restored.tagged(repository, tag);
            // The service may have moved the tag to another kept version, and that of a package may have risen.
            let may_differ = !kept_tags.contains(&(tag, version));
            Invariant::BackupServesKept.demand(
                !is_set || found == Some(version) || may_differ && found.is_some(),
                format_args!(
                    "at the restored node, the tag {tag:?} of {version:?} leads to {found:?}"
                ),
            )?;
        }
    }
    Ok(())
}
