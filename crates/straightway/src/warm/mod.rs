//! Transports for [`straightway_artifacts::warm`]: HTTP for the `warm` command, and direct calls for jobs that run inside the node.
mod in_process;
mod remote;
mod time;

pub(crate) use in_process::InProcessTransport;
pub(crate) use remote::HttpTransport;
pub(crate) use time::{minutes_warning, parse_keep_time};
