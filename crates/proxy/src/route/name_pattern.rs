//! [`NamePattern`]: one entry of a mirror's rules, such as `@acme/*` or `left-pad@1.3.1`.
use straightway_mirrors::{ArtifactName, Family, NameDoubt, Origin, Preset};

use super::pattern::PathPattern;

/// A placeholder for `*`, so that a wildcard pattern can be parsed as an ordinary artifact name. A name that contains it is
/// an error, or a published one could turn a list of malware into a wildcard.
const WILDCARD_PLACEHOLDER: &str = "zq0star0qz";

/// A case-insensitive pattern for repository names, in which `*` matches any text. It may be limited to one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamePattern {
    pub(super) original_text: String,
    /// The pattern, normalized like the service's repository names and lowercased.
    pub(super) name: String,
    /// The first of the version's [keys](Preset::version_keys).
    pub(super) version: Option<String>,
    /// The compiled matcher, if the pattern contains `*`.
    matcher: Option<PathPattern>,
    /// Whether the pattern includes the origin's host. If so, it does not match repositories on other hosts.
    is_at_origin: bool,
    pub(super) doubt: Option<NameDoubt>,
}

/// A repository, prepared for matching.
pub(super) struct Candidate<'a> {
    pub(super) preset: &'a dyn Preset,
    name: String,
    is_at_origin: bool,
}

