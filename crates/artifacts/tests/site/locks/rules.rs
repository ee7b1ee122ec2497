//! An operator sets a rule for a while. It must take what it names from each member, and nothing else.
use std::collections::BTreeSet;

use super::Run;
use super::view::View;
use crate::oracle::judge::{Invariant, Violation};
use crate::scenario::Activation;
use crate::scenario::setting::Setting;
use crate::world::packages::{LockKind, Package};

pub(super) fn deny_for_a_while(run: &mut Run, denied: Package) -> Result<(), Violation> {
    let is_available = !run.site.setup.is_offline && !run.withdrawn.contains(&denied);
    if run.kind == LockKind::Go && is_available {
        run.fetched_mods.insert(denied);
    }
    refuse_for_a_while(run, Setting::DenyLocked(denied), &BTreeSet::from([denied]))
}

/// The age spares what is kept.
pub(super) fn set_min_age_for_a_while(run: &mut Run) -> Result<(), Violation> {
    let young: BTreeSet<_> = run.kind.packages().skip(1).collect();
    let refused = &young - &run.kept();
    refuse_for_a_while(run, Setting::MinAgeOfCrates, &refused)
}

fn refuse_for_a_while(
    run: &mut Run,
    rule: Setting,
    refused: &BTreeSet<Package>,
) -> Result<(), Violation> {
    let views_before = views(run, &run.kept())?;
    run.site.edits.insert(rule);
    run.site.activate(Activation::Reload)?;
    for (mut expected, view) in views_before.into_iter().zip(views(run, &(&run.kept() | refused))?)
    {
        expected.served.retain(|version| !refused.contains(version));
        if matches!(run.kind, LockKind::Cargo | LockKind::Go | LockKind::Maven) {
            expected.listed.retain(|version, _| !refused.contains(version));
        }
        // The `go.mod` stays served.
        let has_open_file = run.kind == LockKind::Go;
        let agrees = view.has_companion || !expected.has_companion || view.listed.is_empty();
        Invariant::ViewsAgree.demand(
            (&view.served, &view.listed) == (&expected.served, &expected.listed)
                && (view.partly_served.is_disjoint(refused) || has_open_file)
                && agrees,
            format_args!("without {refused:?}, a member has {view:?} and not {expected:?}"),
        )?;
    }
    run.site.edits.remove(&rule);
    Ok(run.site.activate(Activation::Reload)?)
}

fn views(run: &Run, wanted: &BTreeSet<Package>) -> Result<Vec<View>, Violation> {
    (0..run.site.present().len()).map(|pick| run.view(pick, wanted.clone())).collect()
}
