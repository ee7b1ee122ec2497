//! Serves ordinary cached files over Xet, the protocol that the Hugging Face client uses for very large files.
//!
//! ```text
//!   HEAD of the file --> token --> reconstruction (a list of terms) --> each term, in chunks
//! ```
mod file;
mod layout;
mod request;

pub use file::{HIDE_XET, XET_THRESHOLD_BYTES, XetFile, announce_xet};
pub use layout::{XET_CHUNK_BYTES, XetTermLayout, chunk_header};
pub use request::{XET_FOLDER, XetRequest, XetRevision};
