//! [`DenyList`]: the content of a `deny_file`, in which a lookup does not grow with the list.
use std::fmt;

use straightway_mirrors::{Origin, Preset, find_preset};

use super::name_pattern::{Candidate, NamePattern};

/// Maximum number of lines that have to be tried one by one.
const MAX_PATTERNS: usize = 1000;
/// A reason becomes part of a status line, and of a page for each denied file.
const MAX_REASON_CHARS: usize = 200;
const MAX_SHOWN_CHARS: usize = 200;

/// Names and versions that a mirror refuses, with the reasons.
#[derive(Default, PartialEq, Eq)]
pub struct DenyList {
    /// `NAME\nVERSION\nREASON`, sorted. One text for each line takes a third of the memory of a map.
    literals: Vec<Box<str>>,
    patterns: Vec<(NamePattern, String)>,
}

impl DenyList {
    /// Parses a text with a pattern on each line, and a reason after `#`.
    ///
    /// # Errors
    /// Returns the number of the first bad line, and a user-facing message.
    pub(super) fn parse(
        preset: &dyn Preset,
        origin: Origin<'_>,
        text: &str,
    ) -> Result<Self, (usize, String)> {
        let mut list = Self::default();
        for (index, line) in text.lines().flat_map(|line| line.split('\r')).enumerate() {
            list.add(preset, origin, line).map_err(|message| (index + 1, message))?;
        }
        list.literals.sort_unstable();
        Ok(list)
    }

    fn add(&mut self, preset: &dyn Preset, origin: Origin<'_>, line: &str) -> Result<(), String> {
        let (entry, reason) = line.split_once('#').unwrap_or((line, ""));
        // Joining files with `cat` leaves a byte order mark at the start of any line.
        let entry = entry.trim_start_matches('\u{feff}').trim();
        if entry.is_empty() {
            return Ok(());
        }
        // npm's rules for names would take these for packages, and so deny nothing.
        let kind = entry.split_once(':').and_then(|(kind, _)| find_preset(kind));
        if !entry.is_ascii()
            || entry.len() > 2 * MAX_SHOWN_CHARS
            || entry.starts_with(['"', '\''])
            || kind.is_some_and(|kind| kind.family() != preset.family())
        {
            let shown: String = entry.chars().take(MAX_SHOWN_CHARS).collect();
            let kind = preset.about().name;
            return Err(format!(
                "{shown:?} is no name of a {kind} mirror; write one on each line, without quotes"
            ));
        }
        let pattern = NamePattern::with_version(preset, origin, entry)?;
        let printable = |char: char| if char.is_control() { ' ' } else { char };
        let reason = reason.trim().chars().take(MAX_REASON_CHARS).map(printable);
        if pattern.is_literal(preset) {
            let version = pattern.version.as_deref().unwrap_or_default();
            let mut text = [&*pattern.name, "\n", version, "\n"].concat();
            text.extend(reason);
            self.literals.push(text.into());
        } else if self.patterns.len() < MAX_PATTERNS {
            self.patterns.push((pattern, reason.collect()));
        } else {
            return Err(format!(
                "more than {MAX_PATTERNS} lines have a star, a host or a channel; write plain names"
            ));
        }
        Ok(())
    }

    /// The version and the reason of each line that covers `candidate`.
    pub(super) fn lines_of<'a>(
        &'a self,
        candidate: &'a Candidate<'_>,
    ) -> impl Iterator<Item = (Option<&'a str>, &'a str)> {
        let literals = candidate.names().flat_map(|name| {
            let prefix = [name, "\n"].concat();
            let first = self.literals.partition_point(|line| **line < *prefix);
            self.literals[first..]
                .iter()
                .map_while(move |line| line.strip_prefix(&prefix)?.split_once('\n'))
                .map(|(version, reason)| ((!version.is_empty()).then_some(version), reason))
        });
        let patterns = self.patterns.iter().filter(|(pattern, _)| pattern.denies(candidate));
        literals.chain(patterns.map(|(pattern, reason)| (pattern.version.as_deref(), &**reason)))
    }
}

impl fmt::Debug for DenyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DenyList({} lines)", self.literals.len() + self.patterns.len())
    }
}
