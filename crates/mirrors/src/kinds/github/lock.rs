//! Reads a list with the path or the URL of an asset or a source archive on each line.
use super::paths::{classify, subject_at};
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::{LockedPackage, ParsedLockFile};
use crate::preset::locks::reader::LockReader;
use crate::preset::locks::text::content_lines;
use crate::preset::plain::folder_of;

/// Maximum number of folders before the owner's name.
const MAX_INDEX_DEPTH: usize = 16;

pub(super) const READER: LockReader = LockReader {
    name: "a list of the addresses of releases' files",
    has_marks: Some(is_address_list),
    read: |file| file.parse_with(read),
};

fn is_address_list(text: &str) -> bool {
    let mut lines = content_lines(text).peekable();
    lines.peek().is_some() && lines.all(|line| package_at(line).is_some())
}

fn read(text: &str, _machines: &[TargetMachine]) -> Result<ParsedLockFile, String> {
    let mut lock = ParsedLockFile::default();
    for package in content_lines(text).filter_map(package_at) {
        lock.add(package)?;
    }
    Ok(lock)
}

/// Returns `None` unless `line` is the address of one file, without a login or a query.
fn package_at(line: &str) -> Option<LockedPackage> {
    let address = line.split('#').next()?.trim_end();
    let path_start = match address.split_once("://") {
        _ if address.contains('?') => return None,
        _ if address.starts_with('/') => 0,
        Some(("http" | "https", rest)) => {
            let authority = rest.split('/').next().filter(|it| !it.contains('@'))?;
            address.len() - rest.len() + authority.len()
        }
        _ => return None,
    };
    let mut slashes = address[path_start..].match_indices('/').take(MAX_INDEX_DEPTH);
    slashes.find_map(|(slash, _)| {
        let (index, path) = address.split_at(path_start + slash + 1);
        classify(path)?;
        let subject = subject_at(path)?;
        let name = subject.file.filter(|name| !name.is_empty() && !name.ends_with('/'))?;
        let machines = vec![TargetMachine::default()];
        let mut package =
            LockedPackage::new("github", &subject.repository, &subject.version?, machines).ok()?;
        package.indexes.push(index.to_owned());
        package.folder = folder_of(path, &name);
        package.files.insert(name, Vec::new());
        package.address = Some(address.to_owned());
        Some(package)
    })
}
