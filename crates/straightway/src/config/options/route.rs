//! A `[[route]]` table of the configuration file, in raw and in validated form.
use serde::{Serialize, Serializer};

use crate::config::settings::RouteSettings;

/// One `[[route]]` table of `straightway.toml`, as read by [`MoreOptions::from_file`](super::MoreOptions::from_file).
#[derive(Debug, Clone)]
pub struct RouteOptions {
    typed: toml::Table,
    settings: RouteSettings,
}

impl RouteOptions {
    pub(in crate::config) fn new(typed: toml::Table, settings: RouteSettings) -> Self {
        Self { typed, settings }
    }

    /// Returns the route's validated settings.
    pub fn settings(&self) -> &RouteSettings {
        &self.settings
    }
}

/// Serialises the table as the user wrote it.
impl Serialize for RouteOptions {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.typed.serialize(to)
    }
}

/// Compares the parsed settings, ignoring how they were spelled in the file.
impl PartialEq for RouteOptions {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
    }
}

impl Eq for RouteOptions {}
