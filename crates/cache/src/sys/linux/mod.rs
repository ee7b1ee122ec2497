//! The calls that only Linux offers.
pub(crate) mod ballast;
pub(crate) mod huge_pages;
mod mapping;
pub(crate) mod page_cache;
pub(crate) mod page_map;
pub(crate) mod residency;
pub(crate) mod ring;
pub(crate) mod schedule;
pub(crate) mod send;
