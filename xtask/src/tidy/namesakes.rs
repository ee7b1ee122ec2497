//! No two private types that leave their files have the same name in one crate, so that a search for the name finds one type.
use std::collections::{BTreeMap, BTreeSet};

use super::circles::split_at_crate;

/// Checks all crates. `files` has the path and the whole text of each file. Indented definitions, as in inline modules, are not seen.
pub(super) fn check(files: &[(String, String)]) -> Vec<String> {
    let mut definitions: BTreeMap<(&str, &str), BTreeSet<&str>> = BTreeMap::new();
    for (path, code) in files {
        let Some((folder, file)) = split_at_crate(path) else { continue };
        // A folder `sys` defines the same types once for each operating system.
        if path.contains("/sys/") || path.contains("/tests/") {
            continue;
        }
        for name in code.lines().filter_map(restricted_type) {
            definitions.entry((folder, name)).or_default().insert(file);
        }
    }
    let shared = definitions.into_iter().filter(|(_, files)| files.len() > 1);
    shared
        .map(|((folder, name), files)| {
            let files = Vec::from_iter(files).join(", ");
            format!("{folder}: `{name}` is defined in {files}; name each type for what it is")
        })
        .collect()
}

/// The name of the type or trait that this line defines with a visibility such as `pub(crate)` or `pub(super)`.
fn restricted_type(line: &str) -> Option<&str> {
    let (_, item) = line.strip_prefix("pub(")?.split_once(") ")?;
    let keywords = ["struct ", "enum ", "trait ", "type "];
    let rest = keywords.iter().find_map(|keyword| item.strip_prefix(keyword))?;
    let name = rest.split(|c: char| !c.is_alphanumeric()).next()?;
    // An alias that only fills in the parameters of a type may keep that type's name.
    (!name.is_empty() && !rest.contains(&format!("::{name}<"))).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_that_leave_their_files_have_distinct_names_in_a_crate() {
        for (path, code, expected) in [
            ("crates/x/src/b.rs", "pub(super) enum Plan<'a> {", 1),
            ("crates/x/src/b/c.rs", "pub(in crate::b) type Plan = u8;", 1),
            ("crates/x/src/b.rs", "pub(crate) struct Planner;", 0),
            ("crates/x/src/b.rs", "struct Plan;", 0),
            ("crates/x/src/b.rs", "mod inner {\n    pub(super) struct Plan;\n}", 0),
            ("crates/x/src/b.rs", "pub(crate) type Plan = a::Plan<u8>;", 0),
            ("crates/x/src/sys/b.rs", "pub(crate) struct Plan;", 0),
            ("crates/y/src/b.rs", "pub(crate) struct Plan;", 0),
        ] {
            let files = [("crates/x/src/a.rs", "pub(crate) struct Plan;"), (path, code)];
            let found = check(&files.map(|(path, code)| (path.to_owned(), code.to_owned())));
            assert_eq!(found.len(), expected, "{path}: {code}");
        }
    }
}
