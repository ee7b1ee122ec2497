//! Parses paths in flags and environment variables, removing the stray characters that Windows text files leave in them.
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};

use crate::config::values;

/// The parser for arguments that name a file.
pub(super) fn path_parser() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(clean_path)
}

/// Strips a byte order mark and a trailing line ending from `path`, unless the unmodified path exists.
pub(super) fn clean_path(path: PathBuf) -> PathBuf {
    path.to_str().map(values::parse_path).unwrap_or(path)
}
