//! [`ConfigOutline`]: the addresses and the names of the token files in a configuration file.
//!
//! Unlike the full configuration parser, this module does not open the files that settings refer to, and ignores errors in unrelated
//! settings. CLI commands need this because they may run as a different user than the node, and must still reach the node while its
//! configuration is being edited.
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use toml::de::DeTable;

use super::disks::parse_disks;
use super::options::separator;
use super::values::{parse_listener, parse_path, read_text};

/// Maximum size of a configuration file, token file or certificate chain that [`check_small_regular_file`] accepts.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// The raw text of a configuration file, for looking up single settings without validating the whole file.
#[derive(Debug, Default)]
pub(crate) struct ConfigOutline(String);

impl ConfigOutline {
    pub(crate) fn read(file: &Path) -> Result<Self, String> {
        check_small_regular_file(file)?;
        read_text(file).map(Self)
    }

    /// Whether the file is not valid TOML, in which case lookups may miss some of its settings.
    pub(crate) fn is_malformed(&self) -> bool {
        DeTable::parse(&self.0).is_err()
    }

    /// Returns the value of the setting `key` as a string. List items are joined with the setting's [`separator`], as in an environment
    /// variable.
    pub(crate) fn setting_text(&self, key: &str) -> Option<String> {
        let (table, _) = DeTable::parse_recoverable(&self.0);
        let value = table.get_ref().get(key)?.get_ref();
        let Some(list) = value.as_array() else {
            return Some(value.as_str().unwrap_or_default().to_owned());
        };
        let items: Vec<&str> = list.iter().filter_map(|item| item.get_ref().as_str()).collect();
        (!items.is_empty()).then(|| items.join(separator(key)))
    }

    /// Returns the token file paths of the `[[token]]` tables that have the access level `access`.
    pub(crate) fn token_files(&self, access: &str) -> Vec<PathBuf> {
        let (table, _) = DeTable::parse_recoverable(&self.0);
        let list = table.get_ref().get("token").and_then(|value| value.get_ref().as_array());
        let mut files = Vec::new();
        for token in list.into_iter().flatten().filter_map(|token| token.get_ref().as_table()) {
            let text = |key: &str| token.get(key)?.get_ref().as_str().map(str::trim);
            if text("access").unwrap_or("write").eq_ignore_ascii_case(access) {
                files.extend(text("file").map(parse_path));
            }
        }
        files
    }
}

/// Parses a comma-separated list of listener addresses.
pub(crate) fn parse_listeners(text: &str) -> Result<Vec<SocketAddr>, String> {
    text.split(',').map(parse_listener).collect()
}

/// Returns the path of the first cache file or block device in `text`, which is the value of the `cache` setting.
pub(crate) fn first_disk(text: &str) -> Option<PathBuf> {
    let first = parse_disks(text).ok()?.into_iter().next()?;
    Some(first.path)
}

/// Refuses pipes, devices and huge files, because reading them may never end.
pub(crate) fn check_small_regular_file(file: &Path) -> Result<(), String> {
    match file.metadata() {
        Ok(metadata) if metadata.is_file() && metadata.len() <= MAX_FILE_BYTES => Ok(()),
        Ok(_) => Err(format!("{} is not a small, regular file", file.display())),
        Err(error) => Err(format!("{} cannot be read: {error}", file.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_the_first_disk_may_contain_commas() {
        for file in ["cache = 'a,b'", "cache = ['a,b=2MiB', 'c']"] {
            let text = ConfigOutline(file.to_owned()).setting_text("cache").expect("the setting");
            assert_eq!(first_disk(&text), Some(PathBuf::from("a,b")), "{file}");
        }
    }
}
