//! Scenarios in which a body of many slices comes from a slow origin, and the rules that hold only for them.
use std::time::Duration;

use straightway_testing::Random;

use crate::history::{Exchange, History};
use crate::run::Bench;
use crate::scenario::{
    Caching, Client, Fault, Link, MAX_STEPS, Mix, Ranges, Resource, SLICE_BYTES, Scenario, Scope,
    Step, Store, Then, Validator, Wants, below, sometimes,
};
use crate::tally::Situation;

/// The most requests of a fill at a time, all of which may be refused together.
pub(crate) const MAX_REQUESTS: usize = 16;
/// The situations that arise with and without a mirror.
pub(crate) const SITUATIONS: [Situation; 4] = [
    Situation::RangesBesideWholeResponse,
    Situation::RepeatedStraggler,
    Situation::ThrottledRange,
    Situation::RangeAfterRestart,
];

#[test]
fn a_long_body_gets_further_connections_from_an_origin_that_limits_each() {
    let resource = Resource { len: 40 * SLICE_BYTES, ..Resource::PLAIN };
    let steps = vec![(Step::Start(Client::PLAIN), Then::Settle)];
    let mut scenario = Scenario::new(resource, Store::Sliced, Vec::new(), steps);
    scenario.link.slice_time = Duration::from_millis(200);
    let history = Bench::new().run(&scenario);
    assert!(situations(&history).contains(&Situation::RangesBesideWholeResponse), "{history}");
}

pub(crate) fn generate(seed: u64) -> Scenario {
    use Validator as V;
    let random = &mut Random::new(seed);
    let slices = random.one_of(&[2, 5, 12, 20, 20, 40]);
    let resource = Resource {
        len: slices * SLICE_BYTES + random.one_of(&[0, 1, 5000]),
        caching: sometimes(random, 8, &[Caching::Public, Caching::Expired], Caching::MaxAge),
        validator: sometimes(random, 5, &[V::Date, V::UnquotedAndDate, V::TagPerServer], V::Strong),
        ranges: sometimes(
            random,
            10,
            &[Ranges::Capped, Ranges::Ignored, Ranges::Sloppy],
            Ranges::Honoured,
        ),
        hides_users: random.one_in(5),
        sets_cookie: random.one_in(4),
        ..Resource::PLAIN
    };
    let link = Link {
        slice_time: Duration::from_millis(random.one_of(&[0, 200, 400, 400])),
        max_transfers: random.one_in(4).then(|| random.one_of(&[1, 2, 3, 6])),
    };
    let mut faults = vec![Fault::None; 16];
    let may_fail = random.one_in(4);
    for _ in 0..below(random, 3) {
        let at = below(random, 8);
        let failures = [Fault::Cut(at), Fault::Stall(at), Fault::Refuse(503), Fault::Disconnect];
        let late = sometimes(random, 4, &[Fault::HoldHead, Fault::Hold(at)], Fault::Crawl);
        faults[below(random, 16)] = if may_fail { random.one_of(&failures) } else { late };
    }
    let mix = Mix {
        has_users: random.one_in(6),
        has_ranges: random.one_in(2),
        has_conditions: random.one_in(6),
    };
    let scope = random.one_of(&[Scope::Key, Scope::Prefix, Scope::Tag]);
    let rare = [Step::Purge(scope), Step::SoftPurge(scope), Step::Release, Step::Resume];
    // Events hide each other's faults, so most scenarios have only one kind.
    let all = [[Step::Change, Step::Restart, Step::Leave].as_slice(), &rare].concat();
    let events = random.one_of(&[&all[..1], &all[1..2], &all[2..3], &all[..]]);
    let mut steps = Vec::new();
    for _ in 0..=below(random, MAX_STEPS / 3) {
        let soon = [Then::Turns(0), Then::Turns(random.below(8))];
        let client = Client::generate(random, resource.len, mix);
        steps.push((Step::Start(client), sometimes(random, 3, &soon, Then::Settle)));
        if !random.one_in(3) {
            steps.push((Step::Pass(random.one_of(&[100, 500, 900, 1500])), Then::Settle));
        }
        if random.one_in(2) {
            steps.push((random.one_of(events), sometimes(random, 3, &soon, Then::Settle)));
        }
    }
    Scenario { link, ..Scenario::new(resource, Store::Sliced, faults, steps) }
}

