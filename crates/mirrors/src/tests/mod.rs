//! The helpers that the unit tests of the kinds share with the tests in `tests/mirrors`.
#![allow(dead_code, reason = "some serve only the tests in `tests/mirrors`")]

#[path = "../../tests/mirrors/table.rs"]
pub(crate) mod table;
