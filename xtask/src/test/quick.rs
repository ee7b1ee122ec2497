//! `cargo xtask test --quick`: the tests that an edit is most likely to break.
use std::collections::BTreeSet;
use std::process::Command;

use super::{Tally, WHICH, output_of};

/// Crates whose tests outside `src/` take minutes: only those in changed files run.
const LARGE: &[&str] = &["cluster", "straightway"];

/// The tests to build and run.
#[derive(Debug, Default, PartialEq, Eq)]
struct Selection {
    /// Names of test binaries.
    binaries: BTreeSet<String>,
    /// Conditions in nextest's language. A test runs if one of them holds.
    filters: BTreeSet<String>,
}

/// Runs the unit tests of the changed crates and of those that depend on them, and tests outside `src/` as far as they are quick.
pub(super) fn tests(tally: &mut Tally) {
    let has_tests =
        |path: &str| std::fs::read_to_string(path).is_ok_and(|text| text.contains("test]\n"));
    let selection = select(&changed(), &binaries, &has_tests);
    if selection.filters.is_empty() {
        return println!("no crate has changed");
    }
    let filter: Vec<String> = selection.filters.into_iter().collect();
    // Examples are not built here, so tests that start them cannot run.
    let filter = format!("({}) - test(/^examples::/)", filter.join(" | "));
    let mut args = [&["nextest", "run"][..], WHICH, &["--lib", "--no-tests", "pass"]].concat();
    args.extend(selection.binaries.iter().flat_map(|name| ["--test", name]));
    args.extend(["-E", &filter]);
    if output_of("cargo-nextest", "--version").is_ok() {
        tally.cargo("tests", &args, &[]);
    } else {
        println!("this needs cargo-nextest (cargo install cargo-nextest)");
        tally.note("tests", false);
    }
}

/// Files that differ from the last commit; if none does, those that it changed.
fn changed() -> Vec<String> {
    let git = |args: &[&str]| {
        let output = Command::new("git").args(args).output();
        let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        text.unwrap_or_default().lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let mut files = git(&["diff", "--name-only", "HEAD"]);
    files.extend(git(&["ls-files", "--others", "--exclude-standard"]));
    if files.is_empty() { git(&["diff", "--name-only", "HEAD~1", "HEAD"]) } else { files }
}

/// The test binaries of a crate: files and folders in `tests/`.
fn binaries(krate: &str) -> Vec<String> {
    let entries =
        std::fs::read_dir(format!("crates/{krate}/tests")).into_iter().flatten().flatten();
    let paths = entries.map(|entry| entry.path());
    let paths = paths.filter(|path| {
        path.extension().is_some_and(|end| end == "rs") || path.join("main.rs").exists()
    });
    let names = paths.filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned()));
    names.collect()
}

/// Selects the tests for the changed files. `binaries` lists a crate's test binaries, and `has_tests` says whether a file has tests.
fn select(
    changed: &[String],
    binaries: &dyn Fn(&str) -> Vec<String>,
    has_tests: &dyn Fn(&str) -> bool,
) -> Selection {
    let mut selection = Selection::default();
    for path in changed {
        let Some((krate, file)) =
            path.strip_prefix("crates/").and_then(|path| path.split_once('/'))
        else {
            continue;
        };
        let package = match krate {
            "straightway" => krate.to_owned(),
            _ => format!("straightway-{krate}"),
        };
        let in_tests = file.strip_prefix("tests/");
        if in_tests.is_none() {
            selection.filters.insert(format!("(rdeps(={package}) & kind(lib))"));
        }
        let all = binaries(krate);
        if !LARGE.contains(&krate) {
            selection.filters.insert(format!("package(={package})"));
            selection.binaries.extend(all);
        } else if let Some(file) = in_tests {
            // `limits.rs`, or `server/limits.rs` for the module `limits` of the binary `server`.
            let (binary, module) = file
                .trim_end_matches(".rs")
                .split_once('/')
                .unwrap_or((file.trim_end_matches(".rs"), ""));
            if all.iter().any(|name| name == binary) {
                // Other modules may use a helper, so all of them run then.
                let is_helper = module.contains('/') || module == "main" || !has_tests(path);
                let is_whole = module.is_empty() || is_helper;
                let tests =
                    if is_whole { String::new() } else { format!(" & test(/^{module}::/)") };
                selection
                    .filters
                    .insert(format!("(package(={package}) & binary(={binary}){tests})"));
                selection.binaries.insert(binary.to_owned());
            }
        }
    }
    selection
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_crates_are_tested_whole_and_large_ones_where_they_changed() {
        let binaries = |krate: &str| match krate {
            "buffer" => vec!["presets".to_owned()],
            _ => vec!["server".to_owned(), "feed_core".to_owned()],
        };
        let select = |path: &str| {
            let found = select(&[path.to_owned()], &binaries, &|path| !path.ends_with("nodes.rs"));
            let lists = [found.binaries, found.filters];
            lists.map(|list| list.into_iter().collect::<Vec<_>>().join(", "))
        };
        assert_eq!(
            select("crates/buffer/src/pool.rs"),
            ["presets", "(rdeps(=straightway-buffer) & kind(lib)), package(=straightway-buffer)"]
        );
        assert_eq!(
            select("crates/straightway/src/lib.rs"),
            ["", "(rdeps(=straightway) & kind(lib))"]
        );
        assert_eq!(
            select("crates/straightway/tests/server/limits.rs"),
            ["server", "(package(=straightway) & binary(=server) & test(/^limits::/))"]
        );
        assert_eq!(
            select("crates/straightway/tests/feed_core.rs"),
            ["feed_core", "(package(=straightway) & binary(=feed_core))"]
        );
        for helper in ["server/main.rs", "server/nodes.rs", "server/tables/objects.txt"] {
            assert_eq!(
                select(&format!("crates/straightway/tests/{helper}")),
                ["server", "(package(=straightway) & binary(=server))"]
            );
        }
        assert_eq!(select("crates/straightway/tests/support/mod.rs"), ["", ""]);
        assert_eq!(select("README.md"), ["", ""]);
    }
}
