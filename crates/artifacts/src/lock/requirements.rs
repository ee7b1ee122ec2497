//! Reads pip's requirements files, as `pip freeze`, `pip-compile` and `uv export` write them.
use std::collections::HashSet;
use std::path::{Path, PathBuf};

use super::machine::Machine;
use super::marker::machines_of;
use super::package::{Lock, LockedPackage, bare_url};

/// Most files that `-r` may bring together, and most indexes that they may add.
const MAX_FILES: usize = 100;
const MAX_INDEXES: usize = 32;
/// Options that do not change which files exact versions need.
const IGNORED: [&str; 13] = [
    "-c",
    "--constraint",
    "--trusted-host",
    "--no-index",
    "--pre",
    "--prefer-binary",
    "--only-binary",
    "--require-hashes",
    "--use-feature",
    "-C",
    "--config-settings",
    "--global-option",
    "--install-option",
];

pub(super) fn read(
    path: &Path,
    text: &str,
    machines: &[Machine],
    load: &dyn Fn(&Path) -> Result<String, String>,
) -> Result<Lock, String> {
    let mut reader = RequirementsReader {
        machines,
        files: vec![path.to_owned()],
        ..RequirementsReader::default()
    };
    reader.file(path, text)?;
    let mut next = 1;
    while let Some(path) = reader.files.get(next).cloned() {
        reader.file(&path, &load(&path)?)?;
        next += 1;
    }
    // An option holds for all files, wherever it stands.
    let RequirementsReader { mut lock, index, mut extra_indexes, source_only, .. } = reader;
    extra_indexes.push(index);
    for package in &mut lock.packages {
        package.indexes.clone_from(&extra_indexes);
        package.is_source_only =
            source_only.contains(":all:") || source_only.contains(&package.name.repository);
    }
    Ok(lock)
}

#[derive(Default)]
struct RequirementsReader<'a> {
    machines: &'a [Machine],
    lock: Lock,
    files: Vec<PathBuf>,
    index: String,
    extra_indexes: Vec<String>,
    source_only: HashSet<String>,
}

