//! Reads `conda-lock.yml`, which lists each file once for each platform and category. Formats 2 and 3 are those of early releases of pixi.
use std::collections::BTreeSet;
use std::mem::take;

use super::entry::{LockBuilder, LockEntry, is_null};
use super::platforms::{check_machines, is_needed};
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{ParsedLockFile, check_count};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::has_key;
use crate::preset::locks::tree::walk_yaml;

pub(super) const READER: LockReader = LockReader {
    name: "conda-lock.yml",
    has_marks: Some(|text| {
        ["metadata", "package"].iter().all(|key| has_key(text, key, ':'))
            && ["content_hash", "manager"].iter().any(|key| has_key(text, key, ':'))
    }),
    read: |file| file.parse_with(read),
};

fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut builder = LockBuilder::default();
    let mut platforms = BTreeSet::new();
    let mut entry = LockEntry::default();
    let mut platform = None;
    walk_yaml(text, &mut |keys, value| {
        let Some((section, keys)) = keys.split_first() else { return Ok(()) };
        match (section.as_str(), keys) {
            ("version", []) if !matches!(value, "1" | "2" | "3") => {
                return Err(format!(
                    "version {value:.20} of conda-lock.yml is not read; convert it with `conda-lock render --kind explicit`"
                ));
            }
            ("package", [field]) if field == "platform" => platform = Some(value.to_owned()),
            ("package", [field]) if field == "manager" => entry.is_python = value != "conda",
            ("package", [field]) => entry.set(field, value),
            ("package", [table, field]) if table == "hash" => entry.set(field, value),
            ("package", [table, _]) if table == "source" => entry.is_direct |= !is_null(value),
            // The end of the list looks like the end of an empty item.
            ("package", []) if entry != LockEntry::default() => {
                let entry = take(&mut entry);
                if platform.as_deref().is_none_or(|platform| is_needed(platform, machines)) {
                    builder.add(&entry, &[])?;
                }
                platforms.extend(platform.take());
            }
            _ => {}
        }
        check_count(platforms.len())
    })?;
    check_machines(&mut builder.lock, &platforms.iter().map(String::as_str).collect(), machines)?;
    builder.finish()
}
