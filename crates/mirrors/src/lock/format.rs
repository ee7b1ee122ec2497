//! [`LockFormat`]: detects a lock file's format from its content, because piped input has no file name.
use std::path::Path;

use super::unread;
use crate::kinds::npm::lock::{package_lock, pnpm, yarn};
use crate::kinds::pypi::lock::{poetry, pylock, requirements, uv};
use crate::preset::locks::machine::TargetMachine;
use crate::preset::locks::package::ParsedLockFile;
use crate::preset::locks::text::{content_lines, format_parse_error, is_json, normalize_newlines};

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
    /// `poetry.lock`.
    Poetry,
    /// `pnpm-lock.yaml`.
    Pnpm,
    /// The `yarn.lock` of Yarn 1.
    YarnClassic,
    /// The `yarn.lock` of Yarn 2 and later.
    YarnBerry,
    /// A lock file or project file in a format that cannot be read.
    Unsupported,
}

impl LockFormat {
    /// Detects the format of `text`. Returns `None` if the text is empty or is a plain list of paths and artifact names.
    pub fn of(text: &str) -> Option<Self> {
        let first_line = content_lines(text).next()?;
        let has_key = |key: &str, separator| {
            text.contains(key) && content_lines(text).any(|line| assigns_key(line, key, separator))
        };
        let has_before_tables = |key: &str| {
            let mut head = content_lines(text).take_while(|line| !line.starts_with('['));
            text.contains(key) && head.any(|line| assigns_key(line, key, '='))
        };
        Some(if is_json(text) {
            if is_npm_lock(text) { Self::Npm } else { Self::Unsupported }
        } else if has_before_tables("lock-version") {
            Self::PyLock
        } else if has_before_tables("version") && has_key("requires-python", '=') {
            Self::Uv
        } else if has_key("python-versions", '=')
            || has_key("content-hash", '=')
            || has_key("lock-version", '=')
        {
            Self::Poetry
        } else if has_key("lockfileVersion", ':') {
            Self::Pnpm
        } else if has_key("__metadata", ':') {
            Self::YarnBerry
        } else if first_line.ends_with(':')
            && (has_key("version", '"') || text.contains("# yarn lockfile v1"))
        {
            Self::YarnClassic
        } else if unread::detect_unsupported(text).is_some() {
            Self::Unsupported
        } else if is_name_list(text) {
            return None;
        } else {
            Self::Requirements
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
        let lock = match self {
            Self::Requirements => {
                return requirements::read(path, text, machines, load)
                    .map(ParsedLockFile::with_digest);
            }
            Self::Uv => uv::read(text, machines),
            Self::PyLock => pylock::read(text, machines),
            Self::Poetry => poetry::read(text, machines),
            Self::Npm => package_lock::read(text, machines),
            Self::Pnpm => pnpm::read(text, machines),
            Self::YarnClassic => yarn::read_classic(text, machines),
            Self::YarnBerry => yarn::read_berry(text, machines),
            Self::Unsupported => Err(unread::unsupported_message(text)),
        };
        lock.map(ParsedLockFile::with_digest)
            .map_err(|reason| format_parse_error(path, text, reason))
    }
}

/// Whether `line` assigns a value to `key` with `separator`, as in `version = 1`. False for the requirement `version==1`.
fn assigns_key(line: &str, key: &str, separator: char) -> bool {
    let rest = line.trim_start_matches(['"', '\'']).strip_prefix(key);
    let value = rest
        .and_then(|rest| rest.trim_start_matches(['"', '\'']).trim_start().strip_prefix(separator));
    value.is_some_and(|value| !value.starts_with('='))
}

/// Whether `json` is an npm lock file. It must contain `lockfileVersion`, but the lock files of Bun and vlt have that field too. They are
/// recognized by their first nested object, which is named `workspaces`, `options` or `nodes`.
fn is_npm_lock(json: &str) -> bool {
    let head = json.split('{').nth(1).unwrap_or_default();
    let first_table = head.rsplit('"').nth(1);
    json.contains("\"lockfileVersion\"")
        && !matches!(first_table, Some("workspaces" | "options" | "nodes"))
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
