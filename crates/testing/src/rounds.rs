//! How often the slowest tests repeat their work, and whether they run.

/// `full` under `cargo xtask test --all`, which sets `STRAIGHTWAY_ALL`, and otherwise `usual`.
pub fn rounds<T>(usual: T, full: T) -> T {
    if std::env::var_os("STRAIGHTWAY_ALL").is_some() { full } else { usual }
}

/// Whether a test that only `cargo xtask test --all` runs must return now. If so, this prints its `SKIP` line.
pub fn skips_long_test() -> bool {
    let is_skipped = rounds(true, false);
    if is_skipped {
        println!("SKIP long test: it needs --all");
    }
    is_skipped
}
