//! Paths in flags and variables, which may end with the carriage return of a file that Windows saved.
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

use crate::config::values;

/// The parser for arguments that name a file.
pub(super) fn typed_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(cleaned)
}

/// Strips a byte order mark and a trailing carriage return, unless a file has that name.
pub(super) fn cleaned(path: PathBuf) -> PathBuf {
    path.to_str().map(values::path).unwrap_or(path)
}
