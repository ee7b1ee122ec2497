//! What only a hub of models and datasets does: commits, their lists of files, and the rights to them.
//!
//! [`resolve`] derives a file's further name entries from its first one, as far as [`permit`] allows.
mod aliases;
mod buckets;
mod commit_pins;
mod document_reader;
mod documents;
mod facts;
mod fallbacks;
mod list_check;
mod list_prefetch;
mod list_table;
mod lists;
mod own_model;
mod page_spans;
mod paths_info;
mod permit;
mod present_names;
mod reader;
mod resolve;
mod xet;

pub use self::buckets::StoredFileFilter;
pub(crate) use self::buckets::{BucketReader, requested_path};
pub use self::commit_pins::{CommitPins, PinError};
pub use self::document_reader::DocumentError;
pub(crate) use self::fallbacks::ModelFallbacks;
pub(crate) use self::list_check::ListCheck;
pub(crate) use self::own_model::{OwnModel, read_query};
pub use self::page_spans::{PageSpan, PageSpanCache};
pub(crate) use self::permit::{HubAccess, is_large_file};
pub(crate) use self::reader::{Hub, HubReader};
pub(crate) use self::resolve::Resolution;
pub(crate) use self::xet::service::{XetService, xet_request};
