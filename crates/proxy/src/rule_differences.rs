//! Finds the members of a cluster whose rules differ from this one's. Each member reads its own settings, so nothing else would show it.
use std::collections::BTreeMap;
use std::time::Duration;

use crate::proxy::Proxy;

/// How long a request for the statistics waits for a member that seems reachable.
const MEMBER_TIMEOUT: Duration = Duration::from_millis(300);

/// Asks the other members for their rules. Returns the name of each mirror's route with the IDs of those whose rules for it differ. A member
/// that lacks the route, or does not answer in time, is left out. Cancel safe.
#[doc(hidden)]
pub async fn members_with_other_rules(proxy: &Proxy) -> BTreeMap<String, Vec<u64>> {
    let mut differences = BTreeMap::<_, Vec<_>>::new();
    let own_rules = proxy.routes.load().rule_fingerprints();
    if let Some(members) = &proxy.origins.members
        && !own_rules.is_empty()
    {
        for (id, offer) in members.offers_by_member(MEMBER_TIMEOUT).await {
            for (route, fingerprint) in offer.into_iter().flat_map(|offer| offer.rules) {
                if own_rules.get(&route).is_some_and(|local| *local != fingerprint) {
                    differences.entry(route).or_default().push(id);
                }
            }
        }
    }
    differences
}
