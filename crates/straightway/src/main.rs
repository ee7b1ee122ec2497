//! The `straightway` program: parses its arguments, runs one command, and turns the outcome into an exit code.
#![forbid(unsafe_code)]
use std::process::ExitCode;

use mimalloc::MiMalloc;

/// Replaces glibc's allocator, which spends a quarter of a proxied request's CPU time on a few large allocations.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    // Bodies of misses make the allocator take memory from the system and return it all the time. In huge pages, the system would clear
    // 2 MiB for each 64 KiB that is needed: a third of a miss's processor time. An error leaves a slower program.
    let _ = straightway_cache::limit_huge_pages();
    straightway::cli::main()
}
