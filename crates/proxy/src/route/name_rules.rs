//! [`NameRules`]: a mirror's settings that decide which repositories and versions it serves, and which ones it asks its service for.
use std::sync::Arc;

use straightway_mirrors::{Preset, UpstreamLocation};

use super::deny_list::DenyList;
use super::judge::{MinAge, Release};
use super::name_pattern::{Candidate, NamePattern};

/// Maximum number of characters of a repository name or rule to include in an error message.
const MAX_SHOWN_CHARS: usize = 200;

/// A mirror's rules for names and versions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameRules {
    /// The patterns of the allowed repositories. `None` allows all that are not denied.
    pub allow: Option<Vec<NamePattern>>,
    /// The patterns of the denied repositories and versions, which override all other rules.
    pub deny: Vec<NamePattern>,
    /// The patterns of the reserved names, for which the service is never asked.
    pub own: Vec<NamePattern>,
    /// The content of `deny_file`.
    pub deny_list: Option<Arc<DenyList>>,
    /// How old a release of npm or Python must be.
    pub min_age: Option<MinAge>,
    /// The repositories and versions to which `deny_list` and `min_age` do not apply.
    pub except: Vec<NamePattern>,
}

impl NameRules {
    pub(super) fn reserves(&self, preset: &dyn Preset, repository: &str) -> bool {
        !self.own.is_empty() && {
            let candidate = Candidate::new(preset, repository, true);
            self.own.iter().any(|rule| rule.matches(&candidate))
        }
    }

    /// Returns an error message if `deny` or `deny_file` covers a repository or version that `place` may belong to.
    pub(super) fn deny_rule_error(
        &self,
        preset: &dyn Preset,
        place: &UpstreamLocation,
    ) -> Option<String> {
        let trimmed = without_slash(place);
        let version =
            [place].into_iter().chain(&trimmed).find_map(|place| preset.subject(place)?.version);
        let release = Release { version: version.as_deref(), ..Release::default() };
        possible_names(preset, place).find_map(|name| {
            let verdict = self.of_package(preset, &name, place.host.is_none()).judge(release, 0);
            Some(verdict.err()?.message)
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

/// Makes `name` safe for an error header by truncating it and replacing all but visible ASCII characters with `?`.
pub(super) fn sanitize_name(name: &str) -> String {
    let chars = name.chars().take(MAX_SHOWN_CHARS);
    chars.map(|char| if char.is_ascii_graphic() { char } else { '?' }).collect()
}
