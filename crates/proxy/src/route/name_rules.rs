//! The rules `allow`, `deny` and `own_names`, which decide which repositories a mirror serves, and which ones it asks its service for.
use straightway_mirrors::{ArtifactName, Origin, Preset, UpstreamLocation};

use super::pattern::PathPattern;

/// A placeholder for `*`, so that a wildcard pattern can be parsed as an ordinary artifact name.
const WILDCARD_PLACEHOLDER: &str = "zq0star0qz";
/// Maximum number of characters of a repository name or rule to include in an error message.
const MAX_SHOWN_CHARS: usize = 200;

/// A mirror's settings `allow`, `deny` and `own_names`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NameRules {
    /// The patterns of the allowed repositories. `None` allows all that are not denied.
    pub allow: Option<Vec<NamePattern>>,
    /// The patterns of the denied repositories, which override `allow`.
    pub deny: Vec<NamePattern>,
    /// The patterns of the reserved names, for which the service is never asked.
    pub own: Vec<NamePattern>,
}

/// A case-insensitive pattern for repository names, in which `*` matches any text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamePattern {
    original_text: String,
    /// The pattern, normalized like the service's repository names and lowercased.
    name: String,
    /// The compiled matcher, if the pattern contains `*`.
    matcher: Option<PathPattern>,
    /// Whether the pattern includes the origin's host. If so, it does not match repositories on other hosts.
    is_at_origin: bool,
}

impl NamePattern {
    /// Parses an `allow` or `deny` pattern, with an optional `KIND:` prefix.
    ///
    /// # Errors
    /// Returns a user-facing message if the pattern could never match, because such a `deny` rule would silently do nothing.
    pub(super) fn new(
        preset: &dyn Preset,
        origin: Origin<'_>,
        input: &str,
    ) -> Result<Self, String> {
        let kind = preset.about().name;
        let input = input.trim();
        let invalid_name = || {
            format!(
                "{input:?} is no name of a {kind} mirror; write one without a version, with * for any text, or a list of such names"
            )
        };
        let text = input.replace('*', WILDCARD_PLACEHOLDER);
        let text = text.strip_prefix(&format!("{kind}:")).unwrap_or(&text);
        let name_at_origin = preset.name_at_origin(text, origin);
        let qualified_name = match name_at_origin.unwrap_or(text) {
            model if kind == "docker" && model.starts_with("ollama:") => model.to_owned(),
            name => format!("{kind}:{name}"),
        };
        let name = qualified_name.parse::<ArtifactName>().ok().filter(|name| {
            name.version.is_none()
                && !name.repository.contains(|character| "[]{}^$|,;%<>".contains(character))
        });
        let name = name.ok_or_else(invalid_name)?.repository.to_lowercase();
        let parts: Vec<_> = name.split(WILDCARD_PLACEHOLDER).collect();
        let matcher = (parts.len() > 1).then(|| PathPattern::from_parts(&parts)).transpose()?;
        Ok(Self {
            original_text: input.to_owned(),
            name,
            matcher,
            is_at_origin: name_at_origin.is_some(),
        })
    }

    /// Like [`Self::matches`]. On another host, `CHANNEL/PACKAGE` also covers that package in all folders, because any of them may hold
    /// the channel's files. `CHANNEL/*` does not, or it would deny the files of all other channels.
    fn denies(&self, preset: &dyn Preset, place: &UpstreamLocation, repository: &str) -> bool {
        if place.host.is_some()
            && preset.has_channels()
            && let Some((channel, pattern)) = self.name.rsplit_once('/')
            && pattern != WILDCARD_PLACEHOLDER
            && let package = preset.short_name(repository).unwrap_or(repository)
            && self.matches(preset, place, &format!("{channel}/{package}"))
        {
            return true;
        }
        self.matches(preset, place, repository)
    }

    fn matches(&self, preset: &dyn Preset, place: &UpstreamLocation, repository: &str) -> bool {
        (!self.is_at_origin || place.host.is_none()) && self.matches_name(preset, repository)
    }

    fn matches_name(&self, preset: &dyn Preset, repository: &str) -> bool {
        let is_match = |name: &str| match &self.matcher {
            Some(pattern) => pattern.fits(name.as_bytes()),
            None => self.name == name,
        };
        let name = repository.to_lowercase();
        is_match(&name) || preset.short_name(&name).is_some_and(is_match)
    }
}

impl NameRules {
    pub(super) fn reserves(&self, preset: &dyn Preset, repository: &str) -> bool {
        self.own.iter().any(|rule| rule.matches_name(preset, repository))
    }

    /// Returns an error message if the upstream host and path in `place` belong to a repository that matches a `deny` rule.
    pub(super) fn deny_rule_error(
        &self,
        preset: &dyn Preset,
        place: &UpstreamLocation,
    ) -> Option<String> {
        possible_names(preset, place).find_map(|name| {
            let rule = self.deny.iter().find(|rule| rule.denies(preset, place, &name))?;
            let name = sanitize_name(&name);
            let rule = sanitize_name(&rule.original_text);
            Some(format!("this mirror does not serve {name}, because its rule deny has {rule}"))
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
            let has_only_own = self.allow.is_none() && self.deny.is_empty();
            let rules = if has_only_own { "own_names" } else { "rules allow or deny" };
            return Some(format!(
                "this mirror has {rules}, and cannot tell which model, image or package this path belongs to"
            ));
        }
        let allow = self.allow.as_ref()?;
        let trimmed = without_slash(place).and_then(|trimmed| preset.subject(&trimmed));
        let mut names = name.into_iter().chain(trimmed.map(|subject| subject.repository));
        let name =
            names.find(|name| !allow.iter().any(|rule| rule.matches(preset, place, name)))?;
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
fn sanitize_name(name: &str) -> String {
    let chars = name.chars().take(MAX_SHOWN_CHARS);
    chars.map(|char| if char.is_ascii_graphic() { char } else { '?' }).collect()
}
