//! The public API of the crates, compared with the committed lists in `xtask/api`.
//!
//! The sources are parsed and not compiled, so the check needs no nightly rustdoc and takes seconds. It sees types as they are spelled,
//! and does not see auto traits such as `Send`.
mod describe;
mod exports;
mod macros;
mod modules;
mod spell;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use modules::Modules;

const LISTS: &str = "xtask/api";
/// The internal crates. Only the items that another crate re-exports from them are promised.
const INTERNAL: &[&str] = &[
    "straightway_artifacts",
    "straightway_ledger",
    "straightway_mirrors",
    "straightway_proxy",
    "straightway_s3",
    "straightway_testing",
];
const ACCEPT: &str = "cargo xtask tidy --accept-api";

/// Compares the API of `shipped` (paths and code) with the lists. With `accept`, a list without a break is written anew.
pub(super) fn check(top: &Path, shipped: &[(String, String)], accept: bool) -> Vec<String> {
    let modules = match Modules::parse(shipped) {
        Ok(modules) => modules,
        Err(why) => return vec![why],
    };
    let mut found = Vec::new();
    for (name, lines) in exports::lists(&modules, INTERNAL) {
        let path = format!("{LISTS}/{}.txt", name.replace('_', "-"));
        let text = fs::read_to_string(top.join(&path)).unwrap_or_default();
        let listed: BTreeSet<String> = text.lines().map(str::to_owned).collect();
        let broken = breaks(&listed, &lines);
        found.extend(broken.iter().map(|line| {
            format!(
                "{path}: `{line}` was removed or changed, which breaks callers; keep it, and add the new form beside it. \
                 If only its spelling has changed, delete the line from the list"
            )
        }));
        if !accept {
            found.extend(lines.difference(&listed).map(|line| {
                format!("{path}: `{line}` is new; make it private, or promise it for good with `{ACCEPT}`")
            }));
        } else if broken.is_empty() {
            let text = lines.iter().fold(String::new(), |text, line| text + line + "\n");
            let folder = fs::create_dir_all(top.join(LISTS));
            if let Err(error) = folder.and_then(|()| fs::write(top.join(&path), text)) {
                found.push(format!("{path} could not be written: {error}"));
            }
        }
    }
    found
}

/// The promises of `listed` that `current` does not keep.
fn breaks(listed: &BTreeSet<String>, current: &BTreeSet<String>) -> Vec<String> {
    without_aliases(listed).difference(&without_aliases(current)).cloned().collect()
}

/// Replaces each line `ALIAS = PATH` with the lines of `PATH` and its members. Which path of an item is the alias then makes no difference.
fn without_aliases(lines: &BTreeSet<String>) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for line in lines {
        let Some((alias, path)) = line.split_once(" = ").filter(|(alias, _)| !alias.contains(' '))
        else {
            all.insert(line.clone());
            continue;
        };
        let rests = lines.range(path.to_owned()..).map_while(|line| line.strip_prefix(path));
        let suffixes = rests.filter(|rest| rest.starts_with([' ', ':']));
        all.extend(suffixes.map(|rest| format!("{alias}{rest}")));
    }
    all
}
