//! `--file` of `warm` and `export`: lists of arguments, and lock files.
use std::borrow::Cow;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use straightway_artifacts::warm::Platform;
use straightway_mirrors::lock::{
    LockFormat, MAX_FILE_BYTES, ParsedLockFile, PythonVersion, TargetMachine,
};

use super::typed_path::path_parser;
use crate::config::encoding;
use crate::config::options::ConfigError;
use crate::config::units::trim_space_and_bom;

/// The `--file` arguments, with the platforms and Python versions for which a lock file's packages are selected.
#[derive(Debug, Args)]
pub(super) struct ListFiles {
    /// File with one argument on each line, or a lock of pip, uv, Poetry, npm, pnpm, Yarn, cargo, conda, pixi, apt, Go, Maven or Gradle; - for standard input; repeatable
    #[arg(long, short, value_name = "FILE", value_parser = path_parser())]
    file: Vec<PathBuf>,
    /// Platform of a lock's packages, and of the images to warm, such as linux/arm64, or all; repeatable [default: linux, with this
    /// machine's architecture]
    #[arg(long, value_name = "OS/ARCH", value_delimiter = ',')]
    pub(super) platform: Vec<Platform>,
    /// Version of Python for a lock's packages, such as 3.12; repeatable [default: all]
    #[arg(long, value_name = "VERSION", value_delimiter = ',', requires = "file")]
    python: Vec<PythonVersion>,
}

impl ListFiles {
    pub(super) fn is_given(&self) -> bool {
        !self.file.is_empty()
    }

    /// Reads all files given with `--file`, each either a plain list or a package lock file. Returns the list entries, parsed by the
    /// `parse_entry` function, and the merged packages and warnings of the lock files.
    pub(super) fn read<T>(
        &self,
        parse_entry: impl Fn(&str) -> Result<T, String>,
    ) -> Result<(Vec<T>, ParsedLockFile), ConfigError> {
        let config_error = |message| ConfigError::Value { key: "--file", message };
        let mut list_entries = Vec::new();
        let mut merged_lock = ParsedLockFile::default();
        for file in &self.file {
            let text = read_text(file).map_err(config_error)?.replace("\r\n", "\n");
            let display_path = file.display();
            let mut lock_text = Cow::from(&text);
            if LockFormat::of(&text).is_none() {
                if entries(&text).next().is_none() {
                    return Err(config_error(format!(
                        "{display_path} lists nothing; write one path or name on each line"
                    )));
                }
                let mut addresses = Vec::new();
                for (line_number, line) in entries(&text) {
                    if LockFormat::is_address(line) {
                        addresses.push(line);
                    } else {
                        list_entries.push(parse_entry(line).map_err(|reason| {
                            config_error(format!("{display_path}: line {line_number}: {reason}"))
                        })?);
                    }
                }
                lock_text = addresses.join("\n").into();
            }
            if let Some(format) = LockFormat::of(&lock_text) {
                let lock = format
                    .read(file, &lock_text, &self.machines()?, &read_text)
                    .map_err(config_error)?;
                merged_lock.warnings.extend(lock.warnings);
                if lock.packages.is_empty() {
                    merged_lock.warnings.push(format!(
                        "{display_path} has no package from an index for these platforms"
                    ));
                }
                merged_lock.packages.extend(lock.packages);
            }
        }
        if !self.python.is_empty() && merged_lock == ParsedLockFile::default() {
            let message = "it chooses among the files of a lock, and --file names none; use --include for pypi: names".into();
            return Err(ConfigError::Value { key: "--python", message });
        }
        Ok((list_entries, merged_lock))
    }

    fn machines(&self) -> Result<Vec<TargetMachine>, ConfigError> {
        Platform::machines(&self.platform, &self.python)
            .map_err(|message| ConfigError::Value { key: "--platform", message })
    }
}

/// The text of a file; `-` is standard input.
pub(super) fn read_text(file: &Path) -> Result<String, String> {
    let error_message = |reason| format!("{}: {reason}", file.display());
    let bytes = read_bytes(file).map_err(|error| error_message(error.to_string()))?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(error_message(format!(
            "it is longer than {} MiB; split it",
            MAX_FILE_BYTES >> 20
        )));
    }
    if bytes.starts_with(b"#!/usr/bin/env bun\nbun-lockfile") {
        return Err(error_message("it is Bun's bun.lockb, and this format is not read; convert it with `bun install --yarn`".into()));
    }
    let text = encoding::text(&bytes);
    Ok(text.map_err(|fault| error_message(format!("line {}: {fault}", fault.line)))?.into_owned())
}

fn read_bytes(file: &Path) -> io::Result<Vec<u8>> {
    let source: Box<dyn Read> =
        if file == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
    let mut bytes = Vec::new();
    source.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The lines that are neither blank nor comments, with their numbers. Each LF and each CR ends a line.
fn entries(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text
        .split(['\n', '\r'])
        .map(|line| trim_space_and_bom(line.split('#').next().unwrap_or_default()));
    (1..).zip(lines).filter(|(_, line)| !line.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_may_have_comments_and_blank_lines() {
        let found: Vec<_> = entries("# all\r\r /a # first\n/b").collect();
        assert_eq!(found, [(3, "/a"), (4, "/b")]);
    }
}
