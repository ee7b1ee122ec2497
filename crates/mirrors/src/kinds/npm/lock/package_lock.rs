//! Reads `package-lock.json`. Version 1 has a tree of `dependencies`, versions 3 and 4 a table of `packages`, and version 2 both.
use std::mem::take;

use super::entry::NpmEntry;
use super::optional::OptionalDependencies;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::ParsedLockFile;
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::is_json;
use crate::preset::locks::tree::walk_json;

/// A folder in `node_modules`.
#[derive(Default)]
struct PackageFolder {
    entry: NpmEntry,
    needs_no_download: bool,
    is_bundled: bool,
    is_optional: bool,
}

pub(super) const READER: LockReader = LockReader {
    name: "package-lock.json",
    has_marks: Some(|text| is_json(text) && is_npm_lock(text)),
    read: |file| file.parse_with(read),
};

/// Whether `json` is an npm lock file. It must contain `lockfileVersion`, but the lock files of Bun and vlt have that field too. They are
/// recognized by their first nested object, which is named `workspaces`, `options` or `nodes`.
fn is_npm_lock(json: &str) -> bool {
    let head = json.split('{').nth(1).unwrap_or_default();
    let first_table = head.rsplit('"').nth(1);
    json.contains("\"lockfileVersion\"")
        && !matches!(first_table, Some("workspaces" | "options" | "nodes"))
}

fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut lock = ParsedLockFile::default();
    let mut folder = PackageFolder::default();
    let mut optional_deps = OptionalDependencies::default();
    let mut has_version = false;
    let mut has_table = false;
    walk_json(text, &mut |keys, value| {
        let Some((section, keys)) = keys.split_first() else { return Ok(()) };
        match (section.as_str(), keys) {
            ("lockfileVersion", []) if matches!(value, "1" | "2" | "3" | "4") => has_version = true,
            ("lockfileVersion", []) => {
                return Err(format!(
                    "lockfileVersion {value:.20} of npm is not read, only 1 to 4; convert it with `npm install --package-lock-only --lockfile-version 3`"
                ));
            }
            ("packages", [_, field]) => folder.set(field, value),
            ("packages", [path, table, child]) if table == "optionalDependencies" => {
                optional_deps.add_child(path, child)?;
            }
            ("packages", [path]) => {
                has_table = true;
                let folder = take(&mut folder);
                // Only folders under `node_modules` are dependencies. The rest belong to the project and its workspaces.
                if let Some((_, name)) = format!("/{path}").rsplit_once("/node_modules/") {
                    if folder.needs_no_download || !folder.entry.version.is_empty() {
                        optional_deps.add_entry(path, &folder.entry, machines)?;
                    }
                    folder.add_to(&mut lock, name, machines)?;
                }
            }
            _ => {}
        }
        Ok(())
    })?;
    if !has_version {
        return Err(
            "it has no lockfileVersion; make a lock with `npm install --package-lock-only`".into(),
        );
    }
    optional_deps.warn(&mut lock, machines)?;
    if has_table { Ok(lock) } else { read_tree(text, machines) }
}

fn read_tree(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut lock = ParsedLockFile::default();
    let mut folder_stack = Vec::new();
    walk_json(text, &mut |keys, value| {
        let (levels, rest) = keys.as_chunks::<2>();
        if levels.iter().all(|[key, _]| key == "dependencies") {
            folder_stack.resize_with(levels.len(), PackageFolder::default);
            match (folder_stack.last_mut(), levels.last(), rest) {
                (Some(folder), _, [field]) => folder.set(field, value),
                (Some(folder), Some([_, name]), _) => {
                    take(folder).add_to(&mut lock, name, machines)?;
                }
                _ => {}
            }
        }
        Ok(())
    })?;
    Ok(lock)
}

impl PackageFolder {
    fn set(&mut self, field: &str, value: &str) {
        match (field, value) {
            ("link" | "extraneous", "true") => self.needs_no_download = true,
            ("inBundle" | "bundled", "true") => self.is_bundled = true,
            ("optional", "true") => self.is_optional = true,
            _ => self.entry.set(field, value),
        }
    }

    fn add_to(
        self,
        lock: &mut ParsedLockFile,
        name: &str,
        machines: &[TargetMachine],
    ) -> Result<(), String> {
        let Self { mut entry, needs_no_download, is_bundled, is_optional } = self;
        // A bundled package ships inside its parent's tarball only if it has no URL or hash of its own. The project's own bundled
        // dependencies are also marked as bundled, but must be downloaded.
        let is_in_parent = is_bundled && entry.resolved.is_empty() && entry.integrity.is_empty();
        // npm leaves an entry without a version for an optional package that it could not get.
        let is_stub = is_optional && entry.version.is_empty();
        if needs_no_download || is_in_parent || is_stub {
            return Ok(());
        }
        if entry.name.is_empty() {
            entry.set("name", name);
        }
        if !is_optional
            && let Some(machine) = machines.iter().find(|machine| !entry.runs_on(machine))
        {
            lock.warn(format!(
                "npm:{name:.200} has no file for {machine} and is not optional, so npm refuses to install it there"
            ))?;
        }
        entry.add_to(lock, machines, false)
    }
}
