//! Configuration: flags override `STRAIGHTWAY_*` variables, which override `straightway.toml`, which overrides the defaults.
//!
//! Each setting is declared once, in `options/more.rs`. The declaration gives its name, help text and environment variable, says whether a
//! reload applies it, and parses its value into the validated [`settings`]. The flag, the TOML key (the flag's name with underscores),
//! `check`, `--print-config` and reloads are all derived from this declaration. To add a setting:
//!
//! 1. Add a field to [`settings::MoreSettings`], the public form. `MoreSettings::default()` is how a node behaves without it.
//! 2. Declare the setting in `options/more.rs`, with the default in its help.
//! 3. Put it into a group of the private `Settings` in `groups.rs`, where the node reads it. If a reload can apply it, that group is
//!    `LiveSettings`. The compiler then asks for it in `node/reload.rs`, and a test compares the group with the declaration.
//! 4. Describe it in `docs/reference/settings.md`, and name it in the same group of `cli/help.rs`.
//!
//! Options hold unparsed strings, so that `--print-config` can show them as typed and a reload can read the files they name again. The
//! `file` module parses the configuration file, including its routes, and reports its errors. The `sources` module merges flags, variables
//! and the file at startup and on each reload.
mod bucket_key;
pub(crate) mod disks;
pub(crate) mod file;
pub(crate) mod groups;
pub(crate) mod idle;
pub(crate) mod listing;
pub(crate) mod named_files;
pub mod options;
pub(crate) mod outline;
pub(crate) mod pem;
pub(crate) mod readers;
pub(crate) mod secret_text;
pub mod settings;
pub(crate) mod sources;
pub(crate) mod space;
pub(crate) mod token_file;
pub mod units;
pub(crate) mod values;

pub(crate) use straightway_proxy::encoding;
