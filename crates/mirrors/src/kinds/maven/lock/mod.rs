//! The lists of the files that a build has used. None of them names a repository.
mod gradle;
mod sums;

use std::collections::BTreeMap;

use super::paths::is_snapshot;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{LockedPackage, ParsedLockFile};
use crate::preset::locks::reader::LockReader;
use crate::record::encoded_path;
use crate::record::names::{is_safe_folder, is_safe_path};

pub(super) const READERS: &[LockReader] = &[sums::READER, gradle::READER];

/// The allowed hashes of each file of a version, by the file's name.
type FileHashes = BTreeMap<String, Vec<String>>;

/// Names one version.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Coordinates {
    group: String,
    artifact: String,
    version: String,
}

impl Coordinates {
    /// The name for a message.
    fn label(&self) -> String {
        let name = format!("maven:{}:{}@{}", self.group, self.artifact, self.version);
        format!("{:.200}", name.escape_debug().to_string())
    }

    /// Adds this version with its `files` to `lock`. A snapshot only gets a warning.
    fn add_to(
        &self,
        lock: &mut ParsedLockFile,
        files: FileHashes,
        machines: &[TargetMachine],
        has_unnamed_files: bool,
    ) -> Result<(), String> {
        let Self { group, artifact, version } = self;
        if is_snapshot(version) {
            return lock.warn(format!(
                "{} is left out, because it is a snapshot; depend on a release, or carry it separately",
                self.label()
            ));
        }
        let name = format!("{group}:{artifact}");
        let mut package = LockedPackage::new("maven", &name, version, machines.to_vec())?;
        package.folder =
            encoded_path(&format!("{}/{artifact}/{version}/", group.replace('.', "/")));
        let is_segment = |text: &String| is_safe_path(text) && !text.contains('/');
        if !is_safe_folder(&package.folder) || !files.keys().chain([version]).all(is_segment) {
            return Err(format!("{} has a malformed path; make the lock again", package.name));
        }
        package.files = files;
        package.has_unnamed_files = has_unnamed_files;
        lock.add(package)
    }
}

/// Writes a hash as a lock does. Returns `None` unless `hex` has the length of MD5, SHA-1, SHA-256 or SHA-512.
fn hash_from_hex(hex: &str) -> Option<String> {
    let algorithm = match hex.len() {
        32 => "md5",
        40 => "sha1",
        64 => "sha256",
        128 => "sha512",
        _ => return None,
    };
    let is_hex = hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hex.then(|| format!("{algorithm}:{}", hex.to_ascii_lowercase()))
}
