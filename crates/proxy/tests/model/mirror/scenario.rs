//! What a scenario needs beyond a plain one to run behind a mirror.
use std::time::Duration;

use straightway_testing::Random;

use crate::scenario::{
    Client, Condition, Fault, Pace, Resource, Scenario, Scope, Step, Store, Then, User, Validator,
    Vary, Wants, below, sometimes,
};

/// Longest body. Each request for it costs a hash at the service.
const MAX_BODY_BYTES: usize = 1_200_000;
const PUBLIC_URLS: [Option<&str>; 4] = [
    None,
    Some("http://model.example/one"),
    Some("http://model.example/one"),
    Some("https://other.example/two/levels"),
];

#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "a scenario chooses each apart from the others")]
pub(super) struct Mirror {
    pub(super) kind: Kind,
    /// Whether the files lie on the second server, behind signatures.
    pub(super) redirects: bool,
    /// The requests after which a signature expires.
    pub(super) signature_uses: usize,
    pub(super) is_private: bool,
    /// Whether the route's `ttl` is zero.
    pub(super) always_asks: bool,
    /// One bit for each download, in their order: whether it has a wrong byte.
    pub(super) flips: u64,
    /// Whether the index has the bytes of the resource in a comment, and an `ETag` only if the resource has one.
    pub(super) has_long_index: bool,
}

/// A preset for each way to a body.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Kind {
    /// Names, and bodies under their digest.
    HuggingFace,
    /// The digest is in a rewritten index.
    PyPi,
    /// The digest is in a header.
    Maven,
    /// No digest.
    GitHub,
}

impl Mirror {
    /// Puts the scenario of a seed behind a mirror.
    pub(super) fn generate(scenario: Scenario, seed: u64) -> (Self, Scenario) {
        let random = &mut Random::new(!seed);
        let (mirror, mut scenario) = Self::around(scenario, random);
        for (step, _) in &mut scenario.steps {
            let Step::Start(client) = step else { continue };
            client.public_url = random.one_of(&PUBLIC_URLS);
        }
        (mirror, scenario)
    }

    /// As [`Self::generate`], but all clients ask for the index, and many have a copy that may be from another address.
    pub(super) fn generate_pages(scenario: Scenario, seed: u64) -> (Self, Scenario) {
        let random = &mut Random::new(seed.rotate_left(32));
        let (mirror, mut scenario) = Self::generate(scenario, seed);
        // A page cannot be resumed, so a failure would excuse its clients.
        scenario.faults.retain(|fault| !fault.is_failure());
        for (step, _) in &mut scenario.steps {
            let Step::Start(client) = step else { continue };
            client.is_abroad = true;
            client.wants = sometimes(random, 8, &[Wants::Head], client.wants);
            client.condition = sometimes(random, 2, &[Condition::HasLastCopy], client.condition);
        }
        (Self { kind: Kind::PyPi, ..mirror }, scenario)
    }

