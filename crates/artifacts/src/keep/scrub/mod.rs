//! Verifies kept (eviction-protected) files by reading them from disk, so that damage is found while an intact replica still exists. The
//! cache drops a damaged object. The [watch](mod@super::watch) task then reports and repairs it like any other lost file.
//!
//! | file | job |
//! |---|---|
//! | `scrubber.rs` | [`Scrubber`]: finds the objects that are due, and reads them |
//! | `schedule.rs` | when an object is due, and how long to rest for the sake of clients. It does no I/O, and reads no clock |
//! | `checks.rs` | when each object was last read back, in memory and in the data folder |
mod checks;
mod schedule;
mod scrubber;

pub(super) use schedule::MAX_ROUND_TIME;
pub(super) use scrubber::Scrubber;
