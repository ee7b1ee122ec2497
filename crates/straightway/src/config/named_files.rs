//! The token, key and certificate files that the settings refer to.
use std::io;
use std::os::unix::fs::MetadataExt as _;

use rustix::fs::{StatVfsMountFlags, statvfs};
use straightway_mirrors::Sha256;

use super::values::parse_path;
use super::{encoding, token_file};

/// The configuration keys, top-level or inside a table, whose value is the path of a token file.
const TOKEN_KEYS: [&str; 4] = ["token_file", "read_token_file", "cluster_secret_file", "file"];
/// The configuration keys whose value is the path of a certificate, a private key, a file with origin credentials or a list of denied names.
const OTHER_FILE_KEYS: [&str; 9] = [
    "credentials_file",
    "deny_file",
    "tls_cert",
    "tls_key",
    "origin_ca_file",
    "ca_file",
    "client_cert",
    "client_key",
    "signing_key_file",
];

/// A token, key or certificate file that a setting refers to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReferencedFile {
    /// The setting that refers to the file. For a setting inside a table, this is the table's name, such as `route`.
    pub(crate) setting: String,
    /// The file's path as the user wrote it.
    pub(crate) name: String,
    has_token: bool,
}

impl ReferencedFile {
    /// Lists the token, key and certificate files that the unparsed `raw_settings` refer to, sorted and without duplicates.
    pub(crate) fn all(raw_settings: &toml::Table) -> Vec<Self> {
        let mut files = Self::from_table(None, raw_settings);
        for (setting, value) in raw_settings {
            for table in value.as_array().into_iter().flatten().filter_map(toml::Value::as_table) {
                files.extend(Self::from_table(Some(setting.as_str()), table));
            }
        }
        files.sort();
        files.dedup();
        files
    }

    fn from_table(setting: Option<&str>, table: &toml::Table) -> Vec<Self> {
        let files = TOKEN_KEYS.into_iter().chain(OTHER_FILE_KEYS).filter_map(|key| {
            Some(Self {
                setting: setting.unwrap_or(key).to_owned(),
                name: table.get(key)?.as_str()?.to_owned(),
                has_token: TOKEN_KEYS.contains(&key)
                    || (key == "credentials_file" && table.contains_key("mirror")),
            })
        });
        files.collect()
    }

    /// Hashes the file's content, ignoring the text encoding, blank lines and surrounding white space. Returns `None` if the file is
    /// missing or not a regular file. Pipes are skipped because they can be read only once.
    pub(crate) fn digest(&self) -> io::Result<Option<[u8; 32]>> {
        let path = parse_path(&self.name);
        if !path.is_file() {
            return Ok(None);
        }
        let bytes = std::fs::read(&path)?;
        let text = encoding::text(&bytes).map(|text| token_file::lines(&text).join("\n"));
        Ok(Some(Sha256::digest(text.map_or(bytes, String::into_bytes))))
    }

    /// Returns a warning if this is a world-readable token file. Files on a separate read-only mount, such as container secrets, are
    /// exempt.
    pub(crate) fn permission_warning(&self) -> Option<String> {
        let name = &self.name;
        let path = parse_path(name);
        let metadata = path.metadata().ok()?;
        if !self.has_token || !metadata.is_file() || metadata.mode() & 0o004 == 0 {
            return None;
        }
        // Do not warn about a file on a separate read-only mount, which is how Kubernetes and Docker provide secrets. Only the container
        // sees such a file, and it cannot change the file's mode.
        let is_read_only_mount = std::fs::metadata("/")
            .is_ok_and(|root| root.dev() != metadata.dev())
            && statvfs(&path).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY));
        (!is_read_only_mount).then(|| {
            format!(
                "all users of this machine can read {name}; give it to the node's user, and run chmod 600 {name}"
            )
        })
    }
}
