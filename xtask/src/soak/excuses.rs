//! The reasons for which a failed request is no violation, and how often each may apply.
//!
//! A reason that applies far more often than usual hides a fault of the node. Each limit is a share of the events that can cause such a
//! failure, because a busy machine changes the number of these events and that of all requests in different directions.

/// Times that any excuse may apply in addition to its share, so that one burst does not fail a short run.
const BURST: u64 = 20;

/// The name of the counter of all requests. The limits refer to this counter and the following ones.
pub(super) const REQUESTS: &str = "requests";
pub(super) const CONTROL_REQUESTS: &str = "requests for purges and own objects";
pub(super) const ORIGIN_FAILURES: &str = "failures of the origins";
pub(super) const OVERTAKEN: &str = "downloads of a version that was replaced by their end";
pub(super) const AT_RISK: &str =
    "downloads that could not be resumed while a member was in trouble";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    NodeInTrouble,
    OriginFailed,
    FileChanged,
    MemberLost,
    NoMajority,
    SlowDisk,
}

impl Excuse {
    /// The excuse's name in the report, the counter of its causes, and the percentage of them to which it may apply.
    fn rule(self) -> (&'static str, &'static str, u64) {
        match self {
            // A refused connection does not count, so each trouble fails a few requests of each client, however long it lasts.
            Self::NodeInTrouble => ("errors while a node was down or stopped", REQUESTS, 15),
            // A failure seldom reaches more than one client, and most reach none because the node resumes or repeats the request.
            Self::OriginFailed => ("errors after a failure of the origin", ORIGIN_FAILURES, 100),
            // Only those are cut that lose their source as well.
            Self::FileChanged => {
                ("cuts of misses and slices whose file had changed", OVERTAKEN, 25)
            }
            Self::MemberLost => {
                ("cuts that could not be resumed after the loss of a member", AT_RISK, 25)
            }
            // The machine causes these. The cluster gets half of these requests, and may refuse every second one.
            Self::NoMajority => ("refusals of the cluster", CONTROL_REQUESTS, 25),
            Self::SlowDisk => ("refusals because of a slow disk", CONTROL_REQUESTS, 25),
        }
    }

    pub(super) fn name(self) -> &'static str {
        self.rule().0
    }

    /// How often the excuse may apply in a run. `count` gives the value of a counter.
    pub(super) fn limit(self, count: impl Fn(&str) -> u64) -> u64 {
        let (_, causes, percent) = self.rule();
        BURST + count(causes) * percent / 100
    }
}
