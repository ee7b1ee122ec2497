//! What the readers of uploads share, whatever their kind.
pub(crate) mod account;
pub(crate) mod archive;
pub(crate) mod error;
pub(crate) mod reader;
pub(crate) mod search;
pub(crate) mod upload;
