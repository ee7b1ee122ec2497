//! Compares the histories of the members with each other, and with their keeps.
use super::judge::{Invariant, Violation};
use crate::site::Site;

pub(crate) fn judge_history(site: &Site) -> Result<(), Violation> {
    let broken = |detail: String| Invariant::HistoryTellsAll.broken(detail);
    let mut histories = Vec::new();
    for index in site.present() {
        let reading = site.machines[index]
            .spawn(|node| async move { (node.held_versions(), node.history(String::new()).await) });
        let (held, list) = site.finish(reading).ok_or_else(|| broken("no answer".to_owned()))?;
        if !list.is_current {
            continue;
        }
        for version in held {
            let mut items = list.changes.iter().flat_map(|change| &change.artifacts);
            if !items.any(|item| item.keep.is_some() && *item.name == *version.name()) {
                return Err(broken(format!("no entry has kept {version:?}: {list:?}")));
            }
        }
        histories.push(list.changes);
    }
    histories.dedup();
    if histories.len() > 1 {
        return Err(broken(format!("the members differ: {histories:?}")));
    }
    Ok(())
}