impl NamePattern {
    /// Parses a pattern without a version, with an optional `KIND:` prefix.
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
        let text = without_kind(preset, input).replace('*', WILDCARD_PLACEHOLDER);
        let name_at_origin = preset.name_at_origin(&text, origin);
        let qualified_name = match name_at_origin.unwrap_or(&text) {
            model if kind == "docker" && model.starts_with("ollama:") => model.to_owned(),
            name => [kind, ":", name].concat(),
        };
        let name = qualified_name.parse::<ArtifactName>().ok().filter(|name| {
            name.version.is_none()
                && !input.to_ascii_lowercase().contains(WILDCARD_PLACEHOLDER)
                && !name
                    .repository
                    .contains(['[', ']', '{', '}', '^', '$', '|', ',', ';', '%', '<', '>'])
        });
        let name = name.ok_or_else(invalid_name)?.repository.to_lowercase();
        let compile =
            || PathPattern::from_parts(&name.split(WILDCARD_PLACEHOLDER).collect::<Vec<_>>());
        Ok(Self {
            original_text: input.to_owned(),
            matcher: name.contains(WILDCARD_PLACEHOLDER).then(compile).transpose()?,
            name,
            version: None,
            is_at_origin: name_at_origin.is_some(),
            doubt: None,
        })
    }

    /// Like [`Self::new`], but a package may have a version, as `NAME@VERSION` or in the notation of its package manager, and an image a
    /// digest.
    pub(super) fn with_version(
        preset: &dyn Preset,
        origin: Origin<'_>,
        input: &str,
    ) -> Result<Self, String> {
        let input = input.trim();
        let kind = match preset.family() {
            // A file of a model belongs to many commits, so a rule for one would not hold.
            Family::Hub => return Self::new(preset, origin, input),
            Family::Image => return Self::with_digest(preset, origin, input),
            Family::Package(kind) => kind,
        };
        let text = without_kind(preset, input);
        let (name, version) = match preset.split_name(text) {
            (name, Some(version)) => (name, version),
            _ => text.split_once('=').unwrap_or((text, "*")),
        };
        let invalid = || {
            format!(
                "{input:?} is no package of a {} mirror; write NAME or NAME@VERSION, with one exact version, and with * for any text of the name, or a list of them",
                preset.about().name
            )
        };
        let version = version.trim_start_matches('=').trim_start();
        let name_doubt = match kind.doubt_about(name.trim_end()) {
            // A version after it, even `*`, shows that the name is meant.
            Some(NameDoubt::HasVersion) if name != text => None,
            doubt => doubt,
        };
        let doubt = kind.doubt_about_version(name.trim_end(), version).or(name_doubt);
        let version = match version {
            "*" => None,
            exact => Some(preset.version_keys(exact).into_iter().next().ok_or_else(invalid)?),
        };
        // The name keeps its `KIND:`, because a group of Maven may itself be called `maven`.
        let name = &input[..input.len() - text.len() + name.len()];
        let pattern = Self::new(preset, origin, name).map_err(|_| invalid())?;
        Ok(Self { original_text: input.to_owned(), version, doubt, ..pattern })
    }

    /// Parses `NAME` or `NAME@DIGEST` of an image. A tag is only one of the ways to an image, so it counts for nothing.
    fn with_digest(preset: &dyn Preset, origin: Origin<'_>, input: &str) -> Result<Self, String> {
        let invalid = || {
            format!(
                "{input:?} is no image of a {} mirror; write a name without a version, with * for any text, or NAME@sha256:HEX with the whole digest that stat prints for a tag",
                preset.about().name
            )
        };
        let Some((tagged_name, digest)) = input.split_once('@') else {
            return Self::new(preset, origin, input).map_err(|_| invalid());
        };
        let version = preset.version_keys(digest).into_iter().next().ok_or_else(invalid)?;
        let pattern = Self::new(preset, origin, tagged_name)
            .or_else(|_| Self::new(preset, origin, preset.split_name(tagged_name).0))
            .map_err(|_| invalid())?;
        Ok(Self { original_text: input.to_owned(), version: Some(version), ..pattern })
    }

    /// Whether comparing [`Self::name`] with each of [`Candidate::names`] decides [`Self::denies`].
    pub(super) fn is_literal(&self, preset: &dyn Preset) -> bool {
        let has_channel = preset.split_channel(&self.name).is_some();
        self.matcher.is_none() && !self.is_at_origin && !has_channel
    }

    pub(super) fn has_wildcard(&self) -> bool {
        self.matcher.is_some()
    }

    /// A text that two patterns share if they differ only in their spelling.
    pub(super) fn meaning(&self) -> String {
        let place = if self.is_at_origin { "origin" } else { "" };
        [&*self.name, self.version.as_deref().unwrap_or_default(), place].join("\n")
    }

    /// Like [`Self::matches`]. On another host, `CHANNEL/PACKAGE` also covers that package in all folders, because any of them may hold
    /// the channel's files. `CHANNEL/*` does not, or it would deny the files of all other channels.
    pub(super) fn denies(&self, candidate: &Candidate<'_>) -> bool {
        if !candidate.is_at_origin
            && let Some((channel, pattern)) = candidate.preset.split_channel(&self.name)
            && pattern != WILDCARD_PLACEHOLDER
            && let Some(package) = candidate.names().last()
            && self.matches(&Candidate { name: format!("{channel}/{package}"), ..*candidate })
        {
            return true;
        }
        self.matches(candidate)
    }

    /// Whether the name fits, whatever the version.
    pub(super) fn matches(&self, candidate: &Candidate<'_>) -> bool {
        (!self.is_at_origin || candidate.is_at_origin)
            && candidate.names().any(|name| match &self.matcher {
                Some(pattern) => pattern.fits(name.as_bytes()),
                None => self.name == name,
            })
    }
}

impl<'a> Candidate<'a> {
    pub(super) fn new(preset: &'a dyn Preset, repository: &str, is_at_origin: bool) -> Self {
        Self { preset, name: repository.to_lowercase(), is_at_origin }
    }

    /// Returns this candidate, and then one for each [other name](Preset::other_names) by which a denial may know it.
    pub(super) fn with_other_names(self) -> Vec<Self> {
        let Self { preset, is_at_origin, .. } = self;
        let others = preset.other_names(&self.name).into_iter();
        [self].into_iter().chain(others.map(|name| Self { preset, name, is_at_origin })).collect()
    }

    /// The full name in lower case, and then the short one.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        [&*self.name].into_iter().chain(self.preset.short_name(&self.name))
    }
}

fn without_kind<'a>(preset: &dyn Preset, text: &'a str) -> &'a str {
    let rest = text.strip_prefix(preset.about().name).and_then(|rest| rest.strip_prefix(':'));
    rest.unwrap_or(text)
}
