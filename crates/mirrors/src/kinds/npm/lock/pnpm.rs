//! Reads `pnpm-lock.yaml`. The file may begin with an extra YAML document that locks pnpm itself and its plugins.
use std::collections::BTreeMap;
use std::mem::take;

use super::entry::{NpmEntry, split_name};
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{ParsedLockFile, check_count};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::has_key;
use crate::preset::locks::tree::walk_yaml;

#[derive(Default)]
struct PnpmPackage {
    entry: NpmEntry,
    /// The package's `resolution.type` field, such as `git`. Empty for a tarball.
    source: String,
    has_resolution: bool,
    is_optional: bool,
}

pub(super) const READER: LockReader = LockReader {
    name: "pnpm-lock.yaml",
    has_marks: Some(|text| has_key(text, "lockfileVersion", ':')),
    read: |file| file.parse_with(read),
};

fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut lock = ParsedLockFile::default();
    let mut package = PnpmPackage::default();
    let mut has_snapshots = false;
    let mut lacks_snapshots = false;
    // pnpm installs even a package for another platform, unless it is optional. From lock file version 7 on, the `optional` flag is in the
    // later `snapshots` section, so set such packages aside until then.
    let mut for_other_platforms = BTreeMap::new();
    walk_yaml(text, &mut |keys, value| {
        let Some((section, keys)) = keys.split_first() else { return Ok(()) };
        match (section.as_str(), keys) {
            ("lockfileVersion", []) => has_snapshots = major_version(value)? >= 7,
            ("packages" | "snapshots", [_, field]) if field == "optional" => {
                package.is_optional = value.eq_ignore_ascii_case("true");
            }
            ("packages", [_, field]) => package.entry.set(field, value),
            ("packages", [_, table, field]) if table == "resolution" => {
                package.set_resolution_field(field, value);
            }
            ("packages", [key]) => {
                lacks_snapshots = has_snapshots;
                let is_required = !has_snapshots && !package.is_optional;
                let Some(entry) = take(&mut package).into_entry(key)? else { return Ok(()) };
                if is_required || machines.iter().any(|machine| entry.runs_on(machine)) {
                    entry.add_to(&mut lock, machines, is_required)?;
                } else {
                    for_other_platforms.insert(key.clone(), entry);
                    check_count(for_other_platforms.len())?;
                }
            }
            ("snapshots", []) => lacks_snapshots = false,
            ("snapshots", [key]) => {
                let is_optional = take(&mut package).is_optional;
                if !is_optional
                    && let Some(entry) = for_other_platforms.remove(text_before(key, '('))
                {
                    entry.add_to(&mut lock, machines, true)?;
                }
            }
            _ => {}
        }
        Ok(())
    })?;
    if lacks_snapshots {
        return Err(
            "it has no snapshots after its packages, so it is cut off; make the lock again".into(),
        );
    }
    Ok(lock)
}

fn major_version(version: &str) -> Result<u8, String> {
    let major =
        text_before(version, '.').parse::<u8>().ok().filter(|major| (5..=9).contains(major));
    major.ok_or_else(|| format!("lockfileVersion {version:.20} of pnpm is not read, only 5 to 9; make the lock with pnpm 10"))
}

fn text_before(text: &str, separator: char) -> &str {
    text.split(separator).next().unwrap_or_default()
}

impl PnpmPackage {
    fn set_resolution_field(&mut self, field: &str, value: &str) {
        self.has_resolution = true;
        match field {
            "integrity" => self.entry.set(field, value),
            // Use `tarball` only if it is a full URL. A value without a scheme is just a path within the registry.
            "tarball" if value.contains(':') => self.entry.set("resolved", value),
            "type" => value.clone_into(&mut self.source),
            _ => {}
        }
    }

    /// Completes the entry with the name and version in `key`. Returns `None` for a local directory. The key is `/NAME/VERSION_PEERS` in
    /// lock file version 5, `/NAME@VERSION(PEERS)` in version 6, and `NAME@VERSION` later.
    fn into_entry(self, key: &str) -> Result<Option<NpmEntry>, String> {
        let Self { mut entry, source, has_resolution, .. } = self;
        let (name, rest) = split_name(key.trim_start_matches('/'), &['@', '/']);
        if !has_resolution {
            return Err(format!("`{name:.200}` has no resolution; make the lock again"));
        } else if source == "directory" {
            return Ok(None);
        } else if !source.is_empty() {
            entry.resolved = source;
        }
        if entry.name.is_empty() {
            entry.set("name", name);
        }
        if entry.version.is_empty() {
            // The name of a registry may come first, as in `work:1.0.0`.
            let version = text_before(rest, '(').rsplit(':').next().unwrap_or_default();
            entry.set("version", text_before(version, '_'));
        }
        Ok(Some(entry))
    }
}
