//! [`LockFormat`]: tells the formats apart by their content, because a pipe has no name.
use std::path::Path;

use super::machine::Machine;
use super::package::Lock;
use super::{npm, pylock, requirements, uv};

/// A kind of lock file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockFormat {
    /// pip's `requirements.txt`.
    Requirements,
    /// `uv.lock`.
    Uv,
    /// `pylock.toml` (PEP 751).
    PyLock,
    /// `package-lock.json` or `npm-shrinkwrap.json`.
    Npm,
    /// The lock file or project file of another tool.
    Unsupported,
}

impl LockFormat {
    /// `None`: the text is empty, or a list of paths and names.
    pub fn of(text: &str) -> Option<Self> {
        let lines =
            || text.split(['\n', '\r']).map(|line| line.trim_start_matches('\u{feff}').trim());
        let first = lines().find(|line| !line.is_empty() && !line.starts_with('#'))?;
        let sets = |key: &str| {
            let mut values =
                lines().filter_map(|line| line.strip_prefix(key)?.trim_start().strip_prefix('='));
            values.any(|value| !value.starts_with('='))
        };
        let is_named = first.split_once(':').is_some_and(|(kind, _)| {
            kind.bytes().all(|byte| byte.is_ascii_alphabetic())
                && !matches!(kind, "file" | "lockfileVersion")
        });
        Some(if first.starts_with('/') || is_named {
            return None;
        } else if first.starts_with('{') {
            Self::Npm
        } else if sets("lock-version") {
            Self::PyLock
        } else if first.starts_with("version") && sets("requires-python") {
            Self::Uv
        } else if first.starts_with('[')
            || first.ends_with(':')
            || first.starts_with("lockfileVersion")
            || sets("version")
        {
            Self::Unsupported
        } else {
            Self::Requirements
        })
    }

    /// Reads the `text` of the file at `path`. `load` returns the text of a file that it includes. An error begins with a file's path.
    pub fn read(
        self,
        path: &Path,
        text: &str,
        machines: &[Machine],
        load: &dyn Fn(&Path) -> Result<String, String>,
    ) -> Result<Lock, String> {
        let unix = || text.replace("\r\n", "\n").replace('\r', "\n");
        let lock = match self {
            Self::Requirements => return requirements::read(path, text, machines, load).map(Lock::with_digest),
            Self::Uv => uv::read(&unix(), machines),
            Self::PyLock => pylock::read(&unix(), machines),
            Self::Npm => npm::read(text, machines),
            Self::Unsupported => Err("this format is not read; give requirements with exact versions, uv.lock, pylock.toml or package-lock.json".into()),
        };
        lock.map(Lock::with_digest).map_err(|why| format!("{}: {why}", path.display()))
    }
}
