//! The presets, digests and documents, through the crate's interface.
#![allow(clippy::unwrap_used, reason = "a helper that fails is a failed test")]

mod any_package;
mod archives;
mod bundle_limits;
mod bundles;
mod digests;
mod entries;
mod every_kind;
mod filter;
mod labels;
#[allow(dead_code, reason = "the unit tests of the kinds share it")]
mod made_pages;
mod memory;
mod names;
mod packages;
mod packing;
mod page_writer;
mod read_only;
mod records;
mod registries;
mod release_tables;
mod releases;
mod rewriter;
#[allow(dead_code, reason = "the unit tests of the kinds share it")]
mod table;
mod ties;
mod version_rules;
