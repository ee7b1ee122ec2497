//! The ways by which [`straightway_artifacts::warm`] reaches a node: the command's over HTTP, and the node's own in process.
mod in_process;
mod remote;
mod time;

pub(crate) use in_process::InProcess;
pub(crate) use remote::HttpTransport;
pub(crate) use time::keep_time;
