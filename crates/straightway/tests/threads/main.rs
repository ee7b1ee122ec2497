//! What the threads of a node allocate and read, counted by their names.
#![allow(clippy::expect_used, clippy::unwrap_used, reason = "a test that cannot go on says so")]
mod cold_reads;
mod hit_allocations;
mod proxy_allocations;
mod pull_memory;
#[path = "../support/mod.rs"]
mod support;

use straightway_testing::CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator::for_threads("net-");

/// Each node has threads with the same names.
static ONE_AT_A_TIME: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
