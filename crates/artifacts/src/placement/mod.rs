//! Which voters hold the replicas of each kept file, and what a member therefore protects. It does no I/O.
mod claims;
mod plan;

pub(crate) use claims::{MemberClaims, StemClaim};
pub(crate) use plan::{MAX_WHOLE_BYTES, Placement, Voter, VoterPresence, WantedStems, at_offset};
