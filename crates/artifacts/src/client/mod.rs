//! Sends the requests of real clients to a node, for [`warm`](crate::warm). Each family uses it to list the responses that a target needs.
pub(crate) mod carry_over;
pub(crate) mod error;
pub(crate) mod hash_check;
pub(crate) mod indexes;
pub(crate) mod listing;
pub(crate) mod observer;
pub(crate) mod platform;
pub(crate) mod requests;
pub(crate) mod retry;
pub(crate) mod selection;
pub(crate) mod target;
pub(crate) mod transport;
