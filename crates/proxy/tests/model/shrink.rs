//! Makes a failing scenario as small as it can be while it still fails.
use std::time::{Duration, Instant};

use crate::scenario::{Client, Fault, Link, Resource, Scenario, Step, Store, Then};
use crate::variable;

pub(crate) fn shrink(mut scenario: Scenario, mut fails: impl FnMut(&Scenario) -> bool) -> Scenario {
    // A stuck run takes many seconds.
    let began = Instant::now();
    let most = Duration::from_secs(variable("MODEL_SHRINK", 60));
    loop {
        let mut candidates = simpler(&scenario).into_iter().take_while(|_| began.elapsed() < most);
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
        add(&|it| _ = it.steps.remove(index));
    }
    add(&|it| it.faults.clear());
    for index in (0..scenario.faults.len()).rev() {
        add(&|it| _ = it.faults.remove(index));
        add(&|it| it.faults[index] = Fault::None);
    }
    let plain = Resource::PLAIN;
    add(&|it| it.store = Store::Roomy);
    add(&|it| it.link = Link::default());
    add(&|it| it.link.max_transfers = None);
    add(&|it| it.has_ttl = false);
    add(&|it| it.resource.len = it.resource.len.min(plain.len));
    add(&|it| it.resource.caching = plain.caching);
    add(&|it| it.resource.hides_users = plain.hides_users);
    add(&|it| it.resource.is_personal = plain.is_personal);
    add(&|it| it.resource.sets_cookie = plain.sets_cookie);
    add(&|it| it.resource.validator = plain.validator);
    add(&|it| it.resource.vary = plain.vary);
    add(&|it| it.resource.ranges = plain.ranges);
    add(&|it| it.resource.framing = plain.framing);
    for (index, (step, _)) in scenario.steps.iter().enumerate() {
        add(&|it| it.steps[index].1 = Then::Settle);
        let Step::Start(client) = *step else { continue };
        let plain = Client::PLAIN;
        for client in [
            Client { user: plain.user, ..client },
            Client { is_abroad: plain.is_abroad, ..client },
            Client { wants: plain.wants, ..client },
            Client { condition: plain.condition, ..client },
            Client { pace: plain.pace, ..client },
            Client { member: plain.member, ..client },
        ] {
            add(&|it| it.steps[index].0 = Step::Start(client));
        }
    }
    all
}
