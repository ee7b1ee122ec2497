//! [`LockEntry`]: one file of a lock in any of the formats. [`LockBuilder`] groups such files into versions.
use std::collections::BTreeMap;

use super::platforms::is_subdir;
use crate::digest::is_hex;
use crate::kinds::conda::paths::{INDEX_FORMS, PackageFileName};
use crate::kinds::pypi::lock::{index_of_file, version_of};
use crate::preset::SharedIndex;
use crate::preset::locks::hash::add_hash;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{
    LockedPackage, ParsedLockFile, check_count, file_name, strip_url_secrets,
};
use crate::preset::locks::text::MAX_FILE_BYTES;
use crate::record::is_safe_path;

/// Maximum number of subdirs with files of one version. conda knows about 20.
const MAX_SUBDIRS: usize = 64;

/// The fields that a format lacks are empty.
#[derive(Default, PartialEq, Eq)]
pub(super) struct LockEntry {
    /// Whether it is a wheel or a source archive from a Python index.
    pub(super) is_python: bool,
    /// Whether the lock says that it comes from neither a channel nor an index.
    pub(super) is_direct: bool,
    /// A URL or a path, which may hold secrets.
    pub(super) location: String,
    pub(super) name: String,
    pub(super) version: String,
    pub(super) sha256: String,
    pub(super) md5: String,
}

#[derive(Default)]
pub(super) struct LockBuilder {
    pub(super) lock: ParsedLockFile,
    /// By their names and indexes.
    packages: BTreeMap<(String, Vec<String>), LockedPackage>,
    /// The total length of the packages' indexes, which a lock may name only once.
    index_bytes: usize,
}

impl LockEntry {
    /// Takes a field that has the same name in all YAML formats, and ignores any other.
    pub(super) fn set(&mut self, field: &str, value: &str) {
        let target = match field {
            "url" | "path" => &mut self.location,
            "name" => &mut self.name,
            "version" => &mut self.version,
            "sha256" => &mut self.sha256,
            "md5" => &mut self.md5,
            _ => return,
        };
        if !is_null(value) {
            value.clone_into(target);
        }
    }

    /// The subdir in which the file lies, if it lies in one.
    pub(super) fn subdir(&self) -> Option<&str> {
        self.location.rsplit('/').nth(1).filter(|folder| is_subdir(folder))
    }

    /// Names the entry in a message, without any part of its URL that may be secret.
    fn label(&self) -> String {
        let file = file_name(&self.location);
        let package = PackageFileName::parse(&file).map(|parts| parts.package);
        let name = if self.name.is_empty() { package.unwrap_or("?") } else { &self.name };
        let kind = if self.is_python { "pypi" } else { "conda" };
        format!("{kind}:{:.200}", name.escape_debug().to_string())
    }

    /// The strongest hash, as a list for [`LockedPackage::files`].
    fn hashes(&self) -> Result<Vec<String>, String> {
        let (algorithm, hex, digits) = match (self.sha256.as_str(), self.md5.as_str()) {
            ("", "") => return Ok(Vec::new()),
            ("", md5) => ("md5", md5, 32),
            (sha256, _) => ("sha256", sha256, 64),
        };
        if !is_hex(hex, digits) {
            return Err(format!("{} has a malformed hash; make the lock again", self.label()));
        }
        Ok(vec![format!("{algorithm}:{}", hex.to_ascii_lowercase())])
    }
}

impl LockBuilder {
    /// Adds the file of `entry`, or a warning if no mirror can have it. `python_indexes` are those that the lock names for it.
    pub(super) fn add(
        &mut self,
        entry: &LockEntry,
        python_indexes: &[String],
    ) -> Result<(), String> {
        if entry.location.is_empty() && !entry.is_direct {
            return Err(format!("{} has no URL; make the lock again", entry.label()));
        }
        match strip_url_secrets(&entry.location) {
            Some(url) if !entry.is_direct && entry.is_python => {
                self.add_python(entry, &url, python_indexes)
            }
            Some(url) if !entry.is_direct => self.add_conda(entry, &url),
            _ => self.skip(entry),
        }
    }

    fn skip(&mut self, entry: &LockEntry) -> Result<(), String> {
        self.lock.warn_skipped(&entry.label(), "Git, a path or a URL that no mirror serves")
    }

