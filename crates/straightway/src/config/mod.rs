//! Configuration: flags override `STRAIGHTWAY_*` variables, which override `straightway.toml`, which overrides the defaults.
//!
//! A setting is declared once, in `options/more.rs`: its name, help, variable, whether a reload applies it, and the expression that
//! reads its text into the checked [`settings`]. The flag, the key of the file (the flag's name with underscores), `check`,
//! `--print-config` and reloads follow from the declaration. To add a setting:
//!
//! 1. Add a field to [`settings::MoreSettings`], where the node reads it. `MoreSettings::default()` is how a node behaves without it.
//! 2. Declare the setting in `options/more.rs`, with the default in its help.
//! 3. Describe it in `docs/settings.md`. If a reload can apply it, `node/reload.rs` has to do so.
//!
//! Options hold text, not values: `--print-config` shows it as typed, and a reload reads files that it names again. `file` reads the
//! configuration file with its routes and reports its faults. `sources` merges all sources, at the start and for each reload.
pub(crate) mod encoding;
pub(crate) mod file;
pub(crate) mod listing;
pub mod options;
pub(crate) mod pem;
pub mod settings;
pub(crate) mod sources;
pub mod units;
pub(crate) mod values;
