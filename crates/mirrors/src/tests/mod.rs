//! The helpers that the unit tests of the kinds share with the tests in `tests/mirrors`.
#![allow(dead_code, reason = "some serve only the tests in `tests/mirrors`")]

#[path = "../../tests/mirrors/any_package.rs"]
pub(crate) mod any_package;
#[path = "../../tests/mirrors/archives.rs"]
pub(crate) mod archives;
#[path = "../../tests/mirrors/made_pages.rs"]
pub(crate) mod made_pages;
#[path = "../../tests/mirrors/packing.rs"]
pub(crate) mod packing;
#[path = "../../tests/mirrors/records.rs"]
pub(crate) mod records;
#[path = "../../tests/mirrors/release_tables.rs"]
pub(crate) mod release_tables;
#[path = "../../tests/mirrors/table.rs"]
pub(crate) mod table;
