//! The hub's paths, lists, large files and records.
mod preset;
