//! The licence notices of the crates that are linked into the program.
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde_json::Value;

use super::program::DistTarget;
use super::tools::{Result, output};

/// The names of the files with notices begin with one of these.
const PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

/// Each distinct text, with the files that contain it.
type Texts = BTreeMap<String, BTreeSet<String>>;

/// Lists the crates with their licences, and then the texts of their notices.
pub(super) fn render(target: DistTarget) -> Result<String> {
    let triple = target.triple();
    let cargo = |arguments: &str| {
        output(crate::build_command("cargo").args(arguments.split(' ')).args([&triple, "--locked"]))
    };
    // The metadata alone would include the crates that only tests and other features need.
    let linked = cargo("tree -p straightway -e normal,no-proc-macro --prefix none --target")?;
    let metadata: Value =
        serde_json::from_str(&cargo("metadata --format-version 1 --filter-platform")?)?;
    let mut lines = vec!["Straightway contains these crates. Their notices follow.\n".to_owned()];
    let mut texts = Texts::new();
    for package in metadata["packages"].as_array().ok_or("cargo metadata lists no packages")? {
        let field = |key: &str| package[key].as_str().unwrap_or_default();
        let name = format!("{} v{}", field("name"), field("version"));
        // The workspace's own crates do not match, because their lines end with a path.
        if linked.lines().any(|line| line == name) {
            lines.push(format!("{name} ({}) {}", field("license"), field("repository")));
            collect(&Path::new(field("manifest_path")).with_file_name(""), &name, &mut texts)?;
        }
    }
    for (text, files) in texts {
        lines.push(format!("\n{}", "=".repeat(80)));
        lines.extend(files);
        lines.push(format!("\n{text}"));
    }
    Ok(lines.join("\n"))
}

/// Adds the notices in a directory to `texts`. Also searches subdirectories, because bundled C libraries have their notices there.
fn collect(directory: &Path, label: &str, texts: &mut Texts) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let label = format!("{label}/{name}");
        if entry.file_type()?.is_dir() && !name.starts_with('.') {
            collect(&entry.path(), &label, texts)?;
        } else if PREFIXES.iter().any(|prefix| name.to_uppercase().starts_with(prefix)) {
            let text = String::from_utf8_lossy(&fs::read(entry.path())?).into_owned();
            texts.entry(text).or_default().insert(label);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_notices_are_found_and_equal_texts_are_merged() {
        let top = tempfile::tempdir().unwrap();
        fs::create_dir(top.path().join("c")).unwrap();
        for name in ["license-mit", "c/COPYING", "README.md"] {
            fs::write(top.path().join(name), "terms").unwrap();
        }
        let mut texts = Texts::new();
        collect(top.path(), "a", &mut texts).unwrap();
        let files = ["a/c/COPYING", "a/license-mit"].map(str::to_owned);
        assert_eq!(texts, Texts::from([("terms".to_owned(), files.into())]));
    }
}