impl RequirementsReader<'_> {
    fn file(&mut self, path: &Path, text: &str) -> Result<(), String> {
        for (number, line) in logical_lines(text) {
            let place = format!("{}: line {number}", path.display());
            self.line(path, &place, &line).map_err(|why| format!("{place}: {why}"))?;
        }
        Ok(())
    }

    fn line(&mut self, path: &Path, place: &str, line: &str) -> Result<(), String> {
        let (requirement, rest) = split_at_word(line, '-');
        let mut hashes = Vec::new();
        for (option, value) in options(rest) {
            match option {
                "--hash" if requirement.trim().is_empty() => {
                    return Err(
                        "--hash belongs to no package; end the line before it with a backslash"
                            .into(),
                    );
                }
                "--hash" => hashes.push(value.to_owned()),
                "-r" | "--requirement" => self.include(path, value)?,
                "-e" | "--editable" => self.direct(place, value),
                "-i" | "--index-url" => self.index = bare_url(value).unwrap_or_default(),
                "--extra-index-url" if self.extra_indexes.len() >= MAX_INDEXES => {
                    return Err(format!(
                        "there are more than {MAX_INDEXES} indexes; split the file"
                    ));
                }
                "--extra-index-url" => self.extra_indexes.extend(bare_url(value)),
                "--no-binary" if value == ":none:" => self.source_only.clear(),
                "--no-binary" => self.source_only.extend(
                    value.split(',').map(|name| name.to_ascii_lowercase().replace(['_', '.'], "-")),
                ),
                "-f" | "--find-links" => self.lock.warnings.push(format!(
                    "{place}: --find-links is ignored, so all packages must be in an index"
                )),
                _ if IGNORED.contains(&option) => {}
                _ => {
                    return Err(format!(
                        "{option:.40} is no option of a requirements file; take it out"
                    ));
                }
            }
        }
        self.requirement(place, requirement.trim(), &hashes)
    }

    fn requirement(&mut self, place: &str, text: &str, hashes: &[String]) -> Result<(), String> {
        let (pin, marker) =
            text.split_once(';').map_or((text, None), |(pin, marker)| (pin.trim(), Some(marker)));
        let end = pin.find(|own: char| !own.is_ascii_alphanumeric() && !"-_.".contains(own));
        let (name, rest) = pin.split_at(end.unwrap_or(pin.len()));
        let after_extras = rest.trim_start().strip_prefix('[').and_then(|own| own.split_once(']'));
        let rest = after_extras.map_or(rest, |(_, rest)| rest).trim();
        let is_archive = [".whl", ".tar.gz", ".zip"].iter().any(|end| pin.ends_with(end));
        if let Some(source) = rest.strip_prefix('@').filter(|own| own.contains(['/', ':', '\\'])) {
            self.direct(&format!("pypi:{name}"), source.trim());
        } else if pin.starts_with(['.', '/'])
            || pin.starts_with("file:")
            || pin.contains("://")
            || is_archive
        {
            self.direct(place, pin);
        } else if !text.is_empty() {
            let version = exact_version(rest).ok_or_else(|| format!(
                "`{name:.200}` has no exact version; write NAME==VERSION, or make a lock with `uv pip compile`, `pip-compile` or `pip freeze`. In a list of names, each line begins with / or a kind such as pypi:"
            ))?;
            let mut package =
                LockedPackage::new("pypi", name, version, machines_of(marker, self.machines)?)?;
            package.hashes = self.lock.hashes(&package.name, hashes)?;
            self.lock.packages.extend((!package.machines.is_empty()).then_some(package));
        }
        Ok(())
    }

    /// A requirement without an index. A path inside the project travels with the project.
    fn direct(&mut self, what: &str, source: &str) {
        if source.starts_with(['/', '\\'])
            || source.starts_with("..")
            || source.starts_with("file:/")
        {
            self.lock.leave_out(what, "a path");
        } else if source.contains("://") || source.starts_with("git+") {
            self.lock.leave_out(what, "a URL");
        }
    }

    fn include(&mut self, from: &Path, name: &str) -> Result<(), String> {
        if name.contains("://") || name.is_empty() {
            return Err(
                "-r must name a local file, because no other server than the node is asked".into(),
            );
        }
        let path = from.with_file_name(name.replace('\\', "/"));
        if self.files.len() >= MAX_FILES {
            return Err(format!(
                "-r includes more than {MAX_FILES} files; check that they do not include each other"
            ));
        } else if !self.files.contains(&path) {
            self.files.push(path);
        }
        Ok(())
    }
}

/// The lines without comments and with their continuations, each with the number of its first part.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let (mut lines, mut is_continued) = (Vec::<(usize, String)>::new(), false);
    for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        let line = split_at_word(line.trim_start_matches('\u{feff}'), '#').0.trim_end();
        let part = line.strip_suffix('\\').unwrap_or(line);
        match lines.last_mut().filter(|_| is_continued) {
            Some((_, begun)) => begun.push_str(part),
            None if line.is_empty() => {}
            None => lines.push((number, part.to_owned())),
        }
        is_continued = part != line;
    }
    lines
}

/// Splits before the first word that begins with a sign.
fn split_at_word(text: &str, sign: char) -> (&str, &str) {
    let mut splits = text.match_indices(sign).map(|(at, _)| text.split_at(at));
    splits
        .find(|(before, _)| before.is_empty() || before.ends_with(char::is_whitespace))
        .unwrap_or((text, ""))
}

/// The options in a text that begins with one, with their values.
fn options(mut rest: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || {
        let end = if rest.strip_prefix('-')?.starts_with('-') {
            rest.find(|own: char| own == '=' || own.is_whitespace())
        } else {
            rest.char_indices().nth(2).map(|(at, _)| at)
        };
        let (option, after) = rest.split_at(end.unwrap_or(rest.len()));
        let (value, next) = split_at_word(after, '-');
        rest = next;
        Some((option, value.trim_start_matches('=').trim().trim_matches(['"', '\''])))
    })
}

fn exact_version(specifiers: &str) -> Option<&str> {
    let all = specifiers.trim_start_matches('(').trim_end_matches(')').split(',');
    let mut exact =
        all.filter_map(|own| Some(own.trim().strip_prefix("==")?.trim_start_matches('=').trim()));
    exact.find(|version| !version.is_empty() && !version.contains('*'))
}
