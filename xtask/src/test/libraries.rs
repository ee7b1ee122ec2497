//! The libraries as other programs use them: in projects outside the checkout, with the lines that their guide gives.
use std::io;
use std::path::Path;

use super::Tally;
use super::proxy::succeeds;

const GUIDE: &str = "docs/guides/libraries.md";
/// Where the guide takes the crates from. The projects take them from the checkout instead.
const SOURCE: &str = concat!("git = \"", env!("CARGO_PKG_REPOSITORY"), "\"");
/// All projects are built here, so that they share their dependencies.
const TARGET: &str = "target/libraries";
const PROST: &str = "crates/wire/tests/prost";

/// The guide's instructions for one library.
#[derive(Debug, PartialEq, Eq)]
struct Usage<'a> {
    /// The folder of the library's crate.
    folder: &'a str,
    /// The example that the guide runs.
    example: &'a str,
    /// The lines for `Cargo.toml`.
    dependencies: &'a str,
}

/// Builds copies of the examples of each library, and runs the one that the guide names.
pub(super) fn libraries(tally: &mut Tally) {
    let guide = std::fs::read_to_string(GUIDE).unwrap_or_default();
    let usages = usages(&guide);
    if usages.is_empty() {
        println!("{GUIDE} has no section with lines for Cargo.toml and an example");
        tally.note("libraries", false);
    }
    for usage in usages {
        let outcome = run_copy(&usage);
        if let Err(error) = &outcome {
            println!("the examples of {} could not be copied: {error}", usage.folder);
        }
        tally.note("libraries", outcome.unwrap_or(false));
    }
    test_with_prost(tally);
}

fn usages(guide: &str) -> Vec<Usage<'_>> {
    guide.split("\n## ").filter_map(usage).collect()
}

fn usage(section: &str) -> Option<Usage<'_>> {
    let (_, block) = section.split_once("```toml\n")?;
    let (dependencies, _) = block.split_once("```")?;
    let (_, command) = section.split_once("cargo run -p straightway-")?;
    let (folder, rest) = command.split_once(" --example ")?;
    Some(Usage { folder, example: rest.split_whitespace().next()?, dependencies })
}

/// The manifest of a project with these dependencies, whose crates of this project come from the checkout at `top`.
fn manifest(dependencies: &str, top: &Path) -> String {
    let mut manifest = "[package]\nname = \"user\"\nedition = \"2024\"\n\n".to_owned();
    for line in dependencies.lines() {
        let name = line.split_whitespace().next().unwrap_or_default();
        let folder = top.join("crates").join(name.trim_start_matches("straightway-"));
        manifest += &line.replace(SOURCE, &format!("path = '{}'", folder.display()));
        manifest.push('\n');
    }
    manifest + "\n[profile.dev]\ndebug = false\n"
}

/// Whether all examples of one file compile, and the named one succeeds. Those in folders are tools for this repository.
fn run_copy(usage: &Usage<'_>) -> io::Result<bool> {
    let top = std::env::current_dir()?;
    let project = tempfile::tempdir()?;
    let examples = project.path().join("examples");
    std::fs::create_dir(&examples)?;
    for entry in std::fs::read_dir(format!("crates/{}/examples", usage.folder))? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            std::fs::copy(entry.path(), examples.join(entry.file_name()))?;
        }
    }
    std::fs::write(project.path().join("Cargo.toml"), manifest(usage.dependencies, &top))?;
    std::fs::copy("Cargo.lock", project.path().join("Cargo.lock"))?;
    let cargo = |arguments: &[&str]| {
        println!("cargo {} (a copy of the examples of {})", arguments.join(" "), usage.folder);
        let mut command = crate::cargo();
        command.args(arguments).current_dir(project.path());
        succeeds(command.env("CARGO_TARGET_DIR", top.join(TARGET)))
    };
    Ok(cargo(&["build", "--examples"]) && cargo(&["run", "--example", usage.example]))
}

/// The crate `wire` in a program whose raft-rs is built with prost.
fn test_with_prost(tally: &mut Tally) {
    super::install(
        tally,
        "libraries",
        &[("protoc", "protobuf-compiler", "builds raft with prost")],
    );
    if !super::is_installed("protoc") {
        return;
    }
    if let Err(error) = std::fs::copy("Cargo.lock", format!("{PROST}/Cargo.lock")) {
        println!("Cargo.lock could not be copied to {PROST}: {error}");
        return tally.note("libraries", false);
    }
    let manifest = format!("--manifest-path={PROST}/Cargo.toml");
    let environment = [("CARGO_TARGET_DIR", TARGET)];
    tally.tests("libraries", &["test", &manifest], &environment);
    for example in ["raft_transport", "zero_copy_example"] {
        tally.cargo("libraries", &["run", &manifest, "--example", example], &environment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_guide_shows_an_existing_example_of_each_library() {
        let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        let guide = std::fs::read_to_string(top.join(GUIDE)).expect("the guide");
        let usages = usages(&guide);
        let folders: Vec<_> = usages.iter().map(|usage| usage.folder).collect();
        assert_eq!(folders, ["cache", "buffer", "packet", "wire", "codec"]);
        for Usage { folder, example, dependencies } in usages {
            assert!(top.join(format!("crates/{folder}/examples/{example}.rs")).exists());
            let manifest = manifest(dependencies, Path::new("/top"));
            let line = format!("straightway-{folder} = {{ path = '/top/crates/{folder}'");
            assert!(manifest.contains(&line) && !manifest.contains("git ="), "{manifest}");
        }
    }
}
