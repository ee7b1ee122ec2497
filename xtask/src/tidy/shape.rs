//! The shape of the mirror: shared code names no kind of package, and no folder or type of it outgrows one job.
use std::collections::{BTreeMap, BTreeSet};

use super::impls::implemented;

const MIRROR: &str = "crates/proxy/src/mirror/";
const ARTIFACTS: &str = "crates/artifacts/src/";
const KINDS: &str = "crates/mirrors/src/kinds/";
/// The crates that know mirrors.
const SHARED_CODE: [&str; 5] = ["mirrors", "ledger", "proxy", "artifacts", "straightway"];
/// The files that may name a kind of package all the same.
const MAY_NAME_KINDS: [&str; 6] = [
    // The names under which records are stored.
    "crates/mirrors/src/kind.rs",
    // The crate's exports.
    "crates/mirrors/src/lib.rs",
    // The extensions of archives.
    "crates/proxy/src/mirror/entries/fields.rs",
    // Help for a wrong file, name or address.
    "crates/mirrors/src/lock/unread.rs",
    "crates/straightway/src/cli/argument_tips.rs",
    "crates/straightway/src/http/welcome.rs",
];
/// The names that mean nothing else, so that they also count as a part of an identifier.
const DISTINCT_KINDS: [&str; 4] = ["npm", "pypi", "conda", "maven"];
const OTHER_KINDS: [&str; 4] = ["crates", "go", "apt", "github"];
const MAX_MODULES: usize = 12;
const MAX_FILES_OF_TYPE: usize = 6;

/// Checks shipped code: the path of each file, and its lines.
pub(super) fn check(files: &[(String, String)]) -> Vec<String> {
    let mut findings = Vec::new();
    let mut modules = BTreeSet::new();
    let mut files_of_type = BTreeMap::<_, BTreeSet<_>>::new();
    for (path, code) in files {
        if is_shared(path)
            && let Some(line) = code.lines().find(|line| names_kind(line))
        {
            let line = line.trim();
            findings.push(format!(
                "{path}: `{line}` names a kind of package; ask `PackageKind`, and answer in {KINDS}"
            ));
        }
        modules.extend(path.strip_prefix(MIRROR).and_then(|rest| rest.split(['/', '.']).next()));
        if let Some(top) = [MIRROR, ARTIFACTS].into_iter().find(|top| path.starts_with(top)) {
            for name in code.lines().filter_map(implemented) {
                files_of_type.entry((top, name)).or_default().insert(path);
            }
        }
    }
    modules.remove("mod");
    if modules.len() > MAX_MODULES {
        findings.push(format!("{MIRROR} has more than {MAX_MODULES} modules; put the new code into the one that has its job"));
    }
    for ((top, name), paths) in files_of_type {
        if paths.len() > MAX_FILES_OF_TYPE {
            findings.push(format!("{top}: `{name}` has methods in {} files; give a part of its state a type of its own", paths.len()));
        }
    }
    findings
}

fn is_shared(path: &str) -> bool {
    SHARED_CODE.iter().any(|name| path.starts_with(&format!("crates/{name}/src/")))
        && !path.starts_with(KINDS)
        && !path.contains("/tests/")
        && !MAY_NAME_KINDS.contains(&path)
}

/// Comments and messages may speak of a kind, so in a string only the bare name counts.
fn names_kind(line: &str) -> bool {
    if line.trim_start().starts_with("//") {
        return false;
    }
    let is_kind = |text: &str| DISTINCT_KINDS.contains(&text) || OTHER_KINDS.contains(&text);
    let mut tokens = line.split(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | ':'));
    line.split('"').skip(1).step_by(2).any(is_kind) || tokens.any(is_identifier_of_kind)
}

/// Whether `token` is a path or a compound name, such as `npm::audit`, `is_npm` or `NpmRules`, with a kind among its words.
fn is_identifier_of_kind(token: &str) -> bool {
    let token = token.trim_end_matches(':').replace("PyPi", "Pypi");
    let mut spaced = String::new();
    for (before, letter) in " ".chars().chain(token.chars()).zip(token.chars()) {
        spaced.extend((before.is_lowercase() && letter.is_uppercase()).then_some('_'));
        spaced.push(letter.to_ascii_lowercase());
    }
    let words: Vec<_> = spaced.split("::").flat_map(|name| name.split('_')).collect();
    words.len() > 1 && words.iter().any(|word| DISTINCT_KINDS.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(files: impl IntoIterator<Item = (String, &'static str)>) -> usize {
        let files: Vec<_> = files.into_iter().map(|(path, code)| (path, code.to_owned())).collect();
        check(&files).len()
    }

    #[test]
    fn only_its_own_folder_names_a_kind() {
        for (code, expected) in [
            ("kind == RecordKind::PyPi", 1),
            ("let is_npm = true;", 1),
            ("struct CondaRules;", 1),
            ("use crate::kinds::maven::Pom;", 1),
            (r#"name == "crates""#, 1),
            ("// RecordKind::Npm", 0),
            (r#""npm login needs a name such as npm:PACKAGE""#, 0),
            ("let is_pnpm = secondary;", 0),
        ] {
            assert_eq!(count([(format!("{ARTIFACTS}a.rs"), code)]), expected, "{code}");
            assert_eq!(count([(format!("{KINDS}a.rs"), code)]), 0, "{code}");
        }
    }

    #[test]
    fn modules_and_the_files_of_a_type_are_limited() {
        for (files, expected) in [(MAX_MODULES, 0), (MAX_MODULES + 1, 1)] {
            assert_eq!(count((0..files).map(|n| (format!("{MIRROR}m{n}/a.rs"), ""))), expected);
        }
        for (files, expected) in [(MAX_FILES_OF_TYPE, 0), (MAX_FILES_OF_TYPE + 1, 1)] {
            let paths = (0..files).map(|n| format!("{ARTIFACTS}f{n}.rs"));
            assert_eq!(count(paths.map(|path| (path, "impl<'a> Large<'a> {"))), expected);
        }
    }
}
