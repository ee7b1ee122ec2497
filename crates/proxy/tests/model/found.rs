//! Shrunk scenarios that have shown faults. They stay the same when the generator changes.
use crate::scenario::{
    Caching, Client, ClusterEvent, Fault, Framing, Pace, Ranges, Resource, Scenario, Scope, Step,
    Store, Then, User, Validator, Vary, Wants,
};

pub(crate) fn scenarios() -> Vec<(&'static str, Scenario)> {
    [of_sharing_and_ranges(), without_safe_validator(), in_a_cluster()].concat()
}

fn of_sharing_and_ranges() -> Vec<(&'static str, Scenario)> {
    let chunked = Resource { framing: Framing::Chunked, ..Resource::PLAIN };
    let capped = Resource { ranges: Ranges::Capped, ..Resource::PLAIN };
    let private = Resource { caching: Caching::Private, ..chunked };
    let start = |wants| Step::Start(Client { wants, ..Client::PLAIN });
    let whole = start(Wants::Whole);
    let sliced = Resource { len: 12_000, ..Resource::PLAIN };
    let first_slice = start(Wants::Range(0, 9));
    let hiding = Resource { hides_users: true, sets_cookie: true, ..sliced };
    let signed_in = Step::Start(Client { user: User::CookieA, ..Client::PLAIN });
    let abroad = Step::Start(Client { is_abroad: true, ..Client::PLAIN });
    let varied = Resource { vary: Vary::Scheme, ..Resource::PLAIN };
    let mut together = scenario(varied, &[], &[abroad, whole, abroad, whole]);
    together.steps[0].1 = Then::Turns(0);
    let steps =
        [start(Wants::From(9000)), Step::Change, first_slice, Step::Wait, Step::Release, whole];
    let two_heads = scenario(sliced, &[Fault::HoldHead, Fault::HoldHead], &steps);
    let weak = Resource { caching: Caching::Unstated, validator: Validator::Weak, ..chunked };
    let expired = Resource { caching: Caching::Expired, framing: Framing::UntilClose, ..sliced };
    let mut late = scenario(expired, &[], &[whole, whole, whole, Step::Leave, whole]);
    late.steps[2].1 = Then::Turns(1);
    late.steps[3].1 = Then::Turns(4);
    let signed = Client { user: User::Signed, wants: Wants::Suffix(8193), ..Client::PLAIN };
    let steps = [start(Wants::Range(0, 5327)), Step::Start(signed)];
    let short = scenario(Resource { ranges: Ranges::Capped, ..sliced }, &[Fault::Stall(5)], &steps);
    let unstated = Resource {
        len: 100,
        caching: Caching::Unstated,
        framing: Framing::UntilClose,
        ..Resource::PLAIN
    };
    let faults = [Fault::HoldHead, Fault::None, Fault::None, Fault::Disconnect];
    let steps = [start(Wants::Range(267, 3000)), signed_in, start(Wants::TwoRanges), whole];
    let third = scenario(unstated, &faults, &steps);
    let rest = start(Wants::Range(889, 8192));
    let steps = [start(Wants::Range(4178, 8191)), whole, Step::Change, Step::Leave, rest];
    let mut outdated = scenario(Resource { len: 8193, ..Resource::PLAIN }, &[], &steps);
    for (step, turns) in outdated.steps.iter_mut().zip([6, 4, 0, 0]) {
        step.1 = Then::Turns(turns);
    }
    let sloppy = Resource { ranges: Ranges::Sloppy, ..sliced };
    vec![
        ("a range is answered with 200", scenario(sloppy, &[], &[first_slice, whole])),
        ("a client joins a first slice after the file has changed", outdated),
        ("the third fetch that a client waits for loses its connection", third),
        ("a signed request joins a first slice, and needs the next one", short),
        ("a client joins a validation whose leader has left", late),
        (
            "a HEAD without a length confirms other bytes under the same weak tag",
            scenario(weak, &[], &[whole, Step::Change, Step::Change, start(Wants::Head)]),
        ),
        ("the heads of two sliced versions are stored together", two_heads),
        ("the first two variants arrive together", together),
        (
            "a missing slice is private and sets a cookie",
            scenario(hiding, &[], &[first_slice, signed_in]),
        ),
        (
            "the file has changed since its first slice was stored",
            scenario(sliced, &[], &[first_slice, Step::Change, whole]),
        ),
        (
            "the same, and the second of two ranges needs another slice",
            scenario(sliced, &[], &[first_slice, Step::Change, start(Wants::TwoRanges)]),
        ),
        (
            "the rest of a stored body without a length comes in short ranges",
            scenario(
                Resource { ranges: Ranges::Capped, ..chunked },
                &[Fault::Cut(4)],
                &[whole, whole],
            ),
        ),
        (
            "the rest of a private body without a length comes in short ranges",
            scenario(Resource { ranges: Ranges::Capped, ..private }, &[Fault::Cut(4)], &[whole]),
        ),
        (
            "a chunked range breaks off",
            scenario(private, &[Fault::Cut(4)], &[start(Wants::Suffix(50))]),
        ),
        (
            "servers with different tags take turns",
            scenario(
                Resource { validator: Validator::TagPerServer, ..capped },
                &[],
                &[start(Wants::From(0))],
            ),
        ),
    ]
}

