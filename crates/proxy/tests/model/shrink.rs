//! Makes a failing scenario as small as it can be while it still fails.
use std::time::{Duration, Instant};

use crate::scenario::{Client, Fault, Link, Resource, Scenario, Step, Store, Then};
use crate::variable;

pub(crate) fn shrink(mut scenario: Scenario, mut fails: impl FnMut(&Scenario) -> bool) -> Scenario {
    // A stuck run takes many seconds.
    let began = Instant::now();
    let time_limit = Duration::from_secs(variable("MODEL_SHRINK", 60));
    loop {
        let mut candidates =
            simpler(&scenario).into_iter().take_while(|_| began.elapsed() < time_limit);
        match candidates.find(&mut fails) {
            Some(candidate) => scenario = candidate,
            None => return scenario,
        }
    }
}

/// The scenarios that are simpler in one point.
fn simpler(scenario: &Scenario) -> Vec<Scenario> {
    let mut all = Vec::new();
    let mut add = |change: &dyn Fn(&mut Scenario)| {
        let mut candidate = scenario.clone();
        change(&mut candidate);
        if candidate != *scenario {
            all.push(candidate);
        }
    };
    for index in (0..scenario.steps.len()).rev() {
        add(&|simpler| _ = simpler.steps.remove(index));
    }
    add(&|simpler| simpler.faults.clear());
    for index in (0..scenario.faults.len()).rev() {
        add(&|simpler| _ = simpler.faults.remove(index));
        add(&|simpler| simpler.faults[index] = Fault::None);
    }
    let plain = Resource::PLAIN;
    add(&|simpler| simpler.store = Store::Roomy);
    add(&|simpler| simpler.link = Link::default());
    add(&|simpler| simpler.link.max_transfers = None);
    add(&|simpler| simpler.has_ttl = false);
    add(&|simpler| simpler.resource.len = simpler.resource.len.min(plain.len));
    add(&|simpler| simpler.resource.caching = plain.caching);
    add(&|simpler| simpler.resource.hides_users = plain.hides_users);
    add(&|simpler| simpler.resource.is_personal = plain.is_personal);
    add(&|simpler| simpler.resource.sets_cookie = plain.sets_cookie);
    add(&|simpler| simpler.resource.validator = plain.validator);
    add(&|simpler| simpler.resource.vary = plain.vary);
    add(&|simpler| simpler.resource.ranges = plain.ranges);
    add(&|simpler| simpler.resource.framing = plain.framing);
    for (index, (step, _)) in scenario.steps.iter().enumerate() {
        add(&|simpler| simpler.steps[index].1 = Then::Settle);
        let Step::Start(client) = *step else { continue };
        let plain = Client::PLAIN;
        for client in [
            Client { user: plain.user, ..client },
            Client { is_abroad: plain.is_abroad, ..client },
            Client { wants: plain.wants, ..client },
            Client { condition: plain.condition, ..client },
            Client { pace: plain.pace, ..client },
            Client { member: plain.member, ..client },
            Client { public_url: plain.public_url, ..client },
        ] {
            add(&|simpler| simpler.steps[index].0 = Step::Start(client));
        }
    }
    all
}
