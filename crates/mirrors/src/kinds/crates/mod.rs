//! Cargo's sparse registries.
mod paths;
pub(crate) mod preset;
mod table;
