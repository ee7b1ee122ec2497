//! Reads pip's requirements files, as `pip freeze`, `pip-compile` and `uv export` write them.
use std::path::{Path, PathBuf};

use super::pip_options::{FormatControl, expand_option};
use crate::kinds::pypi::marker::matching_machines;
use crate::kinds::pypi::requirement::Requirement;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{LockedPackage, MAX_ENTRY_BYTES, ParsedLockFile, index_url};
use crate::preset::locks::reader::{LockFile, LockReader};
use crate::preset::locks::text::{MAX_FILE_BYTES, format_parse_error, normalize_newlines};

/// Maximum number of requirements files, counting those included with `-r`.
const MAX_FILES: usize = 100;
const MAX_INDEXES: usize = 32;

pub(super) const READER: LockReader =
    LockReader { name: "requirements with exact versions", has_marks: None, read };

fn read(&LockFile { path, text, machines, load }: &LockFile<'_>) -> Result<ParsedLockFile, String> {
    let mut parser = RequirementsParser {
        machines,
        files: vec![path.to_owned()],
        ..RequirementsParser::default()
    };
    parser.read_file(path, text, load)?;
    // Apply the index and format options last, because they affect the packages of all files, wherever they appear.
    let RequirementsParser { mut lock, index, mut extra_indexes, formats, .. } = parser;
    extra_indexes.push(index);
    let index_bytes: usize = extra_indexes.iter().map(|url| size_of::<String>() + url.len()).sum();
    if index_bytes.saturating_mul(lock.packages.len()) > MAX_FILE_BYTES {
        return Err(format!(
            "{}: the URLs of its indexes are too long for its number of packages; split it",
            path.display()
        ));
    }
    for package in &mut lock.packages {
        package.indexes.clone_from(&extra_indexes);
        formats.apply(package);
    }
    Ok(lock)
}

#[derive(Default)]
struct RequirementsParser<'a> {
    machines: &'a [TargetMachine],
    lock: ParsedLockFile,
    files: Vec<PathBuf>,
    index: String,
    extra_indexes: Vec<String>,
    formats: FormatControl,
    /// The total size in bytes of the requirements files read so far.
    bytes_read: usize,
}

