//! Large bodies: a head and fixed slices, of which one fill fetches the missing ones for all readers.
//!
//! The key of the response leads to its head alone. Each slice is an object with a key of its own and is committed by itself, so what was
//! fetched outlasts the process. A safe validator ensures that all slices belong to one version.
//!
//! ```text
//!   reader --> interest --> driver --> request (one for each slice, and the stream) --> body_writer
//!                              +-----> digest (hashes the slices in order)
//! ```
mod digest;
mod driver;
mod interest;
pub(crate) mod reader;
mod request;

pub(crate) use interest::{Enrolment, begin};
