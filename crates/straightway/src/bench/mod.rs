//! A load generator that sends requests to a node over keep-alive connections, and measures throughput and latency.
mod latency;
mod plan;
mod run;

pub use latency::Latencies;
pub use plan::{Mix, Options, Until};
pub use run::{Bench, Live, Outcome, Side};
