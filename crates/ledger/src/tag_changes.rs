//! [`TagChanges`]: the branches and tags that a command moves or removes, as the admin API and the commands report them.
use serde::{Deserialize, Serialize};

/// Maximum number of changes that a report lists.
pub(crate) const MAX_LISTED: usize = 100;
/// Number of hex digits with which a commit or digest is printed, as in `ls`.
const SHORT_DIGITS: usize = 12;

/// The branches and tags of models and images that a command moves or removes. An empty value serializes to no JSON fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TagChanges {
    /// Up to 100 changes, those with warnings first.
    #[serde(rename = "tag_changes", skip_serializing_if = "Vec::is_empty")]
    pub listed: Vec<TagChange>,
    /// The number of changes, including those that `listed` leaves out.
    #[serde(rename = "tag_changes_total", skip_serializing_if = "is_default")]
    pub total: usize,
}

/// The move or removal of one branch or tag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagChange {
    /// The model or image, such as `docker:team/app`.
    pub name: String,
    /// The branch or tag.
    pub tag: String,
    /// The commit or digest before the command.
    pub from: String,
    /// The commit or digest after the command, or `None` if the tag is removed.
    pub to: Option<String>,
    /// Why the change may surprise the operator.
    pub warnings: Vec<TagWarning>,
}

/// Why the change of a tag may surprise the operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TagWarning {
    /// The tag returns to a version that it has left, or moves to one that this site got earlier.
    GoesBack,
    /// The tag moves from a version that this site has made from a folder to one that it has not made.
    LeavesLocal,
    /// The tag is removed, although the operator has named neither it nor its whole repository.
    LeadsNowhere,
}

impl TagChanges {
    /// Whether no tag is moved or removed.
    pub fn is_empty(&self) -> bool {
        self.total == 0
    }

    /// Adds the changes of another step of the same command.
    pub fn merge(&mut self, mut other: Self) {
        let unlisted = other.total.saturating_sub(other.listed.len());
        other.listed.retain(|change| !self.listed.contains(change));
        self.total = self.total.saturating_add(unlisted + other.listed.len());
        self.listed.extend(other.listed);
        self.listed.sort_by_key(|change| change.warnings.is_empty());
        self.listed.truncate(MAX_LISTED);
    }

    /// Drops the warning for the removal of `tag`, which the operator has asked for by name.
    pub fn expect_removal(&mut self, tag: &str) {
        for change in self.listed.iter_mut().filter(|change| change.tag == tag) {
            change.warnings.retain(|warning| *warning != TagWarning::LeadsNowhere);
        }
        self.listed.sort_by_key(|change| change.warnings.is_empty());
    }

    /// Returns a line for each change, and then the warnings. `is_plan` says that the command has not run.
    pub fn lines(&self, is_plan: bool) -> Vec<String> {
        let mut lines: Vec<_> = self.listed.iter().map(|change| change.line(is_plan)).collect();
        if self.total > self.listed.len() {
            lines.push(format!("and {} more of the tags", self.total - self.listed.len()));
        }
        lines.extend(self.warning_lines());
        lines
    }

    /// Returns a line for each warning.
    pub fn warning_lines(&self) -> impl Iterator<Item = String> {
        self.listed
            .iter()
            .flat_map(|change| change.warnings.iter().map(|warning| change.warning_line(*warning)))
    }
}

impl FromIterator<TagChange> for TagChanges {
    fn from_iter<I: IntoIterator<Item = TagChange>>(changes: I) -> Self {
        let mut changes = changes.into_iter();
        let listed: Vec<_> = changes.by_ref().take(MAX_LISTED).collect();
        Self { total: listed.len() + changes.count(), listed }
    }
}

impl TagChange {
    fn line(&self, is_plan: bool) -> String {
        let verb = match (&self.to, is_plan) {
            (Some(_), true) => "would move",
            (Some(_), false) => "moved",
            (None, true) => "would remove",
            (None, false) => "removed",
        };
        let to = self.to.as_ref().map_or_default(|to| format!(" to {}", short(to)));
        format!("{verb} the tag {} of {} from {}{to}", self.tag, self.name, short(&self.from))
    }

    fn warning_line(&self, warning: TagWarning) -> String {
        let Self { name, tag, .. } = self;
        let from = short(&self.from);
        let to = short(self.to.as_deref().unwrap_or_default());
        match warning {
            TagWarning::GoesBack => format!(
                "warning: {tag} of {name} goes back from {from} to {to}, which this site has had before"
            ),
            TagWarning::LeavesLocal => format!(
                "warning: {tag} of {name} leaves a version that this site made; to return to it, run: straightway tag {name}@{from} {tag}"
            ),
            TagWarning::LeadsNowhere => format!(
                "warning: {tag} of {name} leads nowhere, unless the service answers for it; to give it to a kept version, run: straightway tag {name}@VERSION {tag}"
            ),
        }
    }
}

fn short(version: &str) -> &str {
    let digits = version.strip_prefix("sha256:").unwrap_or(version);
    let is_number = digits.contains('.');
    if is_number { digits } else { digits.get(..SHORT_DIGITS).unwrap_or(digits) }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
