//! Reasons to refuse a datagram.

/// Why a datagram on the heartbeat socket was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Reject {
    /// The datagram has the length of neither a heartbeat nor a reply.
    Length,
    /// The datagram is of another version of the format.
    Version,
    /// The datagram names this node as its sender.
    Reflected,
    /// The datagram's sender ID is not a known peer.
    Unknown,
    /// The datagram cannot be authenticated, because this node has no shared secret with its sender yet.
    Unkeyed,
    /// The datagram's authentication code is wrong.
    Forged,
    /// The datagram is a replay, or its counter is too old for the replay check.
    Replayed,
    /// The datagram is authentic, but is not a valid heartbeat or reply.
    Malformed,
    /// The datagram is authentic, but its source or destination address is unknown or inconsistent with its sender.
    Misaddressed,
    /// The datagram is a reply that matches no outstanding heartbeat, or that arrived after the timeout.
    Unasked,
    /// Relaying the datagram would exceed the hop limit.
    TooFar,
    /// The datagram could not be relayed, because there is no route to its destination or this tick's relay limit is reached.
    NoWay,
}

impl Reject {
    /// All reasons for rejecting a datagram.
    pub const ALL: [Self; 12] = [
        Self::Length,
        Self::Version,
        Self::Reflected,
        Self::Unknown,
        Self::Unkeyed,
        Self::Forged,
        Self::Replayed,
        Self::Malformed,
        Self::Misaddressed,
        Self::Unasked,
        Self::TooFar,
        Self::NoWay,
    ];

    /// The reason's name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Length => "length",
            Self::Version => "version",
            Self::Reflected => "reflected",
            Self::Unknown => "unknown",
            Self::Unkeyed => "unkeyed",
            Self::Forged => "forged",
            Self::Replayed => "replayed",
            Self::Malformed => "malformed",
            Self::Misaddressed => "misaddressed",
            Self::Unasked => "unasked",
            Self::TooFar => "too_far",
            Self::NoWay => "no_way",
        }
    }
}

/// How many datagrams were refused, by reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rejected([u64; Reject::ALL.len()]);

impl Rejected {
    pub(super) fn count(&mut self, reason: Reject) {
        self.0[reason as usize] += 1;
    }

    /// Returns the number of datagrams that were rejected for `reason`.
    pub fn of(&self, reason: Reject) -> u64 {
        self.0[reason as usize]
    }

    /// Returns the total number of rejected datagrams.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }
}
