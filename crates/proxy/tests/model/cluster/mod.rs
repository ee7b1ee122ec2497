//! Scenarios in which purges race with fetches through other members.
//!
//! The members are real proxies, each with a cache of its own. Their [`log`] stands in for Raft, and [`member`] for the program.
pub(crate) mod log;
pub(crate) mod member;

use straightway_testing::Random;

use crate::scenario::{
    Caching, Client, ClusterEvent, MEMBERS, Mix, Resource, Scenario, Scope, Step, Store, Then,
    below, fault, sometimes,
};
use crate::tally::Situation;

pub(crate) const SITUATIONS: [Situation; 2] = [Situation::LaggingOwner, Situation::MissedPurge];

pub(crate) fn generate(seed: u64) -> Scenario {
    let random = &mut Random::new(seed);
    let any = Resource::generate(random);
    let resource = Resource {
        // A member copies the first two at once, and relays the last one until it is hot.
        len: random.one_of(&[100, 100, 12_000, 30_000]),
        // Most faults need a response that stays fresh.
        caching: sometimes(random, 3, &[any.caching], Caching::MaxAge),
        ..sometimes(random, 3, &[any], Resource::PLAIN)
    };
    let mix = Mix {
        has_users: random.one_in(4),
        has_ranges: random.one_in(3),
        has_conditions: random.one_in(5),
    };
    let may_fail = random.one_in(6);
    let faults = (0..below(random, 3)).map(|_| fault(random, may_fail)).collect();
    let start = |random: &mut Random, member| {
        Step::Start(Client { member, ..Client::generate(random, resource.len, mix) })
    };
    let clients = |random: &mut Random, least: usize| {
        let members: Vec<_> =
            (0..least + below(random, 2)).map(|_| below(random, MEMBERS)).collect();
        members.into_iter().map(|member| start(random, member)).collect::<Vec<_>>()
    };
    // The first member is the owner.
    let behind = random.one_of(&[0, 0, 0, 1, 2]);
    let troubles =
        [ClusterEvent::Lag(behind), ClusterEvent::Lag(behind), ClusterEvent::CutOff(behind)];
    let scope = random.one_of(&[Scope::Key, Scope::Prefix, Scope::Tag]);
    let purge = sometimes(random, 4, &[Step::SoftPurge(scope)], Step::Purge(scope));
    let mut steps = clients(random, 1);
    steps.extend((!random.one_in(5)).then(|| Step::Cluster(random.one_of(&troubles))));
    steps.extend(random.one_in(2).then_some(Step::Change));
    steps.push(purge);
    steps.extend(clients(random, 1));
    steps.extend([Step::Release, Step::Cluster(ClusterEvent::CatchUp)]);
    steps.extend((0..MEMBERS).rev().map(|member| start(random, member)));
    if random.one_in(3) {
        let moves = Step::Cluster(ClusterEvent::Own(1 + below(random, MEMBERS - 1)));
        let events =
            [moves, moves, Step::Cluster(ClusterEvent::Sever), Step::Leave, Step::Wait, purge];
        steps.insert(1 + below(random, steps.len() - 1), random.one_of(&events));
    }
    let then = |step| {
        let soon = Then::Turns(random.below(8));
        (step, sometimes(random, 4, &[soon], Then::Settle))
    };
    let steps = steps.into_iter().map(then).collect();
    Scenario { is_cluster: true, ..Scenario::new(resource, Store::Sliced, faults, steps) }
}
