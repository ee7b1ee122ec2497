//! [`LockFormat`]: detects a lock file's format from its content, because piped input has no file name.
use std::path::Path;

use super::unread;
use crate::kind::list;
use crate::kinds::PRESETS;
use crate::preset::PackageKind;
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::ParsedLockFile;
use crate::preset::locks::reader::{LockFile, LockReader};
use crate::preset::locks::text::{content_lines, format_parse_error, normalize_newlines};

/// The format of a lock file or project file.
#[derive(Clone, Copy)]
pub struct LockFormat {
    /// `None` for a format that cannot be read.
    reader: Option<&'static LockReader>,
}

impl LockFormat {
    /// Detects the format of `text`. Returns `None` if the text is empty or is a plain list of paths and artifact names.
    pub fn of(text: &str) -> Option<Self> {
        let reader =
            readers().find(|reader| reader.has_marks.is_some_and(|has_marks| has_marks(text)));
        if reader.is_some() || unread::detect_unsupported(text).is_some() {
            Some(Self { reader })
        } else if is_name_list(text) {
            None
        } else {
            Some(Self { reader: readers().find(|reader| reader.has_marks.is_none()) })
        }
    }

    /// Whether `line` of a plain list is the address of a version's file. Such lines together are a lock.
    pub fn is_address(line: &str) -> bool {
        (line.starts_with('/') || line.starts_with("http"))
            && Self::of(line).is_some_and(|format| {
                let lock = format.read(Path::new(""), line, &[], &|_| Err(String::new()));
                lock.is_ok_and(|lock| lock.packages.iter().any(|package| package.address.is_some()))
            })
    }

    /// Parses `text`, the content of the lock file at `path`. `load` reads any included file.
    ///
    /// # Errors
    /// The lock is malformed or too large, or its format is not read. The message starts with the file's path.
    pub fn read(
        self,
        path: &Path,
        text: &str,
        machines: &[TargetMachine],
        load: &dyn Fn(&Path) -> Result<String, String>,
    ) -> Result<ParsedLockFile, String> {
        let text = &*normalize_newlines(text);
        let Some(reader) = self.reader else {
            let formats = list(readers().map(|reader| reader.name.to_owned()), "or");
            return Err(format_parse_error(
                path,
                text,
                unread::unsupported_message(text, &formats),
            ));
        };
        (reader.read)(&LockFile { path, text, machines, load }).map(ParsedLockFile::with_digest)
    }
}

fn readers() -> impl Iterator<Item = &'static LockReader> {
    let kinds = PRESETS.into_iter().filter_map(|preset| preset.family().package());
    kinds.flat_map(PackageKind::locks)
}

/// Whether `text` is a plain list of paths and artifact names rather than a pip requirements file. Absolute paths and URLs are valid in
/// both, so the first line that is neither decides.
fn is_name_list(text: &str) -> bool {
    for (index, line) in content_lines(text).enumerate() {
        let kind = line.split_once(':').filter(|(kind, _)| {
            *kind != "file" && kind.bytes().all(|byte| byte.is_ascii_alphabetic())
        });
        match kind {
            Some((_, rest)) if rest.starts_with(['/', '\\']) => {}
            Some(_) => return true,
            None if line.starts_with('/') => {}
            None => {
                let is_pip = line.starts_with(['-', '.'])
                    || ["==", " @ ", "://"].iter().any(|marker| line.contains(marker));
                return index > 0 && !is_pip;
            }
        }
    }
    true
}
