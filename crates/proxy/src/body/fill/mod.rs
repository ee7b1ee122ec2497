//! Downloads large bodies, which are stored as a head and fixed-size slices. One shared download, the *fill*, fetches the missing slices
//! for all readers.
//!
//! Only the head is stored under the response's key. Each slice is committed separately under its own key, so a partial download survives a
//! restart. A safe validator ensures that all slices belong to one version.
//!
//! ```text
//!   reader --> interest --> driver --> request (one for each slice, and the stream) --> body_writer
//!                              +-----> digest (hashes the slices in order)
//! ```
//!
//! A reader joins the fill only if a slice is missing or unverified. Its *interest* is the range of slices that it has yet to read. An
//! interest in a whole body remains after the client disconnects. The origin's first response, the *stream*, supplies consecutive slices
//! until it reaches one that a range request has already fetched.
//!
//! A reader of the whole body withholds the last bytes until the digest matches, and the delivered bytes have the same CRC-32C as the
//! hashed bytes. The head records when the newest verified slice was stored, so a slice that is fetched again later counts as unverified.
mod digest;
mod driver;
pub(crate) mod error;
mod interest;
pub(crate) mod reader;
mod request;

pub(crate) use interest::{FillRegistration, begin, has_space_for_transient};
