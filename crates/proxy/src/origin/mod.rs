//! Where a request goes: to the servers of its route, to an origin of its own, or to another member.
pub(crate) mod membership;
pub(crate) mod outages;
pub(crate) mod peers;
pub(crate) mod response;
pub(crate) mod service;
pub(crate) mod verdict;
