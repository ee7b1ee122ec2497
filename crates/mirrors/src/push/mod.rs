//! Pushes by the OCI distribution specification 1.1: what their requests mean, and how they are answered.
mod error;
mod image;
mod request;
#[cfg(test)]
mod tests;
mod upload;

pub use error::{PushError, error_document};
pub use image::{MAX_MANIFEST_BYTES, PushedImage};
pub use request::{PushAction, PushRequest, Reference};
pub use upload::Upload;
