//! Reads `pylock.toml` (PEP 751).
use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::names::{index_of_file, version_of};
use crate::kinds::pypi::marker::matching_machines;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{
    LockedPackage, ParsedLockFile, file_name, index_url, strip_url_secrets,
};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::has_key_before_tables;
use crate::preset::locks::toml_parts::for_each_part;

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Part {
    lock_version: Option<String>,
    #[serde(default)]
    packages: Vec<Package>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Package {
    name: String,
    version: Option<String>,
    marker: Option<String>,
    index: Option<String>,
    directory: Option<IgnoredAny>,
    sdist: Option<Archive>,
    wheels: Vec<Archive>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Archive {
    name: Option<String>,
    url: String,
    hashes: BTreeMap<String, String>,
}

pub(super) const READER: LockReader = LockReader {
    name: "pylock.toml",
    has_marks: Some(|text| has_key_before_tables(text, "lock-version")),
    read: |file| file.parse_with(read),
};

fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut lock = ParsedLockFile::default();
    for_each_part(text, |part: Part| {
        if let Some(version) = part.lock_version.filter(|text| text.split('.').next() != Some("1"))
        {
            return Err(format!(
                "lock-version {version:.20} is not read; give requirements with exact versions"
            ));
        }
        part.packages.iter().try_for_each(|package| package.add_to(&mut lock, machines))
    })?;
    Ok(lock)
}

impl Package {
    fn add_to(&self, lock: &mut ParsedLockFile, machines: &[TargetMachine]) -> Result<(), String> {
        let target_machines = matching_machines(self.marker.as_deref(), machines)?;
        if target_machines.is_empty() || self.directory.is_some() {
            return Ok(());
        }
        let archives = || {
            self.wheels
                .iter()
                .chain(&self.sdist)
                .filter(|archive| strip_url_secrets(&archive.url).is_some())
        };
        let Some(first_archive) = archives().next() else {
            return lock.warn_skipped(&format!("pypi:{}", self.name), "a URL or a path");
        };
        let version = self.version.clone().or_else(|| version_of(&first_archive.file_name()));
        let mut package =
            LockedPackage::new("pypi", &self.name, &version.unwrap_or_default(), target_machines)?;
        let inferred_index =
            if self.index.is_none() { index_of_file(&first_archive.url) } else { None };
        package.is_index_inferred = inferred_index.is_some();
        package.indexes.extend(inferred_index);
        package.indexes.push(index_url(self.index.as_deref().unwrap_or_default()));
        for archive in archives() {
            let locked_hashes: Vec<_> = archive
                .hashes
                .iter()
                .map(|(algorithm, hex)| format!("{algorithm}:{hex}"))
                .collect();
            // The hashes are sorted by algorithm name (`sha1`, `sha256`, `sha512`), so the last one is the strongest.
            let strongest = lock.supported_hashes(&package.name, &locked_hashes)?.pop();
            package.files.insert(archive.file_name(), Vec::from_iter(strongest));
        }
        lock.add_with_files(package)
    }
}

impl Archive {
    fn file_name(&self) -> String {
        file_name(self.name.as_deref().unwrap_or(&self.url))
    }
}
