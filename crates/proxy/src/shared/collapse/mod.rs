//! Request collapsing: clients that want the same response share one request to the origin.
pub(crate) mod budget;
pub(crate) mod hints;
pub(crate) mod in_flight;
