//! Sends requests upstream: to the route's origin servers, to a request-specific origin such as a mirror's, or to another member.
pub(crate) mod accounts;
pub(crate) mod error;
pub(crate) mod hidden_failures;
pub(crate) mod membership;
pub(crate) mod outages;
pub(crate) mod peers;
pub(crate) mod response;
pub(crate) mod service;
pub(crate) mod source;
pub(crate) mod verdict;
