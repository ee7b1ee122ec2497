//! Pins a branch to one commit per client. S3 clients send unconditional range requests, and could otherwise mix bytes from two commits.
mod service;
mod table;

#[cfg(test)]
mod tests;

pub use service::{CommitPins, PinError};
