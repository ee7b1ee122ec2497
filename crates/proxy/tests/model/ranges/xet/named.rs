//! Short scenarios that each need one guard of the check, so that every test run covers them.
use super::scenario::SiteEvent::{Evict, Hub, Purge, Restart, RestartAll};
use super::scenario::XetStep::{Event, Fetch, Finish};
use super::scenario::{ClientHabits, FILE_BYTES, XetScenario, XetStep};
use crate::ranges::site::{Fault, HubFile};

const IN_ORDER: ClientHabits =
    ClientHabits { connections: 1, terms_per_list: 1, shuffles: false, renews_token: false };

pub(super) fn scenarios() -> Vec<(&'static str, XetScenario)> {
    let after_wrong_term = |event| {
        vec![Event(Hub(Fault::Always)), Fetch, Event(Hub(Fault::Never)), Event(event), Event(Purge)]
    };
    // With a second gap, the wrong slice does not complete the stored file, so the cache does not hash it.
    let refetched = vec![Finish, Event(Evict(1 | 1 << 8)), Event(Hub(Fault::Once)), Fetch];
    vec![
        ("a wrong term from before a restart", scenario(3, after_wrong_term(RestartAll))),
        (
            "a wrong term whose checksum is lost",
            scenario(1, after_wrong_term(Restart { at: 0, keeps_data: false })),
        ),
        ("a slice of a verified file returns wrong", scenario(1, refetched.clone())),
        ("a striped slice of a verified file returns wrong", scenario(3, refetched)),
    ]
}

fn scenario(members: u64, steps: Vec<XetStep>) -> XetScenario {
    let file = HubFile { len: FILE_BYTES, wrong_at: 50_000, is_storable: true };
    XetScenario { file, members, slice_len: 1 << 20, clients: vec![IN_ORDER], steps }
}
