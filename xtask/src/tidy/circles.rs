//! Circles between the files or the folders of a crate: modules that import from each other, directly or through others. None of them
//! can be read or tested alone. A folder imports what any of its files imports.
//!
//! An import is any path outside tests that begins with `crate`, `super`, `self` or a module that the file declares. It leads to the
//! file that has the item, behind re-exports. Two kinds do not count: `pub use`, which only gives an item one more name, and what a module
//! imports from the files below it, because it is made of them, and they may use what it defines. Paths that a macro writes are not seen.
use std::collections::{BTreeMap, BTreeSet};

/// The place of a module in its crate: `["a", "b"]` for `src/a/b.rs`.
type ModulePath<'a> = Vec<&'a str>;

/// The imports of one file.
#[derive(Debug, Default)]
struct Imports<'a> {
    /// Paths of items, from the top of the crate.
    paths: BTreeSet<ModulePath<'a>>,
    /// Names that `use` brings into the module, where others may find them again.
    names: BTreeMap<&'a str, ModulePath<'a>>,
}

/// Checks all crates, including the benchmarks and xtask. `files` has the path and the code of each file.
pub(super) fn check(files: &[(String, String)]) -> Vec<String> {
    let mut crates: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for (path, code) in files {
        if let Some((name, file)) = split_at_crate(path) {
            crates.entry(name).or_default().push((file, code));
        }
    }
    let found = crates.iter().flat_map(|(name, files)| {
        circles(files).into_iter().map(move |circle| {
            let modules = circle.join(", ");
            format!(
                "{name}: these modules import each other: {modules}; move what they share into a module that imports none of them"
            )
        })
    });
    found.collect()
}

/// Splits a path into the folder of its crate and the file's path among the crate's sources. Each folder in `src/bin` is a crate.
pub(super) fn split_at_crate(path: &str) -> Option<(&str, &str)> {
    let (package, file) = path.split_once("/src/")?;
    match file.strip_prefix("bin/").and_then(|program| program.split_once('/')) {
        Some((_, file)) => Some((path.strip_suffix(file)?.trim_end_matches('/'), file)),
        None => Some((package, file)),
    }
}

/// The groups of files, and of folders and files side by side, that import each other.
fn circles(files: &[(&str, &str)]) -> BTreeSet<Vec<String>> {
    let modules: BTreeMap<ModulePath, Imports> =
        files.iter().map(|(path, code)| (module(path), imports(&module(path), code))).collect();
    let mut of_files = Arrows::new();
    let mut of_siblings = Arrows::new();
    for (from, imports) in &modules {
        let homes = imports.paths.iter().filter_map(|path| home(&modules, path, 0));
        for to in homes.filter(|to| !to.starts_with(from)) {
            of_files.entry(from).or_default().insert(to);
            if let Some(fork) = from.iter().zip(to).position(|(from, to)| from != to) {
                of_siblings.entry(&from[..=fork]).or_default().insert(&to[..=fork]);
            }
        }
    }
    groups(&of_files).chain(groups(&of_siblings)).collect()
}

/// The modules that each module imports.
type Arrows<'a> = BTreeMap<&'a [&'a str], BTreeSet<&'a [&'a str]>>;

/// For each module on a circle, all modules that it reaches and that reach it.
fn groups<'a>(arrows: &'a Arrows<'a>) -> impl Iterator<Item = Vec<String>> {
    let mut reached = Arrows::new();
    for module in arrows.keys() {
        let mut seen = BTreeSet::new();
        let mut next = vec![*module];
        while let Some(from) = next.pop() {
            next.extend(arrows.get(from).into_iter().flatten().filter(|to| seen.insert(**to)));
        }
        reached.insert(module, seen);
    }
    let group = move |module| {
        let leads_back =
            |other: &&&[&str]| reached.get(**other).is_some_and(|seen| seen.contains(module));
        reached[module].iter().filter(leads_back).map(|other| other.join("::")).collect::<Vec<_>>()
    };
    arrows.keys().map(group).filter(|group| group.len() > 1)
}

/// The module of a file. Both `a/mod.rs` and `a.rs` are the module `a`.
fn module(path: &str) -> ModulePath<'_> {
    let path = path.trim_end_matches(".rs");
    let path = path.strip_suffix("/mod").unwrap_or(path);
    path.split('/').filter(|part| !matches!(*part, "lib" | "main")).collect()
}

