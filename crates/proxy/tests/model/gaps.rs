//! Scenarios in which a body is stored with gaps, and the origin may have another version when they are filled.
//!
//! Gaps come from crashes, lost slices, broken responses and clients that leave. Half of the origins have no safe validator.
use std::time::Duration;

use straightway_testing::Random;

use crate::scenario::{
    Client, Fault, Link, Mix, Pace, Resource, SLICE_BYTES, Scenario, Scope, Step, Store, Then,
    Validator, Wants, below, sometimes,
};
use crate::tally::Situation;

pub(crate) const SITUATIONS: [Situation; 2] = [Situation::CrashDuringFill, Situation::LostSlice];

pub(crate) fn generate(seed: u64) -> Scenario {
    use Validator as V;
    let random = &mut Random::new(seed);
    let safe = sometimes(random, 4, &[V::Date], V::Strong);
    let resource = Resource {
        len: random.one_of(&[1, 3, 4, 8]) * SLICE_BYTES + random.one_of(&[1, 5000]),
        validator: sometimes(random, 2, &[V::None, V::None, V::Weak, V::WeakAndDate], safe),
        ..Resource::PLAIN
    };
    let slice_time = Duration::from_millis(random.one_of(&[0, 0, 200]));
    let at = 1 + below(random, 7);
    let faults = vec![random.one_of(&[Fault::None, Fault::None, Fault::Hold(at), Fault::Cut(at)])];
    let has_changes = !random.one_in(3);
    let mut steps = Vec::new();
    for _ in 0..=below(random, 2) {
        steps.push((Step::Start(client(random, resource.len)), Then::Settle));
        if !slice_time.is_zero() {
            steps.push((Step::Pass(random.one_of(&[250, 450])), Then::Settle));
        }
        let lose = Step::Lose(random.next_u64() | 2);
        let gap = random.one_of(&[Step::Crash, Step::Crash, lose, lose, Step::Leave]);
        // The crash then meets a store or a purge that has begun.
        if gap == Step::Crash && random.one_in(2) {
            let busy = sometimes(random, 4, &[Step::Purge(Scope::Key)], Step::Release);
            steps.push((busy, Then::Turns(random.below(12))));
        }
        steps.push((gap, Then::Settle));
        if has_changes && !random.one_in(4) {
            steps.push((Step::Change, Then::Settle));
        }
    }
    steps.push((Step::Start(Client::PLAIN), Then::Settle));
    let link = Link { slice_time, max_transfers: None };
    Scenario { link, ..Scenario::new(resource, Store::Sliced, faults, steps) }
}

/// Most clients want the whole body, in one of the ways to ask for it.
fn client(random: &mut Random, len: usize) -> Client {
    let mix = Mix { has_users: false, has_ranges: true, has_conditions: false };
    let any = Client::generate(random, len, mix);
    let ranges = [Wants::From(0), Wants::From(0), Wants::Range(0, len - 1), Wants::Suffix(len)];
    let wants = sometimes(random, 2, &ranges, Wants::Whole);
    let pace = if any.pace == Pace::PausesAt(0) { Pace::Fast } else { any.pace };
    Client { wants: sometimes(random, 6, &[any.wants], wants), pace, ..Client::PLAIN }
}
