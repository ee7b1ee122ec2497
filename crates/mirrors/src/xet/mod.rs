//! Serves ordinary cached files over Xet, the protocol that the Hugging Face client uses for very large files.
//!
//! ```text
//!   HEAD of the file --> token --> reconstruction (a list of terms) --> each term, in chunks
//! ```
mod file;
mod layout;
mod request;

pub use file::{HIDE_XET, XET_FROM, XetFile, announce_xet};
pub use layout::{TermLayout, XET_CHUNK_BYTES, chunk_header};
pub use request::{XET_FOLDER, XetRequest, XetRevision};
