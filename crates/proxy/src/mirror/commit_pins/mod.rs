//! Keeps a branch at one commit for each reader, because S3 clients send no condition with their ranges.
mod commit;
mod service;
mod table;
#[cfg(test)]
mod tests;

pub use commit::Commit;
pub use service::{CommitPins, PinError};
pub use table::PinName;
