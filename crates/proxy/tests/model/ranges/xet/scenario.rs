//! [`XetScenario`]: the site, the clients and the trouble that follow from a seed.
use straightway_testing::Random;

use crate::ranges::site::{Fault, HubFile};

pub(super) const TERM_BYTES: usize = 2 << 20;
/// Six terms. The check reads two terms ahead, so a client can have three before the digest is known.
pub(super) const FILE_BYTES: usize = 5 * TERM_BYTES + 100_000;

#[derive(Debug)]
pub(super) struct XetScenario {
    pub(super) file: HubFile,
    pub(super) members: u64,
    pub(super) slice_len: u64,
    /// Each client begins a new download when its last one has ended.
    pub(super) clients: Vec<ClientHabits>,
    pub(super) steps: Vec<XetStep>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct ClientHabits {
    pub(super) connections: usize,
    pub(super) terms_per_list: usize,
    pub(super) shuffles: bool,
    /// Gets a new token for each list, as if the last one had expired.
    pub(super) renews_token: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum XetStep {
    /// Each client fetches its next terms.
    Fetch,
    /// The same, with an event after this many milliseconds.
    FetchDuring(u64, SiteEvent),
    /// Each client's download runs to its end.
    Finish,
    Event(SiteEvent),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SiteEvent {
    Hub(Fault),
    /// All members lose the slices whose bits are set.
    Evict(u64),
    Purge,
    Restart {
        at: usize,
        keeps_data: bool,
    },
    RestartAll,
    /// The member is killed or cut off until the next event that affects members.
    Leave {
        at: usize,
        is_killed: bool,
        is_noticed: bool,
    },
    Return,
}

impl XetScenario {
    pub(super) fn generate(seed: u64) -> Self {
        let random = &mut Random::new(seed);
        let members = random.one_of(&[1, 3]);
        let file = HubFile {
            len: FILE_BYTES,
            wrong_at: random.one_of(&[0, 0, 0, 0, 1, 1, 3, 5]) * TERM_BYTES + 50_000,
            is_storable: !random.one_in(4),
        };
        let mut steps = Vec::new();
        if random.one_in(4) {
            steps.extend([XetStep::Finish, XetStep::Event(random_loss(random))]);
        }
        for _ in 0..=random.below(2) {
            steps.extend(random_episode(random, members));
        }
        // A token from after a restart cannot be told from that of a new client. That is a known gap.
        let may_renew = !steps.iter().filter_map(|step| step.event()).any(SiteEvent::kills);
        let clients = (0..=random.below(2)).map(|_| ClientHabits {
            connections: random.one_of(&[1, 1, 2, 2, 3, 6]),
            terms_per_list: random.one_of(&[1, 2, 6]),
            shuffles: random.one_in(3),
            renews_token: may_renew && random.one_in(2),
        });
        let clients = clients.collect();
        Self {
            file,
            members,
            slice_len: random.one_of(&[1 << 20, 1 << 20, 4 << 20, 16 << 20]),
            clients,
            steps,
        }
    }

    pub(super) fn has_faulty_hub(&self) -> bool {
        let mut events = self.steps.iter().filter_map(|step| step.event());
        events.any(|event| matches!(event, SiteEvent::Hub(fault) if fault != Fault::Never))
    }
}

impl XetStep {
    fn event(self) -> Option<SiteEvent> {
        match self {
            Self::FetchDuring(_, event) | Self::Event(event) => Some(event),
            Self::Fetch | Self::Finish => None,
        }
    }
}

impl SiteEvent {
    fn kills(self) -> bool {
        matches!(
            self,
            Self::Restart { .. } | Self::RestartAll | Self::Leave { is_killed: true, .. }
        )
    }
}

/// Clients fetch from a hub that may be faulty. Then the hub recovers, and events may destroy the evidence.
fn random_episode(random: &mut Random, members: u64) -> Vec<XetStep> {
    let mut steps = Vec::new();
    if random.one_in(3) {
        steps.push(XetStep::Event(random_outage(random, members)));
    }
    let fault =
        random.one_of(&[Fault::Never, Fault::Once, Fault::Always, Fault::Always, Fault::Always]);
    steps.extend([XetStep::Event(SiteEvent::Hub(fault)), XetStep::Fetch]);
    let mut events = vec![SiteEvent::Hub(Fault::Never)];
    for _ in 0..random.below(5) {
        events.push(if random.one_in(2) {
            random_loss(random)
        } else {
            random_outage(random, members)
        });
    }
    for event in events {
        let delay_ms = random.one_of(&[10, 30, 100, 300]);
        steps.push(if random.one_in(3) {
            XetStep::FetchDuring(delay_ms, event)
        } else {
            XetStep::Event(event)
        });
    }
    steps
}

fn random_loss(random: &mut Random) -> SiteEvent {
    let some_slices = random.below(1 << 11) | 1;
    random.one_of(&[SiteEvent::Purge, SiteEvent::Evict(u64::MAX), SiteEvent::Evict(some_slices)])
}

fn random_outage(random: &mut Random, members: u64) -> SiteEvent {
    let at = usize::try_from(random.below(members)).expect("an index");
    match random.below(if members == 1 { 2 } else { 5 }) {
        0 => SiteEvent::Restart { at, keeps_data: random.one_in(2) },
        1 => SiteEvent::RestartAll,
        2 => SiteEvent::Return,
        _ => SiteEvent::Leave { at, is_killed: random.one_in(2), is_noticed: random.one_in(2) },
    }
}
