//! Request collapsing: clients that want the same response share one request to the origin.
pub(crate) mod body;
pub(crate) mod budget;
pub(crate) mod hints;
pub(crate) mod in_flight;
pub(crate) mod purge_mark;
pub(crate) mod shared_body;
