//! Inherent `impl` blocks outside the directory of their type. Calls to their methods need no import, so they would hide a circle.
use std::collections::BTreeMap;
use std::path::Path;

/// The crates that keep the rule.
const CHECKED: &[&str] = &["crates/proxy/src/"];

/// Checks shipped code: the path of each file, and its lines.
pub(super) fn check(files: &[(String, String)]) -> Vec<String> {
    let files = files.iter().filter(|(path, _)| CHECKED.iter().any(|top| path.starts_with(top)));
    let mut homes: BTreeMap<&str, Vec<&Path>> = BTreeMap::new();
    for (path, code) in files.clone() {
        for name in code.lines().filter_map(defined) {
            homes.entry(name).or_default().extend(Path::new(path).parent());
        }
    }
    let is_at_home = |path: &str, name: &str| {
        homes.get(name).into_iter().flatten().any(|folder| Path::new(path).starts_with(folder))
    };
    let mut findings = Vec::new();
    for (path, code) in files.clone() {
        for name in code.lines().filter_map(implemented).filter(|name| !is_at_home(path, name)) {
            findings.push(format!("{path}: `impl {name}` is outside the directory of its type; move it there, or write a function"));
        }
    }
    findings
}

/// The name of the struct or enum that this line defines.
fn defined(line: &str) -> Option<&str> {
    let mut words = line.split(|c: char| !c.is_alphanumeric() && c != '_');
    words.find(|word| matches!(*word, "struct" | "enum"))?;
    words.next()
}

/// The type of an inherent `impl` that begins with this line.
pub(super) fn implemented(line: &str) -> Option<&str> {
    let rest =
        line.strip_prefix("impl").filter(|rest| rest.ends_with('{') && !rest.contains(" for "))?;
    // The name is the first word outside the parameters.
    let mut depth = 0_u32;
    let start = rest.find(|c: char| {
        depth = depth + u32::from(c == '<') - u32::from(c == '>' && depth > 0);
        depth == 0 && c.is_alphabetic()
    })?;
    rest[start..].split(['<', ' ']).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_stay_in_the_directory_of_their_type() {
        let with = |path: &str, code: &str| {
            let files = [("cache/service.rs", "pub struct Cache<'a> {"), (path, code)];
            check(&files.map(|(path, code)| (format!("crates/proxy/src/{path}"), code.to_owned())))
                .len()
        };
        assert_eq!(with("cache/hot/mod.rs", "impl<B: Body<Data = u8> + Send> Cache<B> {"), 0);
        assert_eq!(with("mirror/ask.rs", "impl<'a> Cache<'a> {"), 1);
        assert_eq!(with("mirror/ask.rs", "impl Origin for Cache<'_> {"), 0);
    }
}