/// The module whose file has the item, behind a few re-exports at most.
fn home<'m, 'a>(
    modules: &'m BTreeMap<ModulePath<'a>, Imports<'a>>,
    path: &[&'a str],
    followed: usize,
) -> Option<&'m ModulePath<'a>> {
    let longest = (0..=path.len()).rev().find_map(|len| modules.get_key_value(&path[..len]));
    let (module, imports) = longest?;
    let rest = &path[module.len()..];
    match rest.first().and_then(|name| imports.names.get(name)) {
        Some(target) if followed < 8 => home(modules, &[target, &rest[1..]].concat(), followed + 1),
        _ => Some(module),
    }
}

fn imports<'a>(module: &ModulePath<'a>, code: &'a str) -> Imports<'a> {
    let tokens = tokens(code);
    let declared = tokens.windows(3).filter(|next| next[0] == "mod" && next[2] == ";");
    let declared: BTreeSet<&str> = declared.map(|next| next[1]).collect();
    let mut imports = Imports::default();
    let mut at = 0;
    let mut in_use = false;
    let mut is_public = false;
    while at < tokens.len() {
        let next = tokens.get(at + 1).copied().unwrap_or_default();
        if tokens[at] == "use" {
            is_public = at > 0 && tokens[at - 1] == "pub";
        }
        in_use = (tokens[at] == "use" && next != "<") || (in_use && tokens[at] != ";");
        let first =
            matches!(tokens[at], "crate" | "super" | "self") || declared.contains(tokens[at]);
        let begins = at == 0 || !matches!(tokens[at - 1], "::" | "." | "mod");
        if !first || !begins || !(in_use || next == "::") {
            at += 1;
            continue;
        }
        let mut leaves = Vec::new();
        at = read_path(&tokens, at, &[], &mut leaves);
        for (path, name) in leaves {
            let path = absolute(module, &path);
            if in_use && name != "*" {
                imports.names.insert(name, path.clone());
            }
            if !(in_use && is_public) {
                imports.paths.insert(path);
            }
        }
    }
    imports
}

/// Splits code into words, `::`, and single characters.
fn tokens(code: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut tokens = Vec::new();
    let mut rest = code.trim_start();
    while let Some(first) = rest.chars().next() {
        let len = match first {
            _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
            ':' if rest.starts_with("::") => 2,
            _ => first.len_utf8(),
        };
        tokens.push(&rest[..len]);
        rest = rest[len..].trim_start();
    }
    tokens
}

/// Reads `a::{b, c::d as e}` to its end: `a::b` under the name `b`, and `a::c::d` under the name `e`.
fn read_path<'a>(
    tokens: &[&'a str],
    mut at: usize,
    before: &[&'a str],
    leaves: &mut Vec<(ModulePath<'a>, &'a str)>,
) -> usize {
    let token = |at: usize| tokens.get(at).copied().unwrap_or_default();
    let mut path = before.to_vec();
    loop {
        if token(at) == "{" {
            while !matches!(token(at), "}" | "") {
                at = read_path(tokens, at + 1, &path, leaves);
            }
            return at + 1;
        }
        if token(at).starts_with(|c: char| c.is_alphanumeric() || c == '_') {
            path.push(token(at));
            at += 1;
        }
        if token(at) == "::" {
            at += 1;
            continue;
        }
        let name = path.iter().rev().find(|part| **part != "self").copied().unwrap_or_default();
        let (name, end) = match token(at) {
            "as" => (token(at + 1), at + 2),
            "*" => ("*", at + 1),
            _ => (name, at),
        };
        // A comma before the closing bracket has no path behind it.
        if path.len() > before.len() || name == "*" {
            leaves.push((path, name));
        }
        return end;
    }
}

/// The path from the top of the crate.
fn absolute<'a>(module: &ModulePath<'a>, path: &[&'a str]) -> ModulePath<'a> {
    let mut absolute = if path[0] == "crate" { Vec::new() } else { module.clone() };
    for part in path {
        match *part {
            "crate" | "self" => {}
            "super" => drop(absolute.pop()),
            name => absolute.push(name),
        }
    }
    absolute
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[(&str, &str)]) -> Vec<Vec<String>> {
        circles(files).into_iter().collect()
    }

    #[test]
    fn files_that_import_each_other_are_a_circle() {
        let top = ("lib.rs", "mod a;\nmod b;\nmod c;\npub use a::A;");
        let a = ("a.rs", "use std::fmt;\nuse crate::{b::{B, C as D}, c};\npub struct A(B);");
        let back = ("b.rs", "fn b() { super::a::new() }");
        let b = ("b.rs", "use super::c::C;");
        let c = ("c/mod.rs", "pub struct C;");
        assert_eq!(found(&[top, a, b, c]), Vec::<Vec<String>>::new());
        assert_eq!(found(&[top, a, back, c]), [["a", "b"]]);
        let far = ("c/mod.rs", "use crate::A;\npub struct C;");
        assert_eq!(found(&[top, a, b, far]), [["a", "b", "c"]], "behind a re-export");
    }

    #[test]
    fn folders_that_import_each_other_are_a_circle_though_no_files_do() {
        let files = [
            ("a/high.rs", "use crate::b::low::B;"),
            ("a/low.rs", "pub struct A;"),
            ("b/low.rs", "pub struct B;"),
            ("b/high.rs", "use crate::a::low::A;"),
        ];
        assert_eq!(found(&files[..3]), Vec::<Vec<String>>::new());
        assert_eq!(found(&files), [["a", "b"]]);
    }

    #[test]
    fn a_module_and_the_files_below_it_may_use_each_other() {
        let files = [("a/mod.rs", "mod b;\nuse b::B;\npub struct A;"), ("a/b.rs", "use super::A;")];
        assert_eq!(found(&files), Vec::<Vec<String>>::new());
    }

    #[test]
    fn tools_and_benchmarks_are_checked_too() {
        for folder in ["xtask/src", "bench/x/src", "bench/x/src/bin/y"] {
            let files = [("a", "use crate::b;"), ("b", "use crate::a;")].map(|(name, text)| {
                let path = format!("{folder}/{name}.rs");
                let code = crate::tidy::source::without_tests(&path, text);
                (path, code)
            });
            assert_eq!(check(&files).len(), 1, "{folder}");
        }
    }

    #[test]
    fn circles_stay_within_a_crate() {
        let file = |path: &str, code: &str| (path.to_owned(), code.to_owned());
        let files = [
            file("crates/x/src/a.rs", "use crate::b;"),
            file("crates/x/src/b.rs", "use crate::a;"),
        ];
        let found = check(&files);
        assert!(found.len() == 1 && found[0].starts_with("crates/x: "), "{found:?}");
        let apart = [files[0].clone(), file("crates/y/src/b.rs", "use crate::a;")];
        assert_eq!(check(&apart), Vec::<String>::new());
    }
}
