//! What stands in for Raft and QUIC: a list as the log, and a seed that delays and loses calls.
pub(crate) mod breakpoint;
pub(crate) mod link;
pub(crate) mod log;
