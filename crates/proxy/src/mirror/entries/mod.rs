//! The entries of the cache and the records of the ledger, as one client may read them: keys, stored headers, and readers.
//!
//! Model files, image files, and any file requested with credentials use two cache entries. The *name* is a bodiless response that says
//! which body these credentials may read, and the *body* is shared among names. The credentials are hashed into the name's key (`keys.rs`).
//! A name comes from an origin's response or an import, so knowing a digest is not enough to read a body.
mod cache;
pub(crate) mod coding;
mod early_bodies;
pub(super) mod fields;
mod former_scope;
pub(crate) mod keys;
mod links;
mod media_type;
pub(super) mod previous_version;
mod reader;
mod records;
mod result_cache;
mod step_source;
mod table_cache;

pub(crate) use self::cache::{MirrorEntries, stopped_error};
pub(crate) use self::early_bodies::{EarlyBodies, EarlyBody, WHOLE_RANGE, early_key};
pub(crate) use self::former_scope::readable_former_key;
pub(crate) use self::links::link_map;
pub(crate) use self::media_type::{ACCEPT_TABLE, HTML, is_html};
pub(crate) use self::reader::{
    MAX_PREFETCH_BYTES, MirrorReader, NodePath, ReadFailure, internal_request, path_of, read_body,
    read_to_vec,
};
pub(crate) use self::records::{RecordReader, file_len, is_other_file};
pub(crate) use self::result_cache::{
    CacheableResult, RESULT_OVERHEAD_BYTES, ResultCache, ReusePolicy, StoredRevision,
};
pub(crate) use self::step_source::{DryRun, MirrorResult, StepSource};
pub(crate) use self::table_cache::{MAX_TABLE_BYTES, RecordTable, TableCache};
