//! Configuration: flags override `STRAIGHTWAY_*` variables, which override `straightway.toml`, which overrides the defaults.
//!
//! A setting is declared once, in `options/more.rs`: its name, help, variable, whether a reload applies it, and the expression that
//! reads its text into the checked [`settings`]. The flag, the key of the file (the flag's name with underscores), `check`,
//! `--print-config` and reloads follow from the declaration. To add a setting:
//!
//! 1. Add a field to [`settings::MoreSettings`], the public form. `MoreSettings::default()` is how a node behaves without it.
//! 2. Declare the setting in `options/more.rs`, with the default in its help.
//! 3. Put it into a group of the private `Settings` in `groups.rs`, where the node reads it. If a reload can apply it, that group is
//!    `LiveSettings`. The compiler then asks for it in `node/reload.rs`, and a test compares the group with the declaration.
//! 4. Describe it in `docs/reference/settings.md`, and name it in the same group of `cli/help.rs`.
//!
//! Options hold text, not values: `--print-config` shows it as typed, and a reload reads files that it names again. `file` reads the
//! configuration file with its routes and reports its faults. `sources` merges all sources, at the start and for each reload.
mod bucket_key;
mod disks;
pub(crate) mod file;
pub(crate) mod groups;
pub(crate) mod idle;
pub(crate) mod listing;
pub(crate) mod named_files;
pub mod options;
pub(crate) mod outline;
pub(crate) mod pem;
pub(crate) mod secret_text;
pub mod settings;
pub(crate) mod sources;
pub(crate) mod space;
pub(crate) mod token_file;
pub mod units;
pub(crate) mod values;

pub(crate) use straightway_proxy::encoding;
