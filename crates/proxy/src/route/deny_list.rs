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
    ///
    /// A line and an exception may each cover many names, so this tries those that either suggests, as the judge would.
    pub(super) fn lifted_by(&self, preset: &dyn Preset, exception: &NamePattern) -> Vec<String> {
        let if_excepted = |name: &str| {
            let candidate = Candidate::new(preset, name, true);
            if exception.matches(&candidate) { candidate.with_other_names() } else { Vec::new() }
        };
        let mut excepted = if_excepted(&exception.name);
        excepted.extend(preset.long_name(&exception.name).iter().flat_map(|it| if_excepted(it)));
        let is_lifted =
            |name: &str, version: Option<&str>, denies: &dyn Fn(&Candidate<'_>) -> bool| {
                let is_shared = |name: &str| if_excepted(name).iter().any(denies);
                let has_name = excepted.iter().any(denies)
                    || is_shared(name)
                    || related_names(preset, name, &exception.name).any(|name| is_shared(&name));
                let versions = version.zip(exception.version.as_deref());
                has_name && versions.is_none_or(|(line, other)| share_version(preset, line, other))
            };
        let prefixes: BTreeSet<_> = if exception.has_wildcard() {
            BTreeSet::from([String::new()])
        } else {
            excepted.iter().flat_map(Candidate::names).map(|name| [name, "\n"].concat()).collect()
        };
        let literals = prefixes.into_iter().flat_map(|prefix| self.literals_from(prefix));
        let literals = literals.filter(|(name, version, _)| {
            is_lifted(name, *version, &|candidate| candidate.names().any(|it| it == *name))
        });
        let literals = literals.map(|(name, version, _)| {
            version.map_or_else(|| name.to_owned(), |version| format!("{name}@{version}"))
        });
        let patterns = self.patterns.iter().map(|(line, _)| line).filter(|line| {
            is_lifted(&line.name, line.version.as_deref(), &|candidate| line.denies(candidate))
        });
        literals.chain(patterns.map(|line| line.original_text.clone())).collect()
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

/// Returns further names that both `line` and `exception` may cover: the line's other forms, and each one's package in the other's channel.
fn related_names(
    preset: &dyn Preset,
    line: &str,
    exception: &str,
) -> impl Iterator<Item = String> + use<> {
    let in_channel_of = |owner, name| {
        let (channel, _) = preset.split_channel(owner)?;
        let package = preset.split_channel(name).map_or(name, |(_, package)| package);
        Some(format!("{channel}/{package}"))
    };
    let names =
        [preset.long_name(line), in_channel_of(line, exception), in_channel_of(exception, line)];
    names.into_iter().flatten().chain(preset.other_names(line))
}

/// Whether some version has both of these [keys](Preset::version_keys).
fn share_version(preset: &dyn Preset, first: &str, second: &str) -> bool {
    let covers = |wide: &str, exact| preset.version_keys(exact).iter().skip(1).any(|it| it == wide);
    first == second || covers(first, second) || covers(second, first)
}

impl fmt::Debug for DenyList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DenyList({} lines)", self.len())
    }
}
