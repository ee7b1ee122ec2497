//! Applies [`NameRules`] to each repository that a service could take one upstream path to belong to.
use straightway_mirrors::{Preset, RequestedArtifact, UpstreamLocation};

use super::judge::Release;
use super::name_pattern::Candidate;
use super::name_rules::{NameRules, sanitize_name};

impl NameRules {
    /// Returns an error message if `deny` or `deny_file` covers a repository or version that `place` may belong to.
    pub(super) fn deny_rule_error(
        &self,
        preset: &dyn Preset,
        place: &UpstreamLocation,
    ) -> Option<String> {
        possible_releases(preset, place).find_map(|(name, version)| {
            let release = Release { version: version.as_deref(), ..Release::default() };
            let verdict = self.of_package(preset, &name, place.host.is_none()).judge(release, 0);
            Some(verdict.err()?.message)
        })
    }

    /// Returns an error message unless `place` may bring any version of the repositories that it may belong to.
    pub(super) fn refusal_of_unknown_version(
        &self,
        preset: &dyn Preset,
        place: &UpstreamLocation,
    ) -> Option<String> {
        // Only denials count the other subjects, and those have judged an exact version already.
        let others = other_subjects(preset, place).filter(|subject| {
            subject.version.as_ref().is_none_or(|version| preset.version_keys(version).is_empty())
        });
        possible_names(preset, place).chain(others.map(|it| it.repository)).find_map(|name| {
            self.of_package(preset, &name, place.host.is_none()).refusal_of_unknown_version()
        })
    }

    /// Checks the resource at `place` against both `allow` and `deny`. Returns an error message if it is refused.
    pub(super) fn refusal(&self, preset: &dyn Preset, place: &UpstreamLocation) -> Option<String> {
        if let Some(message) = self.deny_rule_error(preset, place) {
            return Some(message);
        }
        // Distrust a name with any of these characters. A server may drop them or cut the name off there, and so serve a different
        // repository.
        let is_suspicious = |character: char| {
            character.is_control() || character.is_whitespace() || "?#%".contains(character)
        };
        let name = preset.subject(place).map(|subject| subject.repository);
        let name = name.filter(|name| !name.contains(is_suspicious));
        let may_be_truncated =
            ["%3F", "%23", "%00"].iter().any(|escape| place.path.contains(escape));
        if name.is_none() && (may_be_truncated || !preset.is_of_service(&place.path)) {
            let rules = match () {
                () if self.allow.is_some() || !self.deny.is_empty() => "rules allow or deny",
                () if !self.own.is_empty() => "own_names",
                () => "rules for names and versions",
            };
            return Some(format!(
                "this mirror has {rules}, and cannot tell which model, image or package this path belongs to"
            ));
        }
        let allow = self.allow.as_ref()?;
        let trimmed = without_slash(place).and_then(|trimmed| preset.subject(&trimmed));
        let mut names = name.into_iter().chain(trimmed.map(|subject| subject.repository));
        let name = names.find(|name| {
            let candidate = Candidate::new(preset, name, place.host.is_none());
            !allow.iter().any(|rule| rule.matches(&candidate))
        })?;
        Some(format!(
            "this mirror does not serve {}, because it is not in its rule allow",
            sanitize_name(&name)
        ))
    }
}

/// Returns each repository and version that `place` may bring.
fn possible_releases(
    preset: &dyn Preset,
    place: &UpstreamLocation,
) -> impl Iterator<Item = (String, Option<String>)> + use<> {
    let trimmed = without_slash(place);
    let version_at = |place| {
        let subject = preset.subject(place)?;
        let file_and_rules = subject.file.as_deref().zip(preset.family().release_rules());
        let is_spared =
            file_and_rules.is_some_and(|(file, rules)| rules.is_needed_to_pass_over(file));
        if is_spared { None } else { subject.version }
    };
    let version = [place].into_iter().chain(&trimmed).find_map(version_at);
    let named = possible_names(preset, place).map(move |name| (name, version.clone()));
    named.chain(other_subjects(preset, place).map(|subject| (subject.repository, subject.version)))
}

fn other_subjects(
    preset: &dyn Preset,
    place: &UpstreamLocation,
) -> impl Iterator<Item = RequestedArtifact> + use<> {
    preset.other_subjects(without_slash(place).as_ref().unwrap_or(place)).into_iter()
}

/// Returns each repository that a service could take `place` to belong to.
pub(super) fn possible_names(
    preset: &dyn Preset,
    place: &UpstreamLocation,
) -> impl Iterator<Item = String> + use<> {
    let trimmed = without_slash(place).and_then(|trimmed| preset.subject(&trimmed));
    let subjects = preset.subject(place).into_iter().chain(trimmed);
    subjects.map(|subject| subject.repository).chain(preset.other_repositories(place))
}

/// Returns a copy of `place` whose path has no trailing slashes, because some servers ignore a slash after a file name. Returns `None` if
/// the path does not end with a slash.
fn without_slash(place: &UpstreamLocation) -> Option<UpstreamLocation> {
    let path = place.path.strip_suffix('/')?.trim_end_matches('/').to_owned();
    Some(UpstreamLocation { path, ..place.clone() })
}
