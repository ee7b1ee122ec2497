//! The HTTP client of the commands (`put`, `get` and others). Also usable as a library.
mod connection;
mod error;
mod feed;
mod kept;
mod message;
mod pinned;
mod place;
mod transfer;
mod trust;
mod url;

pub(crate) use connection::extract_error_detail;
pub use connection::{Body, Client, Reply};
pub use error::ClientError;
pub use feed::FeedClient;
pub use kept::{Answered, Kept};
pub use message::{FeedMessage, FeedView};
pub use transfer::{
    Fetched, Progress, PutOptions, STANDARD_OUTPUT, digest_of_file, fetch_to_file, fetch_to_writer,
    put_file, put_stdin,
};
pub(crate) use transfer::{download_to_file, download_to_writer, open_locked, with_suffix};
pub(crate) use url::{address_of, admin_url_of, authority_of, is_https};
