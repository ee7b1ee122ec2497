//! [`LockReader`]: one format of lock files.
use std::path::Path;

use super::machine::TargetMachine;
use super::package::ParsedLockFile;
use super::text::format_parse_error;

/// Recognizes and reads one format of lock files. Its packages may be of any kind.
pub trait LockReader: Sync {
    /// What a message calls a file of this format.
    fn name(&self) -> &'static str;

    /// Whether `text` has the marks of this format. The first reader that finds its marks gets the text.
    fn recognizes(&self, text: &str) -> bool;

    /// Whether this reader takes a text that has the marks of no format, and is no list of names.
    fn is_fallback_for(&self, _text: &str) -> bool {
        false
    }

    /// Returns the packages that the target machines need.
    ///
    /// # Errors
    /// The lock is malformed or too large. The message starts with the file's path.
    fn read(&self, file: &LockFile<'_>) -> Result<ParsedLockFile, String>;
}

/// A lock file that is to be read.
pub struct LockFile<'a> {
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
