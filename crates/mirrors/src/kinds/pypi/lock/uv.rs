//! Reads `uv.lock`. Environment markers are attached to dependency edges, so a machine needs the packages that are reachable from the
//! project along matching edges.
use std::collections::{BTreeMap, HashMap, HashSet};

use serde::Deserialize;

use crate::kinds::pypi::marker::may_match;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{
    LockedPackage, ParsedLockFile, check_count, file_name, strip_url_secrets,
};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::{has_key, has_key_before_tables};
use crate::preset::locks::toml_parts::for_each_part;

/// Where a package comes from, such as `registry = URL` or `editable = PATH`.
type Source = BTreeMap<String, String>;
type Groups = BTreeMap<String, Vec<Dependency>>;

/// The parsed content of a `uv.lock` file, or of one section of the file.
#[derive(Default, Deserialize)]
struct UvLock {
    version: Option<u64>,
    #[serde(default)]
    manifest: Manifest,
    #[serde(default, alias = "distribution")]
    package: Vec<Package>,
}

/// The dependencies of a script, or of a workspace without a project at its root.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Manifest {
    requirements: Vec<Dependency>,
    dependency_groups: Groups,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Package {
    name: String,
    version: String,
    source: Source,
    dependencies: Vec<Dependency>,
    optional_dependencies: Groups,
    #[serde(alias = "dependency-groups")]
    dev_dependencies: Groups,
    sdist: Option<Archive>,
    wheels: Vec<Archive>,
}

/// A dependency of a package. The version and source are present only if the name alone is ambiguous.
#[derive(Deserialize)]
struct Dependency {
    name: String,
    version: Option<String>,
    source: Option<Source>,
    marker: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Archive {
    url: String,
    hash: Option<String>,
}

pub(super) const READER: LockReader = LockReader {
    name: "uv.lock",
    has_marks: Some(|text| {
        has_key_before_tables(text, "version")
            && has_key(text, "requires-python", '=')
            && !has_key_before_tables(text, "lock-version")
    }),
    read: |file| file.parse_with(read),
};

fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut file = UvLock::default();
    for_each_part(text, |part: UvLock| {
        if let Some(version) = part.version.filter(|version| *version != 1) {
            return Err(format!(
                "version {version} of uv.lock is not read; convert it with `uv export`"
            ));
        }
        file.manifest.requirements.extend(part.manifest.requirements);
        file.manifest.dependency_groups.extend(part.manifest.dependency_groups);
        file.package.extend(part.package);
        check_count(file.package.len())
    })?;
    let mut lock = ParsedLockFile::default();
    let needed_packages = machines
        .iter()
        .map(|machine| file.packages_needed_by(machine))
        .collect::<Result<Vec<_>, _>>()?;
    for (package_index, entry) in file.package.iter().enumerate() {
        let target_machines = machines
            .iter()
            .zip(&needed_packages)
            .filter(|(_, needed_packages)| needed_packages.contains(&package_index));
        let target_machines: Vec<_> = target_machines.map(|(machine, _)| machine.clone()).collect();
        if target_machines.is_empty() || entry.is_project_member() {
            continue;
        }
        let Some(index_url) = entry.source.get("registry").and_then(|url| strip_url_secrets(url))
        else {
            let is_remote = entry.source.values().any(|location| location.contains("://"));
            lock.warn_skipped(
                &format!("pypi:{}", entry.name),
                if is_remote { "a URL" } else { "a path" },
            )?;
            continue;
        };
        let mut package = LockedPackage::new("pypi", &entry.name, &entry.version, target_machines)?;
        package.indexes.push(index_url);
        for Archive { url, hash } in entry.wheels.iter().chain(&entry.sdist) {
            package
                .files
                .insert(file_name(url), lock.supported_hashes(&package.name, hash.as_slice())?);
        }
        lock.add_with_files(package)?;
    }
    Ok(lock)
}

impl UvLock {
    /// Returns the indices of the packages that `machine` needs when all extras and dependency groups are enabled.
    fn packages_needed_by(&self, machine: &TargetMachine) -> Result<HashSet<usize>, String> {
        let Manifest { requirements, dependency_groups } = &self.manifest;
        let mut pending: Vec<_> =
            requirements.iter().chain(dependency_groups.values().flatten()).collect();
        let dependencies =
            self.package.iter().flat_map(Package::all_dependencies).chain(pending.iter().copied());
        let dependency_names: HashSet<_> =
            dependencies.map(|dependency| &dependency.name).collect();
        let mut reachable = HashSet::new();
        let mut by_name = HashMap::<_, Vec<_>>::new();
        for (index, package) in self.package.iter().enumerate() {
            by_name.entry(&package.name).or_default().push((index, package));
            if package.is_project_member() || !dependency_names.contains(&package.name) {
                reachable.insert(index);
                pending.extend(package.all_dependencies());
            }
        }
        while let Some(Dependency { name, version, source, marker }) = pending.pop() {
            if !may_match(marker.as_deref(), machine)? {
                continue;
            }
            for (index, package) in by_name.get(name).into_iter().flatten() {
                if version.as_ref().is_none_or(|version| *version == package.version)
                    && source.as_ref().is_none_or(|source| *source == package.source)
                    && reachable.insert(*index)
                {
                    pending.extend(package.all_dependencies());
                }
            }
        }
        Ok(reachable)
    }
}

impl Package {
    fn is_project_member(&self) -> bool {
        self.source.contains_key("editable") || self.source.contains_key("virtual")
    }

    fn all_dependencies(&self) -> impl Iterator<Item = &Dependency> {
        let groups = self.optional_dependencies.values().chain(self.dev_dependencies.values());
        self.dependencies.iter().chain(groups.flatten())
    }
}
