//! The hub's paths, lists, large files and records.
mod lists;
mod preset;
mod record;
mod xet;
