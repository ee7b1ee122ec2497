//! `cargo xtask tidy`: the rules of the house, checked by a program. Each message says how to mend what it found.
mod api;
mod arrows;
mod circles;
mod impls;
mod links;
mod namesakes;
mod shape;
mod source;
mod text;
mod tuples;

use std::fs;
use std::path::Path;
use std::process::Command;

/// Checks all rules, and prints the findings. Returns `true` if there are none.
///
/// With `accept_api`, additions to the public API are written into its lists.
pub(crate) fn run(accept_api: bool) -> bool {
    let found = findings(Path::new("."), accept_api);
    for finding in &found {
        println!("tidy: {finding}");
    }
    found.is_empty()
}

fn findings(top: &Path, accept_api: bool) -> Vec<String> {
    let mut found = arrows::check(top);
    let files = match files(top) {
        Ok(files) => files,
        Err(why) => {
            found.push(why);
            return found;
        }
    };
    let mut whole_texts = Vec::new();
    let mut sources = Vec::new();
    for path in files {
        // A listed file that cannot be read was deleted and not yet committed, or is a folder behind a symbolic link.
        let Ok(bytes) = fs::read(top.join(&path)) else { continue };
        let text = String::from_utf8_lossy(&bytes);
        found.extend(text::words(&path, &text));
        if has_extension(&path, "rs") {
            found.extend(source::check(&path, &text));
            found.extend(tuples::check(&path, &text));
            whole_texts.push((path.clone(), text.to_string()));
            sources.push((path.clone(), source::without_tests(&path, &text)));
        }
        found.extend(links::check(&path, &text, |target| {
            let target = top.join(target);
            target.exists().then(|| fs::read_to_string(target).unwrap_or_default())
        }));
    }
    found.extend(circles::check(&sources));
    found.extend(impls::check(&sources));
    found.extend(shape::check(&sources));
    found.extend(namesakes::check(&whole_texts));
    found.extend(api::check(top, &sources, accept_api));
    found
}

/// The tracked files, and those that would be if they were added. An empty list is an error, because
/// it would pass every rule.
fn files(top: &Path) -> Result<Vec<String>, String> {
    let mut git = Command::new("git");
    git.current_dir(top).args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let output =
        git.output().map_err(|error| format!("git did not start ({error}); install it"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let files: Vec<String> =
        text.split('\0').filter(|path| !path.is_empty()).map(str::to_owned).collect();
    if output.status.success() && !files.is_empty() {
        return Ok(files);
    }
    let why = String::from_utf8_lossy(&output.stderr);
    Err(format!("git ls-files named no file ({}); run this in a clone", why.trim()))
}

fn has_extension(path: &str, extension: &str) -> bool {
    Path::new(path).extension().is_some_and(|found| found == extension)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_without_files_to_check_is_a_finding() {
        let found = files(Path::new("/")).expect_err("no repository");
        assert!(found.contains("run this in a clone"), "{found}");
    }
}
