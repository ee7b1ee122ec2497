//! Tells a reload how many rules are in force, and which stored versions they newly deny.
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use straightway_mirrors::ArtifactName;
use straightway_proxy::route::NameRules;
use straightway_proxy::{Route, Routes};
use tokio::time::timeout;

use crate::state::NodeState;
use crate::state::reload::ReloadReport;

/// Maximum number of versions that a reload names.
const MAX_NAMED: usize = 1000;
/// The new rules hold meanwhile, but the command and the next reload wait.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);
const ADVICE: &str = "ls marks all that are denied";

/// Adds to `report` the number of rules, and the stored versions that the node's routes deny and `old_routes` did not.
pub(super) async fn report_new(node: &NodeState, old_routes: &Routes, report: &mut ReloadReport) {
    let Some(routes) = node.proxy().map(|proxy| proxy.routes.load_full()) else { return };
    let old_routes: HashMap<_, _> =
        old_routes.iter().map(|route| (route.name().clone(), route.clone())).collect();
    for route in routes.iter() {
        let count = |route: &Arc<Route>| rules_of(route).map_or(0, NameRules::count);
        if count(route) > 0 || old_routes.get(route.name()).is_some_and(|old| count(old) > 0) {
            report.rules.insert(route.name().to_string(), count(route));
        }
    }
    let mut changed: Vec<_> = routes.iter().cloned().collect();
    changed.retain(|route| {
        let rules = rules_of(route);
        rules.is_some_and(|rules| !rules.deny.is_empty() || rules.deny_list.is_some())
            && rules != old_routes.get(route.name()).and_then(|old| rules_of(old))
    });
    if changed.is_empty() {
        return;
    }
    let search = node.artifacts.finder.with_inventory(move |inventory| {
        let mut names = BTreeSet::new();
        for kind in inventory.kinds() {
            let of_kind: Vec<&Arc<Route>> =
                changed.iter().filter(|route| route.preset() == Some(kind)).collect();
            if of_kind.is_empty() {
                continue;
            }
            inventory.for_each_artifact(&ArtifactName::all(kind), |artifact| {
                let denies = |route: &Arc<Route>| {
                    route.denial(&artifact.name.repository, artifact.revision.as_deref()).is_some()
                };
                // Routes to one origin share their files.
                if of_kind.iter().any(|route| {
                    denies(route)
                        && route.root() == artifact.route.root()
                        && !old_routes.get(route.name()).is_some_and(denies)
                }) {
                    names.insert(artifact.versioned_name().to_string());
                }
            })?;
        }
        Ok(names)
    });
    let failure = match timeout(SEARCH_TIMEOUT, search).await {
        Ok(Ok((names, missing_members))) => {
            if names.len() > MAX_NAMED {
                let count = names.len();
                report.warnings.push(format!(
                    "only {MAX_NAMED} of {count} newly denied versions are named; {ADVICE}"
                ));
            }
            report.denied = names.into_iter().take(MAX_NAMED).collect();
            missing_members.first().map(|member| format!("member {} does not answer", member.id))
        }
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("the search takes too long".to_owned()),
    };
    report.warnings.extend(failure.map(|cause| {
        format!("the new rules hold, but not all stored versions that they deny may be named: {cause}; {ADVICE}")
    }));
}

fn rules_of(route: &Route) -> Option<&NameRules> {
    route.settings.mirror.as_ref()?.rules.as_ref()
}
