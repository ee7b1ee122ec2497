//! All options of `serve`, as typed. clap parses flags and variables, and serde parses the file.
mod declare;
mod error;
mod mirror;
mod more;
mod route;
mod serve;
mod token;

use declare::TakesEffect;
pub use error::ConfigError;
pub use more::MoreOptions;
pub use route::RouteOptions;
pub use serve::ServeOptions;
pub use token::{TokenOptions, read_token};

/// The default configuration file, which is read if it exists and the user has specified no other file.
pub const DEFAULT_FILE: &str = "straightway.toml";

/// The arrays of tables in the configuration file. A reload applies changes to them.
const TABLES: [&str; 2] = ["route", "token"];

/// The repeatable settings in [`ServeOptions`] whose values are joined into one string with a [`separator`].
pub(crate) const REPEATABLE_KEYS: [&str; 4] = ["listen", "cluster_advertise", "origins", "cache"];

/// Returns the separator between the values of `key`, which is one of the [`REPEATABLE_KEYS`] settings.
pub(crate) fn separator(key: &str) -> &'static str {
    if key == "cache" { super::disks::SEPARATOR } else { "," }
}

/// Returns all unparsed settings as a TOML table, keyed as in the configuration file.
pub(super) fn as_table(options: &ServeOptions, more: &MoreOptions) -> toml::Table {
    // Both hold nothing but text, so they can be tables.
    let mut text = toml::Table::try_from(options).unwrap_or_default();
    text.extend(toml::Table::try_from(more).unwrap_or_default());
    text
}

/// Returns all valid top-level keys of the configuration file, including the table names.
pub(super) fn keys() -> Vec<&'static str> {
    declared_settings().map(|(key, _)| key).chain(TABLES).collect()
}

/// Whether a reload applies a change of this setting. All others need a restart.
pub(crate) fn is_reloadable(key: &str) -> bool {
    TABLES.contains(&key)
        || declared_settings().any(|declared| declared == (key, TakesEffect::Live))
}

fn declared_settings() -> impl Iterator<Item = (&'static str, TakesEffect)> {
    let serve = ServeOptions::ALL.iter().map(|setting| (setting.key, setting.effect));
    serve.chain(MoreOptions::ALL.iter().map(|setting| (setting.key, setting.effect)))
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command};

    use super::*;

    #[test]
    fn every_setting_has_one_name_in_all_places() {
        let command = MoreOptions::augment_args(ServeOptions::augment_args(Command::new("serve")));
        let mut flags = Vec::new();
        for flag in command.get_arguments() {
            let key = flag.get_long().expect("a flag").replace('-', "_");
            let variable = format!("STRAIGHTWAY_{}", key.to_uppercase());
            assert_eq!(flag.get_env().and_then(|name| name.to_str()), Some(&*variable));
            flags.push(key);
        }
        assert_eq!([&flags[..], &TABLES.map(str::to_owned)].concat(), keys());
    }
}
