//! [`LockReader`]: one format of lock files.
use std::path::Path;

use super::machine::TargetMachine;
use super::package::ParsedLockFile;
use super::text::format_parse_error;

/// Recognizes and reads one format of lock files. Its packages may be of any kind.
#[derive(Debug)]
pub struct LockReader {
    /// What a message calls a file of this format.
    pub(crate) name: &'static str,
    /// The first reader that finds its marks gets the text. A format without marks takes what is no other format and no list of names.
    pub(crate) has_marks: Option<fn(&str) -> bool>,
    /// Returns the packages that the target machines need. The message of an error starts with the file's path.
    pub(crate) read: fn(&LockFile<'_>) -> Result<ParsedLockFile, String>,
}

/// A lock file that is to be read.
pub(crate) struct LockFile<'a> {
    pub(crate) path: &'a Path,
    /// The content, with LF as its only line ending.
    pub(crate) text: &'a str,
    pub(crate) machines: &'a [TargetMachine],
    /// Reads an included file.
    pub(crate) load: &'a dyn Fn(&Path) -> Result<String, String>,
}

impl LockFile<'_> {
    /// Parses a lock that includes no other file, and adds its path to an error.
    pub(crate) fn parse_with(
        &self,
        parse: fn(&str, &[TargetMachine]) -> Result<ParsedLockFile, String>,
    ) -> Result<ParsedLockFile, String> {
        parse(self.text, self.machines)
            .map_err(|reason| format_parse_error(self.path, self.text, reason))
    }
}
