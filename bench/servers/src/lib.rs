//! Installs, starts and measures the servers of the benchmarks in `bin/`.
pub mod group;
pub mod install;
pub mod load;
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

/// Reads a size such as `64MiB` or `4GiB`.
pub fn size_in_bytes(text: &str) -> Option<u64> {
    let in_unit =
        |(unit, shift)| Some(u64::from(text.strip_suffix(unit)?.parse::<u32>().ok()?) << shift);
    [("MiB", 20), ("GiB", 30)].into_iter().find_map(in_unit).filter(|bytes| *bytes > 0)
}