impl RequirementsParser<'_> {
    fn read_file(
        &mut self,
        path: &Path,
        text: &str,
        load: &dyn Fn(&Path) -> Result<String, String>,
    ) -> Result<(), String> {
        self.bytes_read += text.len();
        if self.bytes_read > MAX_FILE_BYTES {
            return Err(format!(
                "{}: with it, the requirements are longer than {} MiB; split them",
                path.display(),
                MAX_FILE_BYTES >> 20
            ));
        }
        for (line_number, line) in logical_lines(text) {
            let location = format!("{}: line {line_number}", path.display());
            let old_file_count = self.files.len();
            self.read_line(path, &location, &line).map_err(|reason| {
                format_parse_error(path, text, format!("line {line_number}: {reason}"))
            })?;
            // Read a file included with `-r` before the next line, because the order of options matters.
            let included_files = self.files[old_file_count..].to_vec();
            for path in included_files {
                self.read_file(&path, &normalize_newlines(&load(&path)?), load)?;
            }
        }
        Ok(())
    }

    fn read_line(&mut self, path: &Path, location: &str, line: &str) -> Result<(), String> {
        if line.len() > MAX_ENTRY_BYTES {
            return Err("the entry that begins here is too large; make the lock again".into());
        }
        let (requirement, rest) = split_at_word(line, '-');
        let mut hashes = Vec::new();
        for (option, value) in parse_options(rest) {
            match expand_option(option)? {
                "--hash" if requirement.trim().is_empty() => {
                    return Err(
                        "--hash belongs to no package; end the line before it with a backslash"
                            .into(),
                    );
                }
                "--hash" => hashes.push(value.to_owned()),
                "-r" | "--requirement" => self.include(path, value)?,
                "-e" | "--editable" => self.skip_direct_reference(location, value)?,
                "-i" | "--index-url" | "--pypi-url" => self.index = index_url(value),
                "--extra-index-url" if self.extra_indexes.len() >= MAX_INDEXES => {
                    return Err(format!(
                        "there are more than {MAX_INDEXES} indexes; split the file"
                    ));
                }
                "--extra-index-url" => self.extra_indexes.push(index_url(value)),
                "--no-binary" => self.formats.no_binary(value)?,
                "--only-binary" => self.formats.only_binary(value)?,
                "-f" | "--find-links" => self.lock.warn(format!(
                    "{location}: --find-links is ignored, so its packages are looked up in the indexes, where a stranger may have the same name; pin them with --hash, or name their index with --index"
                ))?,
                // Ignore the remaining options, which do not affect the files that a pinned version needs.
                _ => {}
            }
        }
        self.add_requirement(location, requirement.trim(), &hashes)
    }

    fn add_requirement(
        &mut self,
        location: &str,
        text: &str,
        hashes: &[String],
    ) -> Result<(), String> {
        let Requirement { text: pin, name, versions, marker, .. } = Requirement::split(text);
        let is_archive = [".whl", ".tar.gz", ".zip"].iter().any(|end| pin.ends_with(end));
        if let Some(source) =
            versions.strip_prefix('@').filter(|source| source.contains(['/', ':', '\\']))
        {
            self.skip_direct_reference(&format!("pypi:{name}"), source.trim())?;
        } else if pin.starts_with(['.', '/'])
            || pin.starts_with("file:")
            || pin.contains("://")
            || is_archive
        {
            self.skip_direct_reference(location, pin)?;
        } else if !text.is_empty() {
            let version = exact_version(versions).ok_or_else(|| format!(
                "`{name:.200}` has no exact version; write NAME==VERSION, or make a lock with `uv pip compile`, `pip-compile` or `pip freeze`. In a list of names, each line begins with / or a kind such as pypi:"
            ))?;
            let mut package = LockedPackage::new(
                "pypi",
                name,
                version,
                matching_machines(marker, self.machines)?,
            )?;
            package.hashes = self.lock.supported_hashes(&package.name, hashes)?;
            if !package.machines.is_empty() {
                self.lock.add(package)?;
            }
        }
        Ok(())
    }

    /// Skips a requirement whose `source` is a URL or a path, with a warning that names it as `label`. A path inside the project gets no
    /// warning, because it ships with the project.
    fn skip_direct_reference(&mut self, label: &str, source: &str) -> Result<(), String> {
        if source.starts_with(['/', '\\'])
            || source.starts_with("..")
            || source.starts_with("file:/")
        {
            self.lock.warn_skipped(label, "a path")?;
        } else if source.contains("://") || source.starts_with("git+") {
            self.lock.warn_skipped(label, "a URL")?;
        }
        Ok(())
    }

    fn include(&mut self, including_file: &Path, name: &str) -> Result<(), String> {
        if name.contains("://") || name.is_empty() {
            return Err(
                "-r must name a local file, because no other server than the node is asked".into(),
            );
        }
        let path = including_file.with_file_name(name.replace('\\', "/"));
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

/// Strips comments and joins lines continued with a backslash. Yields each logical line with its starting line number.
fn logical_lines(text: &str) -> impl Iterator<Item = (usize, String)> {
    let parts = text
        .lines()
        .map(|line| split_at_word(line.trim_start_matches('\u{feff}'), '#').0.trim_end());
    let mut parts = (1_usize..).zip(parts);
    std::iter::from_fn(move || {
        let (line_number, mut part) = parts.find(|(_, part)| !part.is_empty())?;
        let mut line = String::new();
        while let Some(continued) = part.strip_suffix('\\') {
            line.push_str(continued);
            part = parts.next().map_or("", |(_, part)| part);
        }
        line.push_str(part);
        Some((line_number, line))
    })
}

/// Splits `text` before the first word that starts with `first_char`.
fn split_at_word(text: &str, first_char: char) -> (&str, &str) {
    let mut splits = text.match_indices(first_char).map(|(offset, _)| text.split_at(offset));
    splits
        .find(|(before, _)| before.is_empty() || before.ends_with(char::is_whitespace))
        .unwrap_or((text, ""))
}

/// Parses `rest`, which must start with an option, into `(option, value)` pairs.
fn parse_options(mut rest: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || {
        let end = if rest.strip_prefix('-')?.starts_with('-') {
            rest.find(|character: char| character == '=' || character.is_whitespace())
        } else {
            rest.char_indices().nth(2).map(|(offset, _)| offset)
        };
        let (option, after) = rest.split_at(end.unwrap_or(rest.len()));
        let (value, next) = split_at_word(after, '-');
        rest = next;
        Some((option, value.trim_start_matches('=').trim().trim_matches(['"', '\''])))
    })
}

fn exact_version(specifiers: &str) -> Option<&str> {
    let mut exact_versions = specifiers.split(',').filter_map(|clause| {
        Some(clause.trim().strip_prefix("==")?.trim_start_matches('=').trim())
    });
    exact_versions.find(|version| !version.is_empty() && !version.contains('*'))
}