    fn add_conda(&mut self, entry: &LockEntry, url: &str) -> Result<(), String> {
        let file = file_name(url);
        let Some(parts) = PackageFileName::parse(&file) else { return self.skip(entry) };
        let mut folders = url.rsplitn(3, '/').skip(1);
        let subdir = folders.next().unwrap_or_default();
        let channel = without_token(folders.next().unwrap_or_default());
        let name = format!("{}/{file}", file_name(subdir));
        // An `@` remains of a password with a slash.
        if channel.ends_with("://")
            || channel.contains('@')
            || !is_safe_path(&name)
            || name.matches('/').count() != 1
        {
            return Err(format!(
                "the URL of {} is not CHANNEL/SUBDIR/FILE; make the lock again",
                entry.label()
            ));
        }
        let mut package = new_package("conda", &parts.package.to_ascii_lowercase(), parts.version)?;
        package.indexes.push(channel.clone());
        let package = self.add_file(package, name, entry)?;
        let forms = INDEX_FORMS.map(|form| format!("{subdir}/{form}")).into();
        let index = SharedIndex { url: channel, forms };
        if is_subdir(subdir) && !package.shared_indexes.contains(&index) {
            if package.shared_indexes.len() == MAX_SUBDIRS {
                return Err(format!(
                    "{} is in more than {MAX_SUBDIRS} subdirs; split the lock",
                    package.name
                ));
            }
            package.shared_indexes =
                package.shared_indexes.iter().cloned().chain([index]).collect();
        }
        Ok(())
    }

    fn add_python(
        &mut self,
        entry: &LockEntry,
        url: &str,
        indexes: &[String],
    ) -> Result<(), String> {
        let file = file_name(url);
        let version =
            if entry.version.is_empty() { version_of(&file) } else { Some(entry.version.clone()) };
        let Some(version) = version else { return self.skip(entry) };
        let mut package = new_package("pypi", &entry.name, &version)?;
        package.indexes = indexes.to_vec();
        if indexes.is_empty() {
            package.indexes.extend(index_of_file(url));
            package.is_index_inferred = !package.indexes.is_empty();
            package.indexes.push(String::new());
        }
        self.add_file(package, file, entry).map(drop)
    }

    /// Adds the file to `package`, or to an earlier one of the same version and indexes. Returns the one that has it.
    fn add_file(
        &mut self,
        package: LockedPackage,
        name: String,
        entry: &LockEntry,
    ) -> Result<&mut LockedPackage, String> {
        check_count(self.packages.len() + 1)?;
        self.index_bytes +=
            package.indexes.iter().map(|url| url.len() + size_of::<String>()).sum::<usize>();
        if self.index_bytes > MAX_FILE_BYTES {
            return Err(
                "the URLs of its indexes are too long for this many packages; split it".into()
            );
        }
        let key = (package.name.to_string(), package.indexes.clone());
        let package = self.packages.entry(key).or_insert(package);
        let known_hashes = package.files.entry(name).or_default();
        if !entry.hashes()?.into_iter().all(|hash| add_hash(known_hashes, hash)) {
            return Err(format!(
                "{} has two hashes for one file; make the lock again",
                package.name
            ));
        }
        Ok(package)
    }

    pub(super) fn finish(self) -> Result<ParsedLockFile, String> {
        let Self { mut lock, packages, .. } = self;
        lock.packages.extend(packages.into_values());
        let mut unchecked = lock.packages.iter().filter(|package| !package.has_hashes());
        if let Some(first) = unchecked.next() {
            let others = match unchecked.count() {
                0 => String::new(),
                count => format!(" and {count} more"),
            };
            lock.warn(format!(
                "the files of {}{others} are not checked, because the lock has no hash for them; `conda list --explicit --md5` writes hashes",
                first.name
            ))?;
        }
        Ok(lock)
    }
}

/// The lock has chosen the files for each platform, so the package is for any machine, which needs all of them.
fn new_package(kind: &str, name: &str, version: &str) -> Result<LockedPackage, String> {
    LockedPackage::new(kind, name, version, vec![TargetMachine::default()])
}

/// Removes `/t/TOKEN` from a channel's URL, and appends a slash.
fn without_token(channel: &str) -> String {
    let mut segments = channel.split('/');
    // The scheme and the host come first.
    let mut kept: Vec<_> = segments.by_ref().take(3).collect();
    while let Some(segment) = segments.next() {
        if segment != "t" || segments.next().is_none() {
            kept.push(segment);
        }
    }
    kept.join("/") + "/"
}

/// Whether a scalar of YAML stands for no value.
pub(super) fn is_null(value: &str) -> bool {
    matches!(value, "" | "~" | "null")
}
