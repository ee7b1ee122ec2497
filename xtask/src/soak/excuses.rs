//! The reasons for which a failed request is no violation, and how often each may apply.
//!
//! A reason that applies far more often than usual hides a fault of the node.

/// Times that any excuse may apply in addition to its share, so that one burst does not fail a short run.
const BURST: u64 = 10;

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
    /// Its name in the report, and the percentage of all requests to which it may apply.
    fn rule(self) -> (&'static str, u64) {
        match self {
            Self::NodeInTrouble => ("errors while a node was down or stopped", 15),
            Self::OriginFailed => ("errors after a failure of the origin", 3),
            Self::FileChanged => ("cuts of misses and slices whose file had changed", 1),
            Self::MemberLost => ("cuts that could not be resumed after the loss of a member", 1),
            Self::NoMajority => ("refusals of the cluster", 2),
            Self::SlowDisk => ("refusals because of a slow disk", 2),
        }
    }

    pub(super) fn name(self) -> &'static str {
        self.rule().0
    }

    /// How often it may apply in a run with this number of requests.
    pub(super) fn limit(self, requests: u64) -> u64 {
        BURST + requests * self.rule().1 / 100
    }
}
