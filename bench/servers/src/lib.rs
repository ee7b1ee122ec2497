//! Installs, starts and measures the servers of the benchmarks in `bin/`.
pub mod group;
pub mod install;
pub mod processes;
pub mod sys;
pub mod traffic_server;

use tempfile::TempDir;

/// The node that is measured: the release build, unless `STRAIGHTWAY` names another binary.
pub fn straightway() -> String {
    std::env::var("STRAIGHTWAY").unwrap_or_else(|_| {
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/release/straightway").into()
    })
}

/// An empty folder on the disk of the repository. The system's folder for temporary files may be in memory.
pub fn folder() -> TempDir {
    TempDir::new_in(env!("CARGO_MANIFEST_DIR")).expect("a folder")
}
