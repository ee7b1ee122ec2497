//! [`LockFormat`]: tells the formats apart by their content, because a pipe has no name.
use std::path::Path;

use super::machine::Machine;
use super::package::Lock;
use super::text::{content_lines, with_line_feeds};
use super::{npm, pnpm, poetry, pylock, requirements, unread, uv, yarn};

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
    /// The `yarn.lock` of later versions.
    YarnBerry,
    /// The lock file or project file of another tool.
    Unsupported,
}

impl LockFormat {
    /// The format of a text. `None`: the text is empty, or a list of paths and names.
    pub fn of(text: &str) -> Option<Self> {
        let first = content_lines(text).next()?;
        let has = |key: &str, sign| {
            text.contains(key) && content_lines(text).any(|line| sets(line, key, sign))
        };
        let has_before_tables = |key: &str| {
            let mut head = content_lines(text).take_while(|line| !line.starts_with('['));
            text.contains(key) && head.any(|line| sets(line, key, '='))
        };
        Some(if unread::is_json(text) {
            if is_of_npm(text) { Self::Npm } else { Self::Unsupported }
        } else if has_before_tables("lock-version") {
            Self::PyLock
        } else if has_before_tables("version") && has("requires-python", '=') {
            Self::Uv
        } else if has("python-versions", '=')
            || has("content-hash", '=')
            || has("lock-version", '=')
        {
            Self::Poetry
        } else if has("lockfileVersion", ':') {
            Self::Pnpm
        } else if has("__metadata", ':') {
            Self::YarnBerry
        } else if first.ends_with(':')
            && (has("version", '"') || text.contains("# yarn lockfile v1"))
        {
            Self::YarnClassic
        } else if unread::other_format(text).is_some() {
            Self::Unsupported
        } else if is_list(text) {
            return None;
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
        let text = &*with_line_feeds(text);
        let lock = match self {
            Self::Requirements => {
                return requirements::read(path, text, machines, load).map(Lock::with_digest);
            }
            Self::Uv => uv::read(text, machines),
            Self::PyLock => pylock::read(text, machines),
            Self::Poetry => poetry::read(text, machines),
            Self::Npm => npm::read(text, machines),
            Self::Pnpm => pnpm::read(text, machines),
            Self::YarnClassic => yarn::read_classic(text, machines),
            Self::YarnBerry => yarn::read_berry(text, machines),
            Self::Unsupported => Err(unread::refusal(text)),
        };
        lock.map(Lock::with_digest).map_err(|why| unread::fault_in(path, text, why))
    }
}

/// Whether a line begins with a key and a sign. `version==1` is a requirement.
fn sets(line: &str, key: &str, sign: char) -> bool {
    let rest = line.trim_start_matches(['"', '\'']).strip_prefix(key);
    let value =
        rest.and_then(|rest| rest.trim_start_matches(['"', '\'']).trim_start().strip_prefix(sign));
    value.is_some_and(|value| !value.starts_with('='))
}

/// Whether a JSON text is a lock of npm. Bun and vlt have a `lockfileVersion` too, but begin with other tables.
fn is_of_npm(json: &str) -> bool {
    let head = json.split('{').nth(1).unwrap_or_default();
    let first_table = head.rsplit('"').nth(1);
    json.contains("\"lockfileVersion\"")
        && !matches!(first_table, Some("workspaces" | "options" | "nodes"))
}

/// Whether a text is a list of paths and names. Paths and URLs occur in lists and in requirements, so the first other line decides.
fn is_list(text: &str) -> bool {
    for (at, line) in content_lines(text).enumerate() {
        let kind = line.split_once(':').filter(|(kind, _)| {
            *kind != "file" && kind.bytes().all(|byte| byte.is_ascii_alphabetic())
        });
        match kind {
            Some((_, rest)) if rest.starts_with(['/', '\\']) => {}
            Some(_) => return true,
            None if line.starts_with('/') => {}
            None => {
                let is_pip = line.starts_with(['-', '.'])
                    || ["==", " @ ", "://"].iter().any(|mark| line.contains(mark));
                return at > 0 && !is_pip;
            }
        }
    }
    true
}
