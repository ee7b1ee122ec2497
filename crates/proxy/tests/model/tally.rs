//! Counts over many runs. An excuse that applies often hides a fault, and a situation that never arises is not tested.
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// Runs with an excuse that are allowed beyond its share, so that a short series does not fail by chance.
const SPARE_RUNS: u64 = 3;
/// A series of this many runs must meet each situation.
const LONG_SERIES: u64 = 60;

/// Why the oracle lets a run pass that breaks a promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Excuse {
    /// The origin has failed more often than a download must survive.
    ManyFailures,
    /// Other clients have taken all the transfers that the origin allows.
    Crowded,
    /// Other clients have taken all turns of the server that has the right tag.
    Unlucky,
    /// A response broke off, and no request names its rest.
    NotResumable,
    /// The origin no longer has the version.
    Replaced,
    /// The origin's weak tag calls other bytes the same.
    WeakTag,
    /// The cache has refused a store although nothing pins its space.
    LackedSpace,
    /// A mirror's service has failed before the response began.
    FailedService,
    /// A mirror's service has sent a wrong byte.
    WrongByte,
    /// The clock has run on while the threads of the cache got no processor, so a mirror has stopped waiting for its service.
    Impatient,
}

impl Excuse {
    /// The most runs in a thousand to which it may apply.
    fn limit(self) -> u64 {
        match self {
            Self::LackedSpace | Self::Unlucky | Self::WeakTag | Self::Crowded | Self::Impatient => {
                5
            }
            Self::ManyFailures => 10,
            Self::NotResumable => 50,
            Self::Replaced => 60,
            Self::FailedService => 100,
            Self::WrongByte => 250,
        }
    }
}

/// What the scenarios of a series are meant to bring about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Situation {
    RangesBesideWholeResponse,
    RepeatedStraggler,
    ThrottledRange,
    ChangeBetweenRanges,
    RangeAfterRestart,
    RenewedSignature,
    CrashDuringFill,
    LostSlice,
    /// An owner is asked that has not applied a purge, and another member has.
    LaggingOwner,
    /// A member is asked that has missed a purge which was answered.
    MissedPurge,
    /// A client behind a reverse proxy gets a 304.
    ConfirmedPublicCopy,
    /// Two clients that have waited for one download get the same compressed copy in memory.
    SharedPublicCopy,
    /// A page with public links takes so long that it is compressed for its client alone.
    StreamedPublicCopy,
    /// A client leaves while it waits for a page with public links, and a later one gets that page.
    AbandonedPublicCopy,
    /// The page changes while a client waits for it with public links.
    OutdatedPublicCopy,
    /// A bucket's 403 for a project that it has never had becomes a 404.
    UnknownProject,
    /// A bucket's 403 for a project that the node knows reaches a client without a login.
    ClosedProject,
    /// A bucket's 403 becomes a 404, because the node has forgotten the project.
    PurgedProject,
}

/// The counts of one series of runs.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    runs: u64,
    /// The excuses of the current run.
    current: RefCell<BTreeSet<Excuse>>,
    excuses: BTreeMap<Excuse, u64>,
    situations: BTreeMap<Situation, u64>,
}

impl Tally {
    /// Counts the first excuse that holds. Returns whether there is one.
    pub(crate) fn excuses(&self, candidates: &[(Excuse, bool)]) -> bool {
        let first = candidates.iter().find(|(_, holds)| *holds);
        self.current.borrow_mut().extend(first.map(|(excuse, _)| *excuse));
        first.is_some()
    }

    pub(crate) fn end_run(&mut self, situations: impl IntoIterator<Item = Situation>) {
        self.runs += 1;
        for excuse in self.current.take() {
            *self.excuses.entry(excuse).or_default() += 1;
        }
        for situation in situations {
            *self.situations.entry(situation).or_default() += 1;
        }
    }

    /// Fails if an excuse is above its limit, or if one of these situations is missing.
    pub(crate) fn check(&self, expected: &[Situation]) {
        let Self { runs, excuses, situations, .. } = self;
        println!("{runs} runs, excuses: {excuses:?}, situations: {situations:?}");
        for (excuse, count) in excuses {
            let limit = SPARE_RUNS + runs * excuse.limit() / 1000;
            assert!(*count <= limit, "{excuse:?} excuses {count} of {runs} runs, and may {limit}");
        }
        for situation in expected.iter().filter(|_| *runs >= LONG_SERIES) {
            assert!(situations.contains_key(situation), "no run has met {situation:?}");
        }
    }
}