/// Scenarios in which a body without a safe validator has to be resumed.
fn without_safe_validator() -> Vec<(&'static str, Scenario)> {
    let chunked = Resource { framing: Framing::Chunked, ..Resource::PLAIN };
    let start = |wants| Step::Start(Client { wants, ..Client::PLAIN });
    let whole = start(Wants::Whole);
    let unsafe_tag = Resource { len: 2_000_000, validator: Validator::Weak, ..chunked };
    let paused = Step::Start(Client { pace: Pace::PausesAt(8192), ..Client::PLAIN });
    let faults = [[Fault::HoldHead].as_slice(), &[Fault::Refuse(503); 4]].concat();
    let busy = scenario(unsafe_tag, &faults, &[paused, whole]);
    let changed = scenario(unsafe_tag, &[Fault::HoldHead], &[paused, whole, Step::Change]);
    let short_ranges = Resource { ranges: Ranges::Capped, framing: Framing::Length, ..unsafe_tag };
    let steps = [paused, start(Wants::Range(1000, 1_999_999))];
    let beyond =
        Scenario { store: Store::Full, ..scenario(short_ranges, &[Fault::HoldHead], &steps) };
    let unnamed =
        Resource { caching: Caching::Expired, validator: Validator::None, ..Resource::PLAIN };
    let plain = Resource {
        len: 12_000,
        validator: Validator::None,
        ranges: Ranges::Ignored,
        ..Resource::PLAIN
    };
    let steps = [start(Wants::Range(11_000, 11_500)), Step::Change];
    let anew = scenario(plain, &[Fault::Stall(4)], &steps);
    vec![
        ("a body without a validator stalls before the client's range, and changes", anew),
        ("a client is held back on an unstored body, and the origin is busy for a while", busy),
        ("the same, but the origin has other bytes", changed),
        ("the same, but the origin shortens the client's range to less than it has read", beyond),
        (
            "a HEAD without a validator meets a changed body of the same length",
            scenario(unnamed, &[], &[whole, Step::Change, start(Wants::Head), whole]),
        ),
    ]
}

fn in_a_cluster() -> Vec<(&'static str, Scenario)> {
    let start = Step::Start(Client { member: 1, ..Client::PLAIN });
    let steps = [Step::Cluster(ClusterEvent::CutOff(0)), Step::Purge(Scope::Prefix), start, start];
    let resource = Resource { sets_cookie: true, ..Resource::PLAIN };
    let mut cookie = Scenario { is_cluster: true, ..scenario(resource, &[], &steps) };
    cookie.steps[2].1 = Then::Turns(1);
    vec![("a cookie comes through an owner that has missed a purge", cookie)]
}

fn scenario(resource: Resource, faults: &[Fault], steps: &[Step]) -> Scenario {
    let steps = steps.iter().map(|step| (*step, Then::Settle)).collect();
    Scenario::new(resource, Store::Small, faults.to_vec(), steps)
}
