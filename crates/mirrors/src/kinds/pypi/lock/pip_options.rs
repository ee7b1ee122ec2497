//! The names of the options in requirements files, and pip's choice between wheels and source archives.
use std::collections::HashSet;

use super::names::normalize_name;
use crate::preset::locks::package::{LockedPackage, check_count};

const ALL: &str = ":all:";
/// The long options allowed in a requirements file. pip also accepts unambiguous prefixes of them.
const LONG_OPTIONS: [&str; 20] = [
    "--all-releases",
    "--config-settings",
    "--constraint",
    "--editable",
    "--extra-index-url",
    "--find-links",
    "--hash",
    "--index-url",
    "--no-binary",
    "--no-index",
    "--no-require-hashes",
    "--only-binary",
    "--only-final",
    "--pre",
    "--prefer-binary",
    "--pypi-url",
    "--require-hashes",
    "--requirement",
    "--trusted-host",
    "--use-feature",
];
/// The options that are recognized only by an exact match: pip's short options, and its obsolete long options.
const EXACT_MATCH_OPTIONS: [&str; 8] =
    ["-c", "-C", "-e", "-f", "-i", "-r", "--global-option", "--install-option"];

/// Expands a possibly abbreviated option to its full name, as pip does.
pub(super) fn expand_option(input: &str) -> Result<&str, String> {
    if LONG_OPTIONS.contains(&input) || EXACT_MATCH_OPTIONS.contains(&input) {
        return Ok(input);
    }
    let mut candidates =
        LONG_OPTIONS.into_iter().filter(|option| input.len() > 2 && option.starts_with(input));
    match (candidates.next(), candidates.next()) {
        (Some(option), None) => Ok(option),
        (Some(first), Some(second)) => {
            Err(format!("{input} may stand for {first} or {second}; write it in full"))
        }
        (None, _) => Err(format!("{input:.40} is no option of a requirements file; take it out")),
    }
}

/// The packages named by pip's `--no-binary` (`sources`) and `--only-binary` (`wheels`). A later option overrides an earlier one, and a
/// package name overrides `:all:`.
#[derive(Default)]
pub(super) struct FormatControl {
    sources: HashSet<String>,
    wheels: HashSet<String>,
}

impl FormatControl {
    pub(super) fn no_binary(&mut self, names: &str) -> Result<(), String> {
        move_names(names, &mut self.wheels, &mut self.sources)
    }

    pub(super) fn only_binary(&mut self, names: &str) -> Result<(), String> {
        move_names(names, &mut self.sources, &mut self.wheels)
    }

    pub(super) fn apply(&self, package: &mut LockedPackage) {
        let name = package.name.repository.as_str();
        let key =
            if self.sources.contains(name) || self.wheels.contains(name) { name } else { ALL };
        package.is_source_only = self.sources.contains(key);
        package.is_wheel_only = self.wheels.contains(key);
    }
}

fn move_names(
    names: &str,
    from: &mut HashSet<String>,
    to: &mut HashSet<String>,
) -> Result<(), String> {
    for name in names.split(',').map(normalize_name) {
        match &*name {
            ":none:" => to.clear(),
            ALL => {
                from.clear();
                *to = HashSet::from([name]);
            }
            _ => {
                from.remove(&name);
                to.insert(name);
                check_count(to.len())?;
            }
        }
    }
    Ok(())
}
