//! Parses paths in flags and environment variables, removing the stray characters that Windows text files leave in them.
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

use crate::config::values;

/// The parser for arguments that name a file.
pub(super) fn typed_path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(cleaned)
}

/// Strips a byte order mark and a trailing line ending from `path`, unless the unmodified path exists.
pub(super) fn cleaned(path: PathBuf) -> PathBuf {
    path.to_str().map(values::path).unwrap_or(path)
}
