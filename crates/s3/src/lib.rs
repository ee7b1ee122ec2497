//! The server's side of the read-only S3 protocol, without I/O or a clock. Internal to straightway.
//!
//! [`Signature`] authenticates a request, and [`Operation`] says what it asks for. An [`ObjectKey`] names a file of a model. For a listing,
//! [`PrefixScope`] determines which models can match, and a [`Pager`] builds one page of their files. All failures are reported as an
//! [`S3Error`].
#![forbid(unsafe_code)]
mod answer;
mod error;
mod key;
mod listing;
mod operation;
mod pager;
mod query;
mod signature;
mod xml;

pub use answer::{BucketProbe, bucket_list, object_etag, object_list};
pub use error::{ErrorCode, S3Error};
pub use key::{ModelFolder, ObjectKey, PrefixScope};
pub use listing::ListRequest;
pub use operation::{ObjectRequest, Operation};
pub use pager::{FileInfo, ListEntry, Page, Pager};
pub use signature::Signature;
