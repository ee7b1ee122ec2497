//! Compares the bundle of an `export --kept` with the models, without I/O.
use super::judge::{Invariant, Violation};
use super::model::{EndedCommand, Held, Model};
use crate::node::commands::Outcome;
use crate::world::catalog::Repository;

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
