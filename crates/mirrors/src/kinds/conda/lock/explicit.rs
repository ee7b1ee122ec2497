//! Reads the lists of URLs that `conda list --explicit` writes. Such a list is solved for one platform, so all of its files are taken.
use super::entry::{LockBuilder, LockEntry};
use crate::kinds::conda::paths::PackageFileName;
use crate::path::file_name;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::ParsedLockFile;
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::content_lines;

const MARK: &str = "@EXPLICIT";

pub(super) const READER: LockReader = LockReader {
    name: "conda's @EXPLICIT list",
    has_marks: Some(|text| text.contains(MARK) && content_lines(text).any(|line| line == MARK)),
    read: |file| file.parse_with(read),
};

fn read(text: &str, _machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut builder = LockBuilder::default();
    for (number, line) in (1_usize..).zip(text.lines()) {
        read_line(&mut builder, number, line)
            .map_err(|reason| format!("line {number}: {reason}"))?;
    }
    let lock = builder.finish()?;
    if lock == ParsedLockFile::default() {
        return Err("it has no URL of a package; make it with `conda list --explicit --md5`".into());
    }
    Ok(lock)
}

/// Skips comments and the other output of a tool.
fn read_line(builder: &mut LockBuilder, number: usize, line: &str) -> Result<(), String> {
    let words: Vec<_> = line.trim_start_matches('\u{feff}').split_whitespace().take(5).collect();
    match words[..] {
        // conda-lock writes its Python packages as comments.
        ["#", "pip", name, "@", url] => {
            let (location, fragment) = url.split_once('#').unwrap_or((url, ""));
            let mut entry = LockEntry { is_python: true, ..LockEntry::default() };
            entry.set("name", name);
            entry.set("url", location);
            if let Some((algorithm @ ("sha256" | "md5"), hex)) = fragment.split_once('=') {
                entry.set(algorithm, hex);
            }
            builder.add(&entry, &[])
        }
        ["<<<<<<<", ..] => Err("it begins a merge conflict".into()),
        [first, ..] if !first.starts_with('#') => {
            let (location, hash) = first.split_once('#').unwrap_or((first, ""));
            let path = location.split('?').next().unwrap_or_default();
            if PackageFileName::parse(file_name(path)).is_some() {
                let algorithm = if hash.len() == 32 { "md5" } else { "sha256" };
                let mut entry = LockEntry::default();
                entry.set("url", location);
                entry.set(algorithm, hash.trim_start_matches("sha256:"));
                builder.add(&entry, &[])
            } else if words.len() == 1 && first.contains("://") {
                builder.lock.warn(format!(
                    "line {number} of the explicit list is left out, because its URL names no conda package"
                ))
            } else {
                Ok(())
            }
        }
        _ => Ok(()),
    }
}