/// Whether nothing stands against one fill for all clients.
pub(crate) fn is_undisturbed(scenario: &Scenario, history: &History) -> bool {
    let is_plain = |client: &Client| {
        let plain = Client { wants: client.wants, pace: client.pace, ..Client::PLAIN };
        *client == plain && !matches!(client.wants, Wants::Head | Wants::Suffix(_))
    };
    let Resource { len, hides_users, sets_cookie, .. } = scenario.resource;
    scenario.store == Store::Sliced
        && scenario.resource == Resource { len, hides_users, sets_cookie, ..Resource::PLAIN }
        && history.version == 0
        && history.purges.is_empty()
        && !scenario.is_cluster
        && !history.lacked_space
        && !history.has_lost_slices
        && history.visits.iter().all(|visit| is_plain(&visit.client))
        && history.exchanges.iter().all(|exchange| exchange.fault == Fault::None)
}

/// What an [undisturbed](is_undisturbed) fill may cost the origin, even across restarts.
pub(crate) fn cost(scenario: &Scenario, history: &History) -> Result<(), &'static str> {
    let with = |status| history.exchanges.iter().filter(move |exchange| exchange.status == status);
    // A client that leaves, or is cut off by a restart, may take along a response whose head is not stored yet.
    let unanswered = history.visits.iter().filter(|visit| visit.status == 0).count();
    let is_body = |exchange: &&Exchange| {
        exchange.request.starts_with("GET") && exchange.body_bytes == scenario.resource.len
    };
    // A body of up to two slices is stored whole, so a restart loses all of it.
    let lost = if scenario.resource.len > 2 * SLICE_BYTES { 0 } else { history.restarts.len() };
    if with(200).filter(is_body).count() > 1 + unanswered + lost {
        return Err("a body that has a fill is asked for again as a whole");
    }
    let bytes: usize =
        with(206).filter(|exchange| exchange.is_sent).map(|exchange| exchange.body_bytes).sum();
    if history.surviving_bytes + bytes > scenario.resource.len + history.visits.len() * SLICE_BYTES
    {
        return Err("slices are fetched twice");
    }
    Ok(())
}

/// A lone client's fill opens no further connections once the origin has refused one.
pub(crate) fn backs_off(history: &History) -> Result<(), &'static str> {
    let refused =
        history.exchanges.iter().filter(|exchange| exchange.fault == Fault::Throttle).count();
    if history.visits.len() == 1 && refused > MAX_REQUESTS {
        return Err("a fill goes on with more requests than the origin takes");
    }
    Ok(())
}

pub(crate) fn situations(history: &History) -> Vec<Situation> {
    let all = || history.exchanges.iter();
    let ranges = || all().filter(|exchange| exchange.status == 206);
    let is_during = |exchange: &Exchange, other: &Exchange| {
        (other.began..other.ended).contains(&exchange.began)
    };
    // A mirror does not pass on the field that names the client. These ranges are the fill's own in any case.
    let is_of_fill = |exchange: &Exchange| {
        let mut running = history
            .visits
            .iter()
            .filter(|visit| (visit.began..visit.ended).contains(&exchange.began));
        running.all(|visit| visit.client.wants == Wants::Whole)
    };
    let last_byte =
        |exchange: &Exchange| Some(exchange.range.as_ref()?.split_once('-')?.1.to_owned());
    let beside = |exchange: &Exchange| {
        is_of_fill(exchange) && all().any(|other| other.status == 200 && is_during(exchange, other))
    };
    let repeats = |exchange: &Exchange| {
        let mut slow = ranges().filter(|other| other.fault == Fault::Crawl && !other.is_sent);
        slow.any(|other| other.began < exchange.began && last_byte(other) == last_byte(exchange))
    };
    let is_changed = |exchange: &Exchange| {
        let visit = exchange.client.map(|number| &history.visits[number]);
        exchange.range.is_some()
            && exchange.is_answer()
            && visit.is_some_and(|earlier| {
                earlier.answered < exchange.began && earlier.version < exchange.content.version
            })
    };
    let resumes = |exchange: &Exchange| {
        is_of_fill(exchange) && history.restarts.iter().any(|restart| *restart < exchange.began)
    };
    let met = [
        (Situation::RangesBesideWholeResponse, ranges().any(beside)),
        (Situation::RepeatedStraggler, ranges().any(repeats)),
        (
            Situation::ThrottledRange,
            all().any(|exchange| exchange.fault == Fault::Throttle && exchange.range.is_some()),
        ),
        (Situation::ChangeBetweenRanges, all().any(is_changed)),
        (Situation::RangeAfterRestart, ranges().any(resumes)),
    ];
    met.into_iter()
        .filter_map(|(situation, is_met)| is_met.then_some(situation))
        .chain(history.situations.iter().copied())
        .collect()
}
