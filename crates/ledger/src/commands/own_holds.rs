//! Rewrites a command so that it neither ends nor shortens a hold of an own version's publisher.
//!
//! This happens before the command is committed, so members of earlier releases apply it with the same result.
use crate::catalog::Catalog;
use crate::change::{Command, HoldSelector, NewHold};
use crate::names::HoldOwner;
use crate::state::{HoldEnd, Item};

pub(crate) fn spare_own_holds(catalog: &Catalog, command: &mut Command, time_ms: u64) {
    let own_item = |id: &_| catalog.item(id).filter(|item| item.is_own());
    match command {
        Command::Add { additions, .. } => {
            for addition in additions {
                if let Some(item) = own_item(&addition.item) {
                    addition.hold =
                        addition.hold.take().and_then(|hold| harmless_hold(item, hold, time_ms));
                }
            }
        }
        Command::Release(selectors) => {
            for selector in std::mem::take(selectors) {
                let Some(item) = own_item(selector.item()) else {
                    selectors.push(selector);
                    continue;
                };
                for hold in item.holds() {
                    if selector.selects(hold) && !item.is_published_by(&hold.owner) {
                        selectors
                            .push(HoldSelector::One(selector.item().clone(), hold.owner.clone()));
                    }
                }
            }
        }
        _ => {}
    }
}

/// Returns what the own version `item` gets in place of `hold`, which would begin at `time_ms`.
fn harmless_hold(item: &Item, mut hold: NewHold, time_ms: u64) -> Option<NewHold> {
    if hold.owner == HoldOwner::Exact {
        // That owner would replace the holds of all others.
        hold.owner = HoldOwner::Name(hold.name.clone());
    }
    let end = HoldEnd::after(time_ms, hold.length_ms);
    // The first hold of an import also takes the place of the one that has stood in for it.
    let replaces =
        |owner: &HoldOwner| *owner == hold.owner || hold.owner.is_import() && !owner.is_import();
    let shortens = item
        .holds()
        .any(|old| old.end > end && replaces(&old.owner) && item.is_published_by(&old.owner));
    if shortens { None } else { Some(hold) }
}
