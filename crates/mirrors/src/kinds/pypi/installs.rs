//! What pip and uv download: a project's page, the metadata of one of its wheels, the pages of its `Requires-Dist`, and at last the wheels.
use std::collections::BTreeMap;

use pep440_rs::{Version, VersionSpecifier, VersionSpecifiers};

use super::installer::Installer;
use super::marker::evaluate;
use super::metadata::fields;
use super::names::{METADATA_SUFFIX, normalize_name};
use super::preset::PyPi;
use super::requirement::Requirement;
use crate::installs::{
    Guess, GuessedContent, InstallItem, InstallRules, MAX_WORD_BYTES, Part, Wanted, is_word,
};
use crate::path::{file_name, percent_decode};
use crate::preset::{Preset as _, UpstreamLocation};
use crate::releases::{ReleaseRow, ReleaseTable};

const MAX_PATH_BYTES: usize = 400;
/// Maximum number of the extras of one dependency that are followed.
const MAX_EXTRAS: usize = 8;

impl InstallRules for PyPi {
    fn item_at(&self, path: &str, accept: &'static str) -> Option<InstallItem> {
        let path = percent_decode(path);
        let is_plain = path.len() <= MAX_PATH_BYTES
            && path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._/+!~:".contains(&byte))
            && path.split_terminator('/').all(|segment| !matches!(segment, "" | "." | ".."));
        if !is_plain {
            return None;
        }
        let package = self.subject(&UpstreamLocation::from_path(&path, None))?.repository;
        let part = match path.strip_suffix('/') {
            Some(folder) if file_name(folder) == package => Part::Document { accept },
            None if path.ends_with(".whl.metadata") => Part::Metadata,
            None if path.strip_suffix(".whl").is_some() => Part::Archive,
            _ => return None,
        };
        // A bucket reads a plus in a file's name as a space.
        let name = file_name(&path);
        let path = [&path[..path.len() - name.len()], &name.replace('+', "%2B")].concat();
        Some(InstallItem { package, part, path })
    }

    fn follow(&self, guess: &Guess, content: GuessedContent<'_>, user_agent: &str) -> Vec<Guess> {
        let installer = Installer::of(user_agent);
        match (content, &guess.wanted) {
            (GuessedContent::Document { table, mirror_path }, Some(wanted)) => {
                let page = ProjectPage { guess, table, mirror_path, installer };
                match wanted {
                    Wanted::Latest => page.follow_range("", &[]),
                    Wanted::Range { range, extras } => page.follow_range(range, extras),
                    Wanted::Chosen(file) => page.follow_choice(file),
                    Wanted::Dependencies { .. } => None,
                }
                .unwrap_or_default()
            }
            (GuessedContent::Metadata(text), Some(Wanted::Dependencies { extras })) => {
                fields(&String::from_utf8_lossy(text), "Requires-Dist")
                    .filter_map(|line| follow_requirement(guess, &line, &installer, extras))
                    .collect()
            }
            _ => Vec::new(),
        }
    }
}

struct ProjectPage<'a> {
    guess: &'a Guess,
    table: &'a ReleaseTable,
    mirror_path: &'a str,
    installer: Installer,
}

impl ProjectPage<'_> {
    /// Guesses the metadata of the highest version in `range`.
    fn follow_range(&self, range: &str, extras: &[String]) -> Option<Vec<Guess>> {
        let range: VersionSpecifiers = range.parse().ok()?;
        let mut by_version = BTreeMap::<_, Vec<_>>::new();
        for row in self.table.entries().filter(|row| row.has_metadata() && !row.is_yanked()) {
            by_version.entry(row.name().split('-').nth(1)).or_default().push(row.name());
        }
        let mut versions: Vec<(Version, _)> = by_version
            .into_iter()
            .filter_map(|(version, names)| Some((version?.parse().ok()?, names)))
            .filter(|(version, _)| range.contains(version))
            .collect();
        let takes_prereleases = range.iter().any(VersionSpecifier::any_prerelease);
        versions.sort_by_key(|(version, _)| {
            (takes_prereleases || !version.any_prerelease(), version.clone())
        });
        let mut from_highest = versions.into_iter().rev();
        let wheel =
            from_highest.find_map(|(_, names)| self.installer.choose_wheel(names.into_iter()))?;
        let metadata = self.metadata_of(self.table.entry(wheel)?, extras)?;
        // Stored metadata is followed at once. The client's own request for it may be answered before any plan learns of it.
        Some(vec![Guess { is_free: true, ..metadata.clone() }, metadata])
    }

    /// Follows the metadata that the client has asked for, and guesses its wheel. A file that the page does not list may be an imported
    /// one, whose dependencies the service must not learn.
    fn follow_choice(&self, file: &InstallItem) -> Option<Vec<Guess>> {
        let name = percent_decode(file_name(file.path().strip_suffix(METADATA_SUFFIX)?));
        let row = self.table.entry(&name)?;
        let metadata = self.metadata_of(row, &[]).filter(|guess| guess.item == *file)?;
        let mut guesses = vec![Guess { is_free: true, ..metadata }];
        let is_short = row.size().is_some_and(|size| size < Guess::MAX_FILE_BYTES as u64);
        if self.installer.downloads_in_turn && is_short {
            guesses.extend(self.file_of(row, ""));
        }
        Some(guesses)
    }

    fn metadata_of(&self, row: ReleaseRow<'_>, extras: &[String]) -> Option<Guess> {
        let wanted = Some(Wanted::Dependencies { extras: extras.to_vec() });
        Some(Guess { wanted, ..self.file_of(row, METADATA_SUFFIX)? })
    }

    /// `None` for a signed link, and for one that does not lead to the mirror.
    fn file_of(&self, row: ReleaseRow<'_>, suffix: &str) -> Option<Guess> {
        let link = row.link()? + suffix;
        let item = PyPi.item_at(link.strip_prefix(self.mirror_path)?, "")?;
        let is_of_page = item.package == self.guess.item.package && item.accept().is_none();
        is_of_page.then(|| Guess { listed_in: Some(self.guess.item.clone()), ..Guess::of(item) })
    }
}

/// Guesses the page of one dependency in the index that lists `metadata`, if the installer needs it.
fn follow_requirement(
    metadata: &Guess,
    line: &str,
    installer: &Installer,
    extras: &[String],
) -> Option<Guess> {
    let requirement = Requirement::split(line);
    if !is_word(requirement.versions, b"-.+!~<>=*, ")
        || requirement.name.len() + requirement.extras.len() > MAX_WORD_BYTES
        || !requirement
            .marker
            .map_or(Some(true), |marker| evaluate(marker, &installer.machine, Some(extras)))?
    {
        return None;
    }
    let page = metadata.listed_in.as_ref()?;
    let index = page.path().strip_suffix('/')?.strip_suffix(&page.package)?;
    let path = format!("{index}{}/", normalize_name(requirement.name)?);
    let extras = requirement.extras.split(',').filter_map(|extra| normalize_name(extra.trim()));
    let wanted = Wanted::Range {
        range: requirement.versions.to_owned(),
        extras: extras.take(MAX_EXTRAS).collect(),
    };
    Some(Guess { wanted: Some(wanted), ..Guess::of(PyPi.item_at(&path, page.accept()?)?) })
}
