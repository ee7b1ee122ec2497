//! Helpers for the tests of all crates. Nothing here is shipped: crates name it as a dev-dependency by its path, without a
//! version, so that `cargo package` leaves it out.
//!
//! It depends on no crate of the workspace, and on no other one unless a feature asks for it. Crates with few dependencies
//! keep quick tests that way.
#![allow(
    clippy::expect_used,
    clippy::missing_panics_doc,
    clippy::unwrap_used,
    reason = "a test that cannot go on says so"
)]
mod allocations;
mod bodies;
mod crash;
#[cfg(unix)]
mod disk;
pub mod http;
#[cfg(feature = "servers")]
mod node;
#[cfg(feature = "servers")]
pub mod origin;
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "two system calls, which std does not wrap")]
mod pages;
mod ports;
mod processes;
mod random;
mod rounds;
#[cfg(unix)]
mod undo;
mod waiting;

pub use allocations::{CountingAllocator, Watch, allocations, allocations_and_bytes, peak_bytes};
pub use bodies::DescribedBody;
pub use crash::{crash_image, restore_image};
#[cfg(unix)]
pub use disk::Disk;
#[cfg(feature = "servers")]
pub use node::Node;
#[cfg(target_os = "linux")]
pub use pages::{drop_pages, flip_on_disk, offset_from, offset_of};
#[cfg(feature = "servers")]
pub use ports::HeldPort;
pub use ports::quiet_port;
pub use processes::{Process, built_program, process_status};
pub use random::{Random, random_bytes};
pub use rounds::{rounds, skips_long_test};
#[cfg(unix)]
pub use undo::Undo;
pub use waiting::{EVENT_TIMEOUT, PATIENCE, holds_within, wait_until};
#[cfg(feature = "tokio")]
pub use waiting::{until, within};
