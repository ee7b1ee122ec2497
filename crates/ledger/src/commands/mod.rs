//! What each command does. A command can be refused only before it changes anything, so [`check`] and [`run`] are separate.
mod add;
mod forecast;
mod merge;
mod observed_tags;
mod own_holds;
mod prune;
mod purge;
mod remove;
mod report;

pub(crate) use add::check_preconditions;
pub(crate) use forecast::tag_changes;
pub(crate) use observed_tags::drop_stale_tags;
pub(crate) use own_holds::spare_own_holds;
pub use prune::PruneObstacle;
pub(crate) use prune::{find_obstacle, find_obstacle_beside_tags};
pub(crate) use purge::{covered_items, covers_own_file, may_affect_ledger};
pub(crate) use report::PendingHistoryEntry;

use crate::catalog::Catalog;
use crate::change::Command;
use crate::error::LedgerError;
use crate::names::LeaseId;
use crate::state::{ChangeId, Discard, Purge};

pub(crate) fn check(
    catalog: &Catalog,
    command: &Command,
    lease: Option<LeaseId>,
) -> Result<(), LedgerError> {
    let lease = lease.map(|id| catalog.lease(id)).transpose()?;
    match command {
        Command::Add { additions, preconditions, .. } => {
            add::check(catalog, additions, lease)?;
            check_preconditions(catalog, preconditions)
        }
        Command::Merge(joiner) => merge::check(catalog, joiner),
        Command::Remove(removal) if removal.is_pruning => prune::check(catalog, removal),
        Command::PruneWithTags(removal) => prune::check_with_tags(catalog, removal),
        _ => Ok(()),
    }
}

pub(crate) fn run(catalog: &mut Catalog, command: Command, change: ChangeId, time_ms: u64) {
    let spares_own = matches!(command, Command::PurgeSparingOwn { .. });
    match command {
        Command::Add { additions, as_of, addresses, .. } => {
            add::add(catalog, additions, &as_of, change, time_ms);
            for (mirror, address) in addresses {
                let mirror_addresses = catalog.state.content.mirrors.entry(mirror).or_default();
                mirror_addresses.remove(|old_address| *old_address == address);
                mirror_addresses.add([address], change);
            }
        }
        Command::Release(holds) => remove::release(catalog, &holds),
        Command::Remove(removal) | Command::PruneWithTags(removal) => {
            remove::remove(catalog, removal);
        }
        Command::Purge { purges, tagged_keys }
        | Command::PurgeSparingOwn { purges, tagged_keys } => {
            catalog.effects.discards.extend(purges.iter().cloned().map(Discard::Purge));
            purge::purge(
                catalog,
                purges.into_iter().chain(tagged_keys.into_iter().map(Purge::Key)),
                spares_own,
            );
        }
        Command::Retag(purge_tags) => purge::retag(catalog, &purge_tags, change),
        Command::Revoke(revocations) => purge::revoke(catalog, revocations, change),
        Command::Expire(expiries) => remove::expire(catalog, expiries),
        Command::Forget { items, as_of } => remove::forget(catalog, &items, &as_of),
        Command::SetAddresses(mirror, addresses) => {
            let mirror_addresses = catalog.state.content.mirrors.entry(mirror).or_default();
            mirror_addresses.remove(|_| true);
            mirror_addresses.add(addresses, change);
        }
        Command::Merge(joiner) => merge::merge(catalog, &joiner),
    }
}
