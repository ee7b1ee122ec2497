//! Reads `go.sum` and `go.work.sum`. A line is `MODULE VERSION HASH` for an archive, or `MODULE VERSION/go.mod HASH`.
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use data_encoding::BASE64;

use super::hash::HASH_PREFIX;
use super::paths::{file_name, folder_of};
use super::versions::is_exact;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{LockedPackage, ParsedLockFile, check_count};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::content_lines;

/// The hash of an empty `go.mod`. Early releases of Go wrote it by mistake, and later ones ignore its lines.
const MISTAKEN_HASH: &str = "h1:G7mAYYxgmS0lVkHyy2hEOLQCFB0DlQFTMLWggykrydY=";
const ADVICE: &str = "remove the line and run `go mod tidy`";

pub(super) const READER: LockReader =
    LockReader { name: "go.sum", has_marks: Some(is_go_sum), read: |file| file.parse_with(read) };

/// A line that begins with a module and a version.
struct SumLine<'a> {
    module: &'a str,
    version: &'a str,
    /// The extension of the file that is summed.
    extension: &'static str,
    /// `None` if the line is cut off, has a hash that `go` ignores too, or is the output of another command.
    hash: Option<&'a str>,
}

impl<'a> SumLine<'a> {
    /// Returns `None` for any other text, such as `go: downloading MODULE VERSION`.
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.trim_start_matches('\u{feff}').split_whitespace();
        let module = fields.next().filter(|it| !it.starts_with('#') && !it.starts_with("//"))?;
        let version = fields.next().filter(|version| version.starts_with('v'))?;
        let (version, extension) =
            version.strip_suffix("/go.mod").map_or((version, "zip"), |version| (version, "mod"));
        let hash = fields.next().filter(|hash| hash.starts_with(HASH_PREFIX));
        (hash.is_some() || is_exact(version)).then_some(Self { module, version, extension, hash })
    }

    /// Creates the version with the files that `go` may ask for even if it builds no package of the module.
    fn to_package(&self, machines: &[TargetMachine]) -> Result<LockedPackage, String> {
        let mut package = LockedPackage::new("go", self.module, self.version, machines.to_vec())?;
        if !is_exact(self.version) {
            return Err(format!("{} has no exact version; {ADVICE}", package.name));
        }
        package.folder = folder_of(self.module);
        package.files = ["mod", "info"].map(|it| (file_name(self.version, it), Vec::new())).into();
        Ok(package)
    }

    fn add_hash_to(&self, package: &mut LockedPackage, hash: &str) -> Result<(), String> {
        let digest = hash.strip_prefix(HASH_PREFIX).map(|text| BASE64.decode(text.as_bytes()));
        if !matches!(digest, Some(Ok(digest)) if digest.len() == 32) {
            return Err(format!("{} has a malformed hash; {ADVICE}", package.name));
        }
        let hashes = package.files.entry(file_name(self.version, self.extension)).or_default();
        if hashes.iter().any(|earlier| earlier != hash) {
            return Err(format!(
                "{} has another hash in an earlier line; remove both lines and run `go mod tidy`",
                package.name
            ));
        }
        *hashes = vec![hash.to_owned()];
        Ok(())
    }
}

fn is_go_sum(text: &str) -> bool {
    text.contains(HASH_PREFIX)
        && content_lines(text).filter_map(SumLine::parse).any(|line| line.hash.is_some())
}

fn read(text: &str, machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut lock = ParsedLockFile::default();
    let mut packages = BTreeMap::new();
    for (number, text) in (1_usize..).zip(text.lines()) {
        let in_line = |reason: String| format!("line {number}: {reason}");
        if text.starts_with("<<<<<<<") {
            return Err(in_line("it begins a merge conflict; resolve that".to_owned()));
        }
        let Some(line) = SumLine::parse(text) else { continue };
        let Some(hash) = line.hash else {
            lock.warn(format!(
                "line {number} of a go.sum is left out, because it has no h1: hash"
            ))?;
            continue;
        };
        if hash == MISTAKEN_HASH {
            continue;
        }
        let package = match packages.entry((line.module, line.version)) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(line.to_package(machines).map_err(in_line)?),
        };
        line.add_hash_to(package, hash).map_err(in_line)?;
        check_count(packages.len())?;
    }
    lock.packages = packages.into_values().collect();
    Ok(lock)
}
