//! Detects platform-specific packages that are missing from an npm lock file. npm omits them when it generates the lock file from another
//! platform's `node_modules`.
use std::collections::HashMap;

use super::entry::NpmEntry;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{ParsedLockFile, check_count};

/// Maximum path length of an optional dependency that is checked. This bounds the search through parent folders.
const MAX_PATH_BYTES: usize = 512;

/// The package folders in an npm lock file, used to check optional dependencies. Keys are paths with a trailing slash, or `""` for the
/// project root.
#[derive(Default)]
pub(super) struct OptionalDependencies {
    /// For each package folder, whether the package supports each target machine. `None` if the package has no platform restriction.
    platforms: HashMap<String, Option<Vec<bool>>>,
    children: Vec<(String, String)>,
}

impl OptionalDependencies {
    pub(super) fn add_entry(
        &mut self,
        path: &str,
        entry: &NpmEntry,
        machines: &[TargetMachine],
    ) -> Result<(), String> {
        let is_supported = machines.iter().map(|machine| entry.runs_on(machine));
        self.platforms.insert(
            format!("{path}/"),
            entry.is_platform_specific().then(|| is_supported.collect()),
        );
        check_count(self.platforms.len())
    }

    pub(super) fn add_child(&mut self, path: &str, child: &str) -> Result<(), String> {
        if path.len() + child.len() <= MAX_PATH_BYTES {
            let parent = if path.is_empty() { String::new() } else { format!("{path}/") };
            self.children.push((parent, child.to_owned()));
        }
        check_count(self.children.len())
    }

    pub(super) fn warn(
        &self,
        lock: &mut ParsedLockFile,
        machines: &[TargetMachine],
    ) -> Result<(), String> {
        for siblings in self.children.chunk_by(|child, next| child.0 == next.0) {
            let parent = &siblings[0].0;
            let child_paths: Vec<_> =
                siblings.iter().filter_map(|(_, child)| self.path_of(parent, child)).collect();
            let native_support: Vec<_> =
                child_paths.iter().filter_map(|path| self.support_by_machine(path)).collect();
            if native_support.is_empty() || child_paths.len() == siblings.len() {
                continue;
            }
            let unsupported_machine = machines.iter().enumerate().find(|(index, _)| {
                self.support_by_machine(parent).is_none_or(|is_supported| is_supported[*index])
                    && !native_support.iter().any(|is_supported| is_supported[*index])
            });
            if let Some((_, machine)) = unsupported_machine {
                let name = parent.strip_suffix('/').unwrap_or("the project");
                lock.warn(format!(
                    "{name} may not run on {machine}, because the lock has its optional packages only for other platforms; delete node_modules and the lock, and make the lock again"
                ))?;
            }
        }
        Ok(())
    }

    fn support_by_machine(&self, path: &str) -> Option<&[bool]> {
        self.platforms.get(path)?.as_deref()
    }

    /// Finds the folder of the dependency `child` as Node.js does, by searching `node_modules` in `parent` and then in each of its
    /// ancestors.
    fn path_of(&self, parent: &str, child: &str) -> Option<String> {
        let ends = parent.rmatch_indices('/').map(|(offset, _)| offset + 1).chain([0]);
        ends.map(|end| format!("{}node_modules/{child}/", &parent[..end]))
            .find(|path| self.platforms.contains_key(path))
    }
}
