//! Reads token files, and holds the `[[token]]` tables of the configuration file in raw and in validated form.
use std::path::Path;

use serde::{Serialize, Serializer};

use super::ConfigError;
use crate::config::secret_text::node_token;
use crate::config::settings::{Secret, TokenSettings};
use crate::config::token_file;

/// Reads the first token in a token file, stripping white space, quotes and a leading `VARIABLE=` or `Bearer`.
pub fn read_token(path: &Path) -> Result<Secret, ConfigError> {
    let text = token_file::read(path)
        .map_err(|message| ConfigError::Value { key: "token_file", message })?;
    Ok(Secret::new(node_token(token_file::tokens(&text).next().unwrap_or_default())))
}

/// One `[[token]]` table of `straightway.toml`, as read by [`MoreOptions::from_file`](super::MoreOptions::from_file).
#[derive(Debug, Clone)]
pub struct TokenOptions {
    typed: toml::Table,
    settings: TokenSettings,
}

impl TokenOptions {
    pub(in crate::config) fn new(typed: toml::Table, settings: TokenSettings) -> Self {
        Self { typed, settings }
    }

    /// Returns the token's validated settings.
    pub fn settings(&self) -> &TokenSettings {
        &self.settings
    }
}

/// Serialises the table as written in the configuration. It contains the token file's path, never the token.
impl Serialize for TokenOptions {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.typed.serialize(to)
    }
}

/// Compares the parsed settings, ignoring how they were spelled in the file.
impl PartialEq for TokenOptions {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
    }
}

impl Eq for TokenOptions {}
