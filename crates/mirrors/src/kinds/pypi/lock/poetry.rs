//! Reads `poetry.lock`. Format version 1 lists the files of all packages at the end. From version 2.1 on, packages have environment
//! markers.
use std::collections::BTreeMap;

use pep440_rs::Version;
use serde::Deserialize;

use super::names::{normalize_name, version_of};
use crate::kinds::pypi::marker::may_match;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{LockedPackage, ParsedLockFile, check_count, index_url};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::has_key;
use crate::preset::locks::toml_parts::for_each_part;

#[derive(Deserialize)]
struct Part {
    #[serde(default)]
    package: Vec<Package>,
    metadata: Option<Metadata>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Metadata {
    lock_version: Option<String>,
    files: BTreeMap<String, Vec<Archive>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Package {
    name: String,
    version: String,
    groups: Vec<String>,
    markers: Option<Markers>,
    source: Source,
    files: Vec<Archive>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "markers must be a string or a table of strings")]
enum Markers {
    ForAll(String),
    ByGroup(BTreeMap<String, String>),
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Source {
    #[serde(rename = "type")]
    kind: String,
    url: String,
}

#[derive(Deserialize)]
struct Archive {
    file: String,
    hash: Option<String>,
}

pub(super) const READER: LockReader = LockReader {
    name: "poetry.lock",
    has_marks: Some(|text| {
        ["python-versions", "content-hash", "lock-version"]
            .iter()
            .any(|key| has_key(text, key, '='))
    }),
    read: |file| file.parse_with(read),
};

fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut packages = Vec::new();
    let mut metadata = Metadata::default();
    for_each_part(text, |part: Part| {
        if let Some(part_metadata) = part.metadata {
            metadata = part_metadata;
        }
        packages.extend(part.package);
        check_count(packages.len())
    })?;
    let version = metadata.lock_version.ok_or("it has no lock-version, so it is cut off or older than Poetry 1.1; make it again with `poetry lock`")?;
    if !matches!(version.split('.').next(), Some("1" | "2")) {
        return Err(format!(
            "lock-version {version:.20} of Poetry is not read; convert it with `poetry export`"
        ));
    }
    // `metadata.files` has one list for all versions of a package, so group the files by the version in their names.
    let mut files_by_package = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
    for (name, files) in metadata.files {
        let versions = files_by_package.entry(normalize_name(&name)).or_default();
        for archive in files {
            let version = version_of(&archive.file).and_then(|text| text.parse::<Version>().ok());
            versions.entry(version).or_default().push(archive);
        }
    }
    let mut lock = ParsedLockFile::default();
    for mut package in packages {
        if let Some(versions) = files_by_package.get_mut(&normalize_name(&package.name)) {
            let pinned_version = package.version.parse::<Version>().ok();
            package.files.extend(versions.remove(&pinned_version).unwrap_or_default());
        }
        package.add_to(&mut lock, machines)?;
    }
    Ok(lock)
}

impl Package {
    fn add_to(&self, lock: &mut ParsedLockFile, machines: &[TargetMachine]) -> Result<(), String> {
        let mut target_machines = Vec::new();
        for machine in machines {
            if self.is_needed_by(machine)? {
                target_machines.push(machine.clone());
            }
        }
        let kind = self.source.kind.to_ascii_lowercase();
        if target_machines.is_empty() || kind == "directory" {
            return Ok(());
        } else if !matches!(&*kind, "" | "legacy" | "pypi") {
            let source = if kind == "file" { "a path" } else { "a URL" };
            return lock.warn_skipped(&format!("pypi:{:.200}", self.name), source);
        }
        let mut package = LockedPackage::new("pypi", &self.name, &self.version, target_machines)?;
        package.indexes.push(index_url(&self.source.url));
        // Poetry also lists files that it cannot install, such as installers for Windows.
        for Archive { file, hash } in
            self.files.iter().filter(|archive| version_of(&archive.file).is_some())
        {
            package
                .files
                .insert(file.clone(), lock.supported_hashes(&package.name, hash.as_slice())?);
        }
        if package.files.is_empty() { lock.add(package) } else { lock.add_with_files(package) }
    }

    fn is_needed_by(&self, machine: &TargetMachine) -> Result<bool, String> {
        let marker_matches = |marker: &str| match marker {
            "" | "*" => Ok(true),
            "<empty>" => Ok(false),
            _ => may_match(Some(marker), machine),
        };
        match &self.markers {
            Some(Markers::ForAll(marker)) => marker_matches(marker),
            // Evaluate the markers only if every dependency group has one. A group without a marker needs the package on every machine.
            Some(Markers::ByGroup(markers))
                if self.groups.iter().all(|group| markers.contains_key(group)) =>
            {
                markers
                    .values()
                    .try_fold(false, |is_needed, marker| Ok(is_needed || marker_matches(marker)?))
            }
            _ => Ok(true),
        }
    }
}
