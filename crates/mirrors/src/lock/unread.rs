//! Names the format of a file that no reader takes, and says what to do instead.

use crate::kinds::APT_ADVICE;
use crate::preset::locks::text::{content_lines, is_json};

/// [`unsupported_message`] fills in the names of the formats that are read.
const GIVE_LOCK_ADVICE: &str = "give FORMATS";
const MAKE_NPM_LOCK_ADVICE: &str = "make a lock with `npm install --package-lock-only`";
const GIVE_GO_SUM_ADVICE: &str = "give the go.sum that `go mod tidy` writes";
const MAKE_SUMS_ADVICE: &str = "build with `mvn -Dmaven.repo.local=EMPTY_FOLDER`, and give the output of `find . -type f -exec sha256sum {} +` in that folder";
const MAKE_VERIFICATION_ADVICE: &str = "build with `gradle --gradle-user-home EMPTY_FOLDER --write-verification-metadata sha256`, and give gradle/verification-metadata.xml";
const MAKE_PIXI_LOCK_ADVICE: &str = "make a lock with `pixi lock`";
const LIST_URLS_ADVICE: &str = "list the URLs with `conda list --explicit --md5`";
const USE_CLIENT_ADVICE: &str = "install once through the node, which then has the files";

/// A detection table with rows of `(markers, format name, advice for the user)`. The first row whose markers all occur in the file wins.
type Formats = &'static [(&'static [&'static str], &'static str, &'static str)];

/// Detects unsupported JSON lock formats. Each marker is a JSON string that may occur anywhere in the file.
const JSON_FORMATS: Formats = &[
    (&["lockfileVersion", "nodes", "edges"], "vlt-lock.json", MAKE_NPM_LOCK_ADVICE),
    (&["lockfileVersion", "workspaces"], "Bun's bun.lock", "convert it with `bun install --yarn`"),
    (
        &["_meta", "default"],
        "Pipenv's Pipfile.lock",
        "convert it with `pipenv requirements --hash`",
    ),
    (&["pex_version"], "a lock of Pex", "convert it with `pex3 lock export`"),
    (&["content-hash", "packages"], "Composer's composer.lock", GIVE_LOCK_ADVICE),
    (&["contentHash"], "NuGet's packages.lock.json", GIVE_LOCK_ADVICE),
    (&["nodes", "root"], "Nix's flake.lock", GIVE_LOCK_ADVICE),
    (&["pins"], "Swift's Package.resolved", GIVE_LOCK_ADVICE),
    (&["__metadata"], "a yarn.lock in JSON", USE_CLIENT_ADVICE),
    (&["version", "specifiers"], "Deno's deno.lock", USE_CLIENT_ADVICE),
    (&["version", "remote"], "Deno's deno.lock", USE_CLIENT_ADVICE),
    (&["dependencies"], "a package.json, or a lock without lockfileVersion", MAKE_NPM_LOCK_ADVICE),
    (&["devDependencies"], "a package.json", MAKE_NPM_LOCK_ADVICE),
    (&[], "JSON without npm's lockfileVersion", GIVE_LOCK_ADVICE),
];

/// Detects unsupported non-JSON lock formats. Each marker is a line prefix that never occurs in a name list or a requirements file.
const LINE_FORMATS: Formats = &[
    (&["[metadata]", "lock_version"], "PDM's pdm.lock", "convert it with `pdm export`"),
    (&["[workspace]", "channels"], "pixi.toml", MAKE_PIXI_LOCK_ADVICE),
    (&["[project]", "channels"], "a manifest of pixi", MAKE_PIXI_LOCK_ADVICE),
    (&["[package]"], "Cargo.toml", "make a lock with `cargo generate-lockfile`"),
    (&["[packages]"], "a Pipfile", "convert it with `pipenv requirements --hash`"),
    (&["[tool.poetry"], "a pyproject.toml", "make a lock with `poetry lock`"),
    (&["[project]"], "a pyproject.toml", "make a lock with `uv lock` or `poetry lock`"),
    (&["shrinkwrapVersion:"], "the shrinkwrap.yaml of pnpm 2 or earlier", GIVE_LOCK_ADVICE),
    (&["packages:", "sdks:"], "Dart's pubspec.lock", GIVE_LOCK_ADVICE),
    (&["dependencies:", "digest:"], "Helm's Chart.lock", USE_CLIENT_ADVICE),
    (
        &["dependencies:", "- "],
        "conda's environment.yml",
        "make a lock with `conda-lock`, or list an installed environment with `conda list --explicit --md5`",
    ),
    (
        &["# $ conda create", "# platform:"],
        "a list of conda packages without URLs",
        LIST_URLS_ADVICE,
    ),
    (&["# packages in environment at"], "the table of `conda list`", LIST_URLS_ADVICE),
    (&["GEM", "specs:"], "Bundler's Gemfile.lock", GIVE_LOCK_ADVICE),
    (&["deb http"], "apt's sources.list", APT_ADVICE),
    (&["deb ["], "apt's sources.list", APT_ADVICE),
    (&["Types:", "URIs:"], "a file of apt's sources", APT_ADVICE),
    (&["Package:", "Architecture:"], "dpkg's status or a list of an archive", APT_ADVICE),
    (&["Desired=Unknown/"], "the output of `dpkg -l`", APT_ADVICE),
    (&["Reading package lists"], "output of apt without URLs", APT_ADVICE),
    (&["Listing..."], "the output of `apt list`", APT_ADVICE),
    (
        &["List of packages in environment"],
        "the table of `micromamba list`",
        "list the URLs with `micromamba env export --explicit --md5`",
    ),
    (&["The following files have been resolved"], "the output of Maven", MAKE_SUMS_ADVICE),
    (&["PODS:"], "Podfile.lock", GIVE_LOCK_ADVICE),
    (&["%{"], "Elixir's mix.lock", GIVE_LOCK_ADVICE),
    (&["module ", "go 1."], "go.mod", GIVE_GO_SUM_ADVICE),
    (&["## explicit"], "Go's vendor/modules.txt", GIVE_GO_SUM_ADVICE),
    (
        &["go 1.", "use "],
        "go.work",
        "give go.work.sum, and the go.sum that `go mod tidy` writes in each module",
    ),
    (&["provider \""], "a lock of Terraform", GIVE_LOCK_ADVICE),
    (&["# This is a Gradle generated file"], "gradle.lockfile", MAKE_VERIFICATION_ADVICE),
    (&["dependencies {"], "a build script of Gradle", MAKE_VERIFICATION_ADVICE),
    (&["[libraries]"], "a version catalog of Gradle", MAKE_VERIFICATION_ADVICE),
    (&["<project"], "a pom.xml", MAKE_SUMS_ADVICE),
    (&["[INFO] "], "the output of Maven", MAKE_SUMS_ADVICE),
];

/// Identifies an unsupported format, and returns its name and advice for the user. The supported lock formats must be ruled out first.
pub(super) fn detect_unsupported(text: &str) -> Option<(&'static str, &'static str)> {
    let first_line = content_lines(text).next()?;
    let is_json = is_json(text);
    let has_marker = |marker: &&str| {
        if is_json {
            text.contains(&format!("\"{marker}\""))
        } else {
            text.contains(marker)
                && text.split(['\n', '\r']).any(|line| line.trim_start().starts_with(marker))
        }
    };
    let formats = if is_json { JSON_FORMATS } else { LINE_FORMATS };
    if let Some(&(_, name, advice)) =
        formats.iter().find(|(markers, ..)| markers.iter().all(has_marker))
    {
        return Some((name, advice));
    }
    let key = first_line
        .split(|character: char| !character.is_ascii_alphanumeric() && !"-_".contains(character))
        .next()?;
    let rest = first_line.strip_prefix(key)?;
    let is_kind = crate::kinds::find_preset(key).is_some() || key.eq_ignore_ascii_case("ollama");
    let name = if first_line.starts_with('<') {
        "HTML or XML"
    } else if first_line == "[" || first_line.starts_with("[{") {
        "a list in JSON"
    } else if text.contains('[')
        && content_lines(text).any(|line| line.starts_with('[') && line.ends_with(']'))
    {
        "TOML or INI of another tool"
    } else if first_line == "---" || !is_kind && (rest == ":" || rest.starts_with(": ")) {
        "YAML of another tool"
    } else {
        return None;
    };
    Some((name, GIVE_LOCK_ADVICE))
}

pub(super) fn unsupported_message(text: &str, formats: &str) -> String {
    let (name, advice) = detect_unsupported(text).unwrap_or(("no lock", GIVE_LOCK_ADVICE));
    let advice = advice.replace("FORMATS", formats);
    format!("it looks like {name}, and this format is not read; {advice}")
}
