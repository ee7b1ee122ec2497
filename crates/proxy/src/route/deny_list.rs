//! [`DenyList`]: the content of a `deny_file`, in which a lookup does not grow with the list.
use std::collections::BTreeSet;
use std::fmt;

use straightway_mirrors::{Origin, Preset, Sha256, find_preset};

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
    /// The first line that is [in doubt](NamePattern::doubt), with its number.
    pub(super) first_doubtful: Option<(usize, NamePattern)>,
    pub(super) doubtful_count: usize,
    /// The same for all lists that deny the same, whatever their order and their reasons.
    pub(super) fingerprint: [u8; 32],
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
            let number = index + 1;
            list.add(preset, origin, number, line).map_err(|message| (number, message))?;
        }
        list.literals.sort_unstable();
        list.fingerprint = list.compute_fingerprint();
        Ok(list)
    }

    fn compute_fingerprint(&self) -> [u8; 32] {
        let patterns: BTreeSet<_> = self.patterns.iter().map(|(it, _)| it.meaning()).collect();
        let literals = self.literals.iter().filter_map(|line| Some(line.rsplit_once('\n')?.0));
        let mut hasher = Sha256::new();
        let mut previous = "";
        for rule in literals.chain(patterns.iter().map(String::as_str)) {
            if rule != std::mem::replace(&mut previous, rule) {
                hasher.update(rule);
                hasher.update([0]);
            }
        }
        hasher.finalize()
    }

    /// The number of lines that have a rule.
    pub(super) fn len(&self) -> usize {
        self.literals.len() + self.patterns.len()
    }

    fn add(
        &mut self,
        preset: &dyn Preset,
        origin: Origin<'_>,
        number: usize,
        line: &str,
    ) -> Result<(), String> {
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
        if pattern.doubt.is_some() {
            self.doubtful_count += 1;
            self.first_doubtful.get_or_insert_with(|| (number, pattern.clone()));
        }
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
        let literals = candidate.names().flat_map(|name| self.literals_from([name, "\n"].concat()));
        let literals = literals.map(|(_, version, reason)| (version, reason));
        let patterns = self.patterns.iter().filter(|(pattern, _)| pattern.denies(candidate));
        literals.chain(patterns.map(|(pattern, reason)| (pattern.version.as_deref(), &**reason)))
    }

    /// The text of each line of which `exception` lifts all or a part.
    pub(super) fn lifted_by<'a>(
        &'a self,
        preset: &'a dyn Preset,
        exception: &'a NamePattern,
    ) -> impl Iterator<Item = String> {
        let candidate = |name: &str| Candidate::new(preset, name, true);
        let has_version = |version: Option<&str>| {
            version
                .zip(exception.version.as_deref())
                .is_none_or(|(listed, excepted)| listed == excepted)
        };
        let prefixes = if let Some(prefix) = exception.wildcard_prefix() {
            BTreeSet::from([prefix.to_owned()])
        } else {
            let name = &exception.name;
            let short_name = preset.short_name(name).map(str::to_owned);
            let names = [Some(name.clone()), short_name, preset.long_name(name)];
            names.into_iter().flatten().map(|name| name + "\n").collect()
        };
        let literals = prefixes.into_iter().flat_map(|prefix| self.literals_from(prefix));
        let literals = literals.filter(move |(name, version, _)| {
            has_version(*version)
                && (exception.wildcard_prefix().is_none() || exception.matches(&candidate(name)))
        });
        let patterns = self.patterns.iter().map(|(line, _)| line).filter(move |line| {
            has_version(line.version.as_deref())
                && (exception.matches(&candidate(&line.name))
                    || line.matches(&candidate(&exception.name)))
        });
        let literals = literals.map(|(name, version, _)| {
            version.map_or_else(|| name.to_owned(), |version| format!("{name}@{version}"))
        });
        literals.chain(patterns.map(|line| line.original_text.clone()))
    }

    /// The name, the version and the reason of each literal that begins with `prefix`.
    fn literals_from(&self, prefix: String) -> impl Iterator<Item = (&str, Option<&str>, &str)> {
        let first = self.literals.partition_point(|line| **line < *prefix);
        let lines = self.literals[first..].iter().take_while(move |line| line.starts_with(&prefix));
        lines.filter_map(|line| {
            let (name, rest) = line.split_once('\n')?;
            let (version, reason) = rest.split_once('\n')?;
            Some((name, (!version.is_empty()).then_some(version), reason))
        })
    }
}

impl fmt::Debug for DenyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DenyList({} lines)", self.len())
    }
}
