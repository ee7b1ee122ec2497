//! [`NameRules`]: a mirror's settings that decide which repositories and versions it serves, and which ones it asks its service for.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use serde_json::json;
use straightway_mirrors::{Preset, Sha256};

use super::deny_list::DenyList;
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
    /// How old a release of npm, Python or cargo must be.
    pub min_age: Option<MinAge>,
    /// The repositories and versions to which `deny_list` and `min_age` do not apply.
    pub except: Vec<NamePattern>,
}

/// The setting `min_age`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MinAge {
    /// Which releases are too young.
    pub limit: AgeLimit,
    /// The value as the operator wrote it, for messages.
    pub text: String,
}

/// Which releases are too young.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgeLimit {
    /// Those that were published less than this long ago.
    Within(Duration),
    /// Those that were published at or after this time, in Unix milliseconds.
    Since(u64),
}

impl NameRules {
    /// The number of patterns, of lines in `deny_file`, and one for `min_age`. Reserved names do not count.
    #[doc(hidden)]
    pub fn count(&self) -> usize {
        let patterns = self.allow.iter().flatten().chain(&self.deny).chain(&self.except);
        let lines = self.deny_list.as_ref().map_or(0, |list| list.len());
        patterns.count() + lines + usize::from(self.min_age.is_some())
    }

    /// The same for all rules that decide the same, whatever their order and their spelling. Members of other releases compare it.
    pub(crate) fn fingerprint(&self) -> String {
        let meanings = |patterns: &[NamePattern]| -> BTreeSet<_> {
            patterns.iter().map(NamePattern::meaning).collect()
        };
        let min_age = self.min_age.as_ref().map(|min_age| match min_age.limit {
            AgeLimit::Within(age) => ("within", age.as_secs()),
            AgeLimit::Since(time_ms) => ("since", time_ms),
        });
        let list =
            self.deny_list.as_ref().filter(|list| list.len() > 0).map(|list| list.fingerprint);
        let lists = [&self.deny, &self.except, &self.own].map(|patterns| meanings(patterns));
        let text = json!([self.allow.as_deref().map(meanings), lists, list, min_age]).to_string();
        HEXLOWER.encode(&Sha256::digest(text)[..16])
    }

    pub(super) fn reserves(&self, preset: &dyn Preset, repository: &str) -> bool {
        !self.own.is_empty() && {
            let candidate = Candidate::new(preset, repository, true);
            self.own.iter().any(|rule| rule.matches(&candidate))
        }
    }
}

/// Makes `name` safe for an error header by truncating it and replacing all but visible ASCII characters with `?`.
pub(super) fn sanitize_name(name: &str) -> String {
    let chars = name.chars().take(MAX_SHOWN_CHARS);
    chars.map(|char| if char.is_ascii_graphic() { char } else { '?' }).collect()
}
