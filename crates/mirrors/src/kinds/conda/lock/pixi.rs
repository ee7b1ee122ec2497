//! Reads `pixi.lock`. Each environment lists locations for each platform, and the section `packages` describes each location once.
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::mem::take;

use super::entry::{LockBuilder, LockEntry, is_null};
use super::platforms::{check_machines, is_needed};
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{ParsedLockFile, check_count, index_url};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::has_key;
use crate::preset::locks::tree::walk_yaml;

#[derive(Default)]
struct PixiLock {
    /// From format 7 on, the subdir of each platform that has another name.
    subdirs: BTreeMap<String, String>,
    environments: Vec<Environment>,
    packages: Vec<Package>,
}

#[derive(Default)]
struct Environment {
    python_indexes: Vec<String>,
    /// The locations of its packages, by platform.
    locations: BTreeMap<String, Vec<String>>,
}

#[derive(Default, PartialEq, Eq)]
struct Package {
    entry: LockEntry,
    /// From format 7 on, a Python package may name its index.
    index: Option<String>,
    has_channel: bool,
}

pub(super) const READER: LockReader = LockReader {
    name: "pixi.lock",
    has_marks: Some(|text| {
        ["environments", "packages", "version"].iter().all(|key| has_key(text, key, ':'))
    }),
    read: |file| file.parse_with(read),
};

fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let file = PixiLock::parse(text)?;
    let described: HashSet<_> =
        file.packages.iter().map(|package| &package.entry.location).collect();
    let mut subdirs = BTreeSet::new();
    // Leads from each location that the machines need to the indexes of its first environment.
    let mut needed = HashMap::new();
    for Environment { python_indexes, locations } in &file.environments {
        for (platform, locations) in locations {
            if locations.iter().any(|url| url.starts_with("http") && !described.contains(url)) {
                return Err("an environment has a package that the lock does not describe, so it is cut off; make it again with `pixi lock`".into());
            }
            let subdir = file.subdirs.get(platform).unwrap_or(platform);
            subdirs.insert(subdir.as_str());
            if is_needed(subdir, machines) {
                for location in locations {
                    needed.entry(location).or_insert(python_indexes.as_slice());
                }
            }
        }
    }
    let mut builder = LockBuilder::default();
    check_machines(&mut builder.lock, &subdirs, machines)?;
    for Package { entry, index, .. } in &file.packages {
        let environment_indexes = needed.get(&entry.location).copied();
        // No environment lists the packages that build a source package.
        let is_in_needed_subdir = entry.subdir().is_some_and(|subdir| is_needed(subdir, machines));
        let is_unlocated = entry.location.is_empty();
        if environment_indexes.is_some() || is_in_needed_subdir || is_unlocated {
            let indexes = index.as_ref().map(std::slice::from_ref).or(environment_indexes);
            builder.add(entry, indexes.unwrap_or_default())?;
        }
    }
    builder.finish()
}

impl PixiLock {
    fn parse(text: &str) -> Result<Self, String> {
        let mut file = Self::default();
        let mut platform_name = None;
        let mut platform_subdir = None;
        let mut environment = Environment::default();
        let mut locations = Vec::new();
        let mut package = Package::default();
        walk_yaml(text, &mut |keys, value| {
            let Some((section, keys)) = keys.split_first() else { return Ok(()) };
            match (section.as_str(), keys) {
                ("version", []) if !matches!(value, "4" | "5" | "6" | "7") => {
                    return Err(format!(
                        "version {value:.20} of pixi.lock is not read, only 4 to 7; convert it with `pixi workspace export conda-explicit-spec`"
                    ));
                }
                ("platforms", [field]) if field == "name" => platform_name = Some(value.to_owned()),
                ("platforms", [field]) if field == "subdir" => {
                    platform_subdir = Some(value.to_owned());
                }
                ("platforms", []) => {
                    file.subdirs.extend(platform_name.take().zip(platform_subdir.take()));
                }
                ("environments", [_, field]) if field == "indexes" && !is_null(value) => {
                    environment.python_indexes.push(index_url(value));
                }
                ("environments", [_, field, _, kind])
                    if field == "packages"
                        && matches!(kind.as_str(), "conda" | "conda_source" | "pypi") =>
                {
                    locations.push(value.to_owned());
                }
                ("environments", [_, field, platform]) if field == "packages" => {
                    environment
                        .locations
                        .entry(platform.clone())
                        .or_default()
                        .append(&mut locations);
                }
                ("environments", [_]) => file.environments.push(take(&mut environment)),
                ("packages", [field]) => package.set(field, value),
                // The end of the list looks like the end of an empty item.
                ("packages", []) if package != Package::default() => {
                    file.packages.push(take(&mut package).finish());
                }
                _ => {}
            }
            check_count(file.packages.len().max(file.environments.len()))
        })?;
        Ok(file)
    }
}

impl Package {
    fn set(&mut self, field: &str, value: &str) {
        match field {
            // Formats 4 and 5 have a kind and a `url` or `path`. In later ones, the kind is the key of the location.
            "kind" => self.entry.is_python = value == "pypi",
            "conda" | "pypi" => {
                self.entry.is_python = field == "pypi";
                self.entry.set("url", value);
            }
            // The value is `NAME[HASH] @ LOCATION`.
            "conda_source" => {
                self.entry.is_direct = true;
                self.entry.set("url", value);
                self.entry.set("name", value.split(['[', ' ', ':']).next().unwrap_or_default());
            }
            "channel" => self.has_channel = !is_null(value),
            "index" if !is_null(value) => self.index = Some(index_url(value)),
            _ => self.entry.set(field, value),
        }
    }

    /// pixi names the channel of a file outside a subdir, so a file without either is a dependency by URL.
    fn finish(mut self) -> Self {
        let is_in_channel = self.has_channel || self.entry.subdir().is_some();
        self.entry.is_direct |=
            !self.entry.is_python && !is_in_channel && !self.entry.location.is_empty();
        self
    }
}
