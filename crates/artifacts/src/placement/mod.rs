//! Assigns the replicas of kept files to voters, and derives what each member must protect from eviction. It does no I/O.
mod claims;
mod plan;

pub(crate) use claims::{MemberClaims, StemClaim};
pub(crate) use plan::{
    MAX_UNSPLIT_BYTES, Placement, Voter, VoterReachability, WantedStems, extent_at,
};
