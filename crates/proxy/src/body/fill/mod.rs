//! Large bodies: a head and fixed slices, of which one fill fetches the missing ones for all readers.
//!
//! The key of the response leads to its head alone. Each slice is an object with a key of its own and is committed by itself, so what was
//! fetched outlasts the process. A safe validator ensures that all slices belong to one version.
//!
//! ```text
//!   reader --> interest --> driver --> request (one for each slice, and the stream) --> body_writer
//!                              +-----> digest (hashes the slices in order)
//! ```
//!
//! A reader joins the fill only if a slice is missing or unverified. Its *interest* is the range of slices that it has yet to read, and
//! the interest in a whole body outlives its client. The first response, the *stream*, takes one slice after the other until a range
//! request has brought its next one.
//!
//! A reader of the whole body withholds its last bytes until the digest is right and its own CRC-32C equals that of the hashed bytes.
//! The head records until when the checked slices were stored, so a slice that is fetched again counts as unverified.
mod digest;
mod driver;
pub(crate) mod error;
mod interest;
pub(crate) mod reader;
mod request;

pub(crate) use interest::{FillEnrolment, begin, has_room_for_transient};