    /// Crowds that wait for a long page, which arrives slowly and changes between them. Some of their clients pause or leave.
    pub(super) fn generate_crowds(seed: u64) -> (Self, Scenario) {
        let random = &mut Random::new(seed);
        let mirror = Self {
            kind: Kind::PyPi,
            redirects: false,
            signature_uses: 1,
            is_private: false,
            always_asks: random.one_in(2),
            flips: 0,
            has_long_index: true,
        };
        let resource = Resource {
            // Only the longest page leaves the compressor before its end.
            len: random.one_of(&[3000, 3000, 12_000, 40_000, 200_000]),
            validator: random.one_of(&[Validator::Strong, Validator::None]),
            framing: Resource::generate(random).framing,
            ..Resource::PLAIN
        };
        let mut steps = Vec::new();
        let mut faults = Vec::new();
        for _ in 0..=below(random, 3) {
            let at = below(random, 8);
            faults.push(sometimes(random, 4, &[Fault::None, Fault::HoldHead], Fault::Hold(at)));
            for _ in 0..2 + below(random, 4) {
                let offset = below(random, resource.len);
                let paces = [Pace::PausesAt(0), Pace::PausesAt(offset), Pace::LeavesAt(offset)];
                let client = Client {
                    is_abroad: true,
                    public_url: sometimes(random, 3, &PUBLIC_URLS, PUBLIC_URLS[1]),
                    pace: sometimes(random, 3, &paces, Pace::Fast),
                    ..Client::PLAIN
                };
                let soon = Then::Turns(random.below(8));
                steps.push((Step::Start(client), sometimes(random, 3, &[soon], Then::Settle)));
                if random.one_in(3) {
                    let events = [Step::Leave, Step::Leave, Step::Resume, Step::Pass(1200)];
                    steps.push((random.one_of(&events), Then::Settle));
                }
            }
            let purge = Step::Purge(Scope::Prefix);
            let endings = [Step::Change, purge, Step::Wait, Step::Release];
            steps.extend(endings.into_iter().filter_map(|step| {
                let is_taken = random.one_in(if step == Step::Wait { 4 } else { 2 });
                is_taken.then_some((step, Then::Settle))
            }));
        }
        if random.one_in(20) {
            faults[0] = Fault::Cut(below(random, 8));
        }
        let mut scenario = Scenario::new(resource, Store::Roomy, faults, steps);
        scenario.link.slice_time = Duration::from_millis(random.one_of(&[0, 0, 200, 400]));
        (mirror, scenario)
    }

    /// As [`Self::generate`], with signatures that may serve several ranges.
    pub(super) fn generate_fill(scenario: Scenario, seed: u64) -> (Self, Scenario) {
        let random = &mut Random::new(!seed);
        let (mirror, scenario) = Self::around(scenario, random);
        (Self { signature_uses: random.one_of(&[1, 16, 16, usize::MAX]), ..mirror }, scenario)
    }

    fn around(mut scenario: Scenario, random: &mut Random) -> (Self, Scenario) {
        let kind = random.one_of(&[Kind::HuggingFace, Kind::HuggingFace, Kind::PyPi, Kind::Maven]);
        let kind = sometimes(random, 6, &[Kind::GitHub], kind);
        let mirror = Self {
            kind,
            redirects: !random.one_in(4),
            signature_uses: 1,
            is_private: random.one_in(3),
            always_asks: random.one_in(2),
            flips: if kind != Kind::GitHub && random.one_in(3) { 1 + random.below(7) } else { 0 },
            has_long_index: false,
        };
        // A file of a registry has the same bytes for all, and its validators do not lie.
        let resource = &mut scenario.resource;
        resource.vary = Vary::None;
        resource.is_personal = false;
        resource.len = resource.len.min(MAX_BODY_BYTES);
        if resource.validator == Validator::Weak {
            resource.validator = Validator::Strong;
        }
        // The responses that take the memory have paths that a mirror does not store.
        if scenario.store == Store::NoMemory {
            scenario.store = Store::Full;
        }
        for (step, _) in &mut scenario.steps {
            let Step::Start(client) = step else { continue };
            if mirror.is_private {
                let readers = [User::BearerA, User::BearerB];
                let reader = random.one_of(&readers);
                client.user = sometimes(random, 3, &[client.user, User::Signed], reader);
            }
            // Without a safe validator, a client that pauses may hold back the others, which the plain model judges.
            if !resource.validator.is_safe() && matches!(client.pace, Pace::PausesAt(_)) {
                client.pace = Pace::Fast;
            }
        }
        (mirror, scenario)
    }

    /// Whether the service lets a user read while it has this version. The second reader loses access with the first change.
    pub(super) fn lets_read(self, user: User, version: usize) -> bool {
        !self.is_private || user == User::BearerA || user == User::BearerB && version == 0
    }

    pub(super) fn wants_index(self, client: &Client) -> bool {
        self.kind == Kind::PyPi && client.is_abroad
    }
}
