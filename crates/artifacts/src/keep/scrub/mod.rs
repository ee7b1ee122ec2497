//! Reads kept files back from the disks, so that damage is found while a sound replica exists. The cache drops a damaged object, and the
//! [watch](mod@super::watch) then reports and mends that like any other loss.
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
