//! The `straightway` program: parses its arguments, runs one command, and turns the outcome into an exit code.
#![forbid(unsafe_code)]
use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Replaces glibc's allocator, which spends a quarter of a proxied request's CPU time on a few large allocations.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    // Limit huge pages, because cache misses make the allocator acquire and release memory constantly. The kernel would zero 2 MiB for
    // every 64 KiB needed, which takes a third of a miss's CPU time. An error is ignored, since it only costs speed.
    let _ = straightway_cache::limit_huge_pages();
    straightway::cli::main()
}
