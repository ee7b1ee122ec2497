//! Installs, starts and measures the servers of the benchmarks in `bin/`.
pub mod group;
pub mod hub;
pub mod install;
pub mod load;
pub mod model;
pub mod options;
pub mod processes;
mod scratch;
pub mod sys;
pub mod traffic_server;

pub use scratch::folder;

/// The node that is measured: the release build, unless `STRAIGHTWAY` names another binary.
pub fn straightway() -> String {
    std::env::var("STRAIGHTWAY").unwrap_or_else(|_| {
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/release/straightway").into()
    })
}
