//! Why a node cannot be started with its settings.
use std::path::PathBuf;

use thiserror::Error;

/// A setting that is not usable.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("{} cannot be read; name another configuration file", path.display())]
    Unreadable {
        /// The file's path.
        path: PathBuf,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// The file is not TOML, or holds an unknown key or a value of the wrong kind.
    #[error("{} is not usable: {message}", path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The line, the key and the expected form.
        message: String,
    },
    /// The configuration file has one or more errors, each reported with its line and column.
    #[error("{} is not usable", path.display())]
    Faults {
        /// The file's path.
        path: PathBuf,
        /// The first error in the file. The remaining errors follow in its `source` chain.
        #[source]
        first: Box<dyn std::error::Error + Send + Sync>,
    },
    /// An invalid value.
    #[error("{key}: {message}")]
    Value {
        /// The name of the setting whose value is invalid.
        key: &'static str,
        /// Why the value is invalid, and which values are valid.
        message: String,
    },
}
