//! An operator purges a package softly. Each member must then show what the service has now, and go on serving what is kept.
use std::collections::BTreeSet;

use super::Run;
use crate::node::routes::NAME_LIFETIME;
use crate::oracle::judge::{Invariant, Violation};
use crate::scenario::Pick;
use crate::world::packages::Package;
use crate::world::wall_clock;

/// Expects that the indexes are stale, as they are after a check.
pub(super) fn change_and_purge_softly(
    run: &mut Run,
    pick: Pick,
    changed: Package,
) -> Result<(), Violation> {
    // The name may match nothing then.
    if run.kept().is_empty() {
        return Ok(());
    }
    let began = wall_clock::simulated();
    let had_companions = companions(run)?;
    if !run.site.setup.is_offline {
        if !run.withdrawn.remove(&changed) {
            run.withdrawn.insert(changed);
        }
        run.kind.publish(&run.site.service, &run.withdrawn);
    }
    let name = run.kind.name();
    run.end(run.spawn(pick, |node| async move { node.purge_name_softly(&name).await }))?;
    run.check_views(false)?;
    let has_companions = companions(run)?;
    Invariant::ViewsAgree.demand(
        has_companions || !had_companions || run.withdrawn.len() == run.kind.packages().count(),
        format_args!("an index is new, but not the document that goes with it"),
    )?;
    // Otherwise the indexes have expired, and the step shows nothing.
    let time = wall_clock::simulated().saturating_sub(began);
    Invariant::Sound.demand(
        time < NAME_LIFETIME || !run.site.absent().is_empty(),
        format_args!("a soft purge and the requests around it take {time:?}"),
    )
}

/// Reads the indexes at each member. Returns whether their other documents agree with them.
fn companions(run: &Run) -> Result<bool, Violation> {
    let views = (0..run.site.present().len()).map(|pick| run.view(pick, BTreeSet::new()));
    Ok(views.collect::<Result<Vec<_>, _>>()?.iter().all(|view| view.has_companion))
}
