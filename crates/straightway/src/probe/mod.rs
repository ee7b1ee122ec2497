//! Measures a UDP path between two machines: the path MTU, and the loss, reordering, latency and throughput for each packet size.
//!
//! A probe is an overlay heartbeat, padded to the measured size. The reply is never longer than the probe, so a listener cannot
//! be abused to amplify traffic to a third party.
mod listen;
mod run;
mod socket;
mod tally;

pub use listen::listen;
pub use run::{Options, Report, SizeReport, probe};
pub use socket::{MIN_PROBE, ProbeError};
pub use tally::{RoundTrips, Tally};
