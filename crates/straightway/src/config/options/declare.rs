//! The `options!` macro. From a single declaration, it generates a setting's flag, help, environment variable, TOML key and parser.
use serde::{Deserialize, Deserializer};

use super::ConfigError;

/// When a changed value of a setting takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TakesEffect {
    /// The change takes effect when the configuration is reloaded.
    Live,
    /// The change takes effect only after a restart.
    Restart,
}

/// The declaration of one setting: how to get its string value from `Options`, and how to parse that value into `Settings`.
pub(in crate::config) struct Setting<Options, Settings> {
    /// The setting's name in the configuration file.
    pub(in crate::config) key: &'static str,
    pub(super) effect: TakesEffect,
    pub(super) texts: fn(&Options) -> &[String],
    pub(super) read: fn(&mut Settings, &str) -> Result<(), String>,
}

/// Parses the string values in `options` into `settings`, in the order of `all`. Stops at the first invalid value.
pub(super) fn read<Options, Settings>(
    all: &[Setting<Options, Settings>],
    options: &Options,
    settings: &mut Settings,
) -> Result<(), ConfigError> {
    for setting in all {
        for text in (setting.texts)(options) {
            (setting.read)(settings, text)
                .map_err(|message| ConfigError::Value { key: setting.key, message })?;
        }
    }
    Ok(())
}

/// The unparsed value of a setting: an `Option` for a single value, or a `Vec` for a repeatable setting.
pub(super) trait SettingText: Sized {
    fn is_unset(&self) -> bool;

    fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error>;
}

impl SettingText for Option<String> {
    fn is_unset(&self) -> bool {
        self.is_none()
    }

    fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Deserialize::deserialize(from)
    }
}

impl SettingText for Vec<String> {
    fn is_unset(&self) -> bool {
        self.is_empty()
    }

    /// Deserializes either a list or a single comma-separated string.
    fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected a name or a list of names")]
        enum Names {
            One(String),
            Several(Vec<String>),
        }
        Ok(match Names::deserialize(from)? {
            Names::One(text) => text.split(',').map(str::to_owned).collect(),
            Names::Several(names) => names,
        })
    }
}

/// Declares settings, and generates the struct that holds their unparsed values. Each entry has this form:
///
/// ```text
/// /// Help, with the default in words [default: 10s]
/// #[arg(env = "STRAIGHTWAY_NAME", value_name = "DURATION")]
/// name: Option<String>, Restart => node.name = duration(text)?,
/// ```
///
/// The expression reads the text into the checked settings, each text of a `Vec` by itself. It returns a `String` as its error.
macro_rules! options {
    (
        $(#[$of_options:meta])*
        pub struct $Options:ident into |$settings:ident: $Settings:ident, $text:ident| {
            $($(#[$meta:meta])* $name:ident: $Form:ident<String>, $effect:ident => $read:expr,)*
        }
        tables {
            $($(#[$of_table:meta])* $table:ident: $Table:ident,)*
        }
    ) => {
        #[derive(Debug, Clone, Default, clap::Args, serde::Deserialize, serde::Serialize, PartialEq, Eq)]
        #[serde(default)]
        $(#[$of_options])*
        pub struct $Options {
            $(
                #[arg(long)]
                $(#[$meta])*
                #[serde(deserialize_with = "SettingText::deserialize", skip_serializing_if = "SettingText::is_unset")]
                pub $name: $Form<String>,
            )*
            $(
                $(#[$of_table])*
                #[arg(skip)]
                #[serde(skip_deserializing, skip_serializing_if = "Vec::is_empty")]
                pub $table: Vec<$Table>,
            )*
        }

        impl $Options {
            /// All settings, in the order in which they are read.
            pub(in crate::config) const ALL: &[Setting<Self, $Settings>] = &[$(Setting {
                key: stringify!($name),
                effect: TakesEffect::$effect,
                texts: |options| options.$name.as_slice(),
                read: |$settings, $text| {
                    $read;
                    Ok(())
                },
            }),*];

            /// Merges two sets of options. Values in `self` take precedence, and `lower` fills in the unset options.
            #[must_use]
            pub fn over(self, lower: Self) -> Self {
                Self {
                    $($name: if self.$name.is_unset() { lower.$name } else { self.$name },)*
                    $($table: if self.$table.is_empty() { lower.$table } else { self.$table },)*
                }
            }
        }
    };
}
pub(super) use options;
