//! [`PackageLabels`]: decides where the tags of an own package lead, and makes the changes of its [labels](super::labels).
use std::collections::{BTreeMap, BTreeSet};

use semver::{Version, VersionReq};
use thiserror::Error;

use super::artifact::ArtifactRecord;
use super::labels::{Deprecation, MAX_MESSAGE_BYTES, TagLabel, VersionLabels};
use super::names::is_package_tag;
use super::stored::StoredRecord;

/// The tag that clients take by default.
const DEFAULT_TAG: &str = "latest";
const MAX_TAG_BYTES: usize = 128;
/// Maximum number of tags that lead to one version, which is what a bundle carries.
const MAX_CURRENT_TAGS: usize = 64;
/// Maximum number of tags that one version has or has had.
const MAX_TAG_LABELS: usize = 1024;

/// The labels of all versions of a package.
#[derive(Debug, Clone, Default)]
pub struct PackageLabels(BTreeMap<String, VersionLabels>);

/// A change of a package's labels that a client asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LabelEdit {
    /// Points a tag at a version.
    SetTag {
        /// The tag, which may be new.
        tag: String,
        /// A published version.
        version: String,
    },
    /// Removes this tag.
    RemoveTag(String),
    /// Gives each version its message. An empty one lifts the deprecation.
    Deprecate(BTreeMap<String, String>),
}

/// A difference that clients see between two states of a package's labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LabelChange {
    /// A tag leads to another version than before.
    Tag {
        /// Its name.
        tag: String,
        /// `None` if the tag is new.
        from: Option<String>,
        /// `None` if the tag is removed.
        to: Option<String>,
    },
    /// This version has this message now, which is empty if it is no longer deprecated.
    Deprecation(String, String),
}

/// Why a [`LabelEdit`] is refused. The message follows the package's name.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum LabelError {
    /// The package lacks this version.
    #[error("has no own version {0:?}; publish it first")]
    NoVersion(String),
    /// The package lacks this tag.
    #[error("has no tag {0:?}")]
    NoTag(String),
    /// The edit is invalid for this reason.
    #[error("{0}")]
    Invalid(&'static str),
}

impl PackageLabels {
    /// Collects the labels of `records`, which are versions of one package at one mirror.
    pub fn of<'a>(records: impl IntoIterator<Item = &'a StoredRecord>) -> Self {
        let mut labels = Self::default();
        for record in records.into_iter().filter(|record| record.artifact.has_labels()) {
            labels.add(&record.artifact, record.tags.keys().map(String::as_str));
        }
        labels
    }

    /// Adds the labels of a version, and the `tags` that it has had without a label.
    pub fn add<'a>(&mut self, record: &ArtifactRecord, tags: impl IntoIterator<Item = &'a str>) {
        self.add_labels(&record.version, &record.labels, tags);
    }

    /// Whether the package has no version.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Maps each tag to the version that it leads to.
    pub fn tags(&self) -> BTreeMap<&str, &str> {
        let set = self.last_labels().into_iter().filter(|(_, (label, _))| !label.is_removed);
        set.map(|(tag, (_, version))| (tag, version)).collect()
    }

    /// Maps each version that has tags to those.
    pub fn tags_by_version(&self) -> BTreeMap<String, BTreeSet<String>> {
        let mut by_version = BTreeMap::<_, BTreeSet<_>>::new();
        for (tag, version) in self.tags() {
            by_version.entry(version.to_owned()).or_default().insert(tag.to_owned());
        }
        by_version
    }

    /// Gives each of `records` its labels, and as its tags only those that lead to it.
    pub fn write_to<'a>(&self, records: impl IntoIterator<Item = &'a mut ArtifactRecord>) {
        let tags = self.tags_by_version();
        for record in records {
            if let Some(labels) = self.0.get(&record.version).filter(|_| record.has_labels()) {
                record.labels.clone_from(labels);
                record.tags = tags.get(&record.version).cloned().unwrap_or_default();
            }
        }
    }

    /// Adds the versions of a bundle. A tag that none of them has now stays where it is, unless the bundle says that it was removed. A version
    /// that is restored takes back the tags that its removal has [handed over](Self::hand_over).
    pub fn import(&mut self, records: &[&ArtifactRecord]) {
        let carried: BTreeSet<_> = records.iter().flat_map(|record| &record.tags).collect();
        let mut restored = Vec::new();
        for &record in records {
            if !self.0.contains_key(&record.version) && !record.is_local {
                restored.push(record);
            }
            let mut labels = record.labels.clone();
            labels.tags.retain(|tag, label| label.is_removed || carried.contains(tag));
            self.add_labels(&record.version, &labels, record.tags.iter().map(String::as_str));
        }
        let last_labels = self.last_labels();
        let mut returning = Vec::new();
        for ArtifactRecord { version, tags, .. } in restored {
            for (tag, (last, holder)) in
                tags.iter().filter_map(|it| last_labels.get_key_value(&**it))
            {
                let was_last = self.0[version].tags[*tag].order == last.order
                    && (last.order > 0 || last.is_removed || is_higher(version, holder));
                if was_last && last.handovers > 0 && holder != version {
                    returning.push(((*tag).to_owned(), version, last.handed_over(false)));
                }
            }
        }
        for (tag, version, label) in returning {
            self.set_label(&tag, version, label);
        }
    }

    /// Gives orders to the tags of the `tarballs` that were published since `before`, at `time_ms`. Such a tag is only derived from the
    /// version's number, so it moves only to a higher version that has never had it. Any other one ranks above the lower versions.
    pub fn advance_tags(&mut self, before: &Self, tarballs: &[&ArtifactRecord], time_ms: u64) {
        let holders = before.tags();
        let published: BTreeSet<_> = tarballs.iter().map(|record| &record.version).collect();
        let mut versions = Vec::from_iter(&mut self.0);
        versions.sort_by_cached_key(|(version, _)| Version::parse(version).ok());
        let mut new_orders = BTreeMap::new();
        let mut lower_orders = BTreeMap::<&str, u64>::new();
        for (version, labels) in versions {
            for (tag, label) in &mut labels.tags {
                let lower_order = lower_orders.entry(tag).or_default();
                let is_new = before.0.get(version).is_none_or(|it| !it.tags.contains_key(tag));
                if !is_new || !published.contains(version) {
                    *lower_order = label.order.max(*lower_order);
                } else if holders.get(&**tag).is_none_or(|holder| is_higher(version, holder)) {
                    let order =
                        new_orders.entry(tag).or_insert_with(|| before.next_order(tag, time_ms));
                    *label = TagLabel::at(*order);
                } else {
                    *label = TagLabel::at(*lower_order);
                }
            }
        }
    }

    /// Drops the labels of `version`, as its removal does.
    pub fn remove_version(&mut self, version: &str) {
        self.0.remove(version);
    }

    /// Notes where the tags of the versions that were removed since `before` lead now, for the sites that still have those versions.
    pub fn hand_over(&mut self, before: &Self) {
        let Some(highest) = self.0.keys().max_by_key(|it| Version::parse(it).ok()) else { return };
        let last_labels = self.last_labels();
        let mut handovers = Vec::new();
        for (tag, (lost, version)) in before.last_labels() {
            let no_heir = (TagLabel { is_removed: true, ..TagLabel::default() }, highest.as_str());
            let (label, heir) = last_labels.get(tag).copied().unwrap_or(no_heir);
            let is_outdated = (label.order, label.handovers) <= (lost.order, lost.handovers);
            let is_marked = lost.is_removed && last_labels.get(tag).is_some_and(|it| it.0 == lost);
            if !self.0.contains_key(version) && is_outdated && !is_marked {
                let is_removed = lost.is_removed || label.is_removed;
                handovers.push((tag, heir.to_owned(), lost.handed_over(is_removed)));
            }
        }
        for (tag, heir, label) in handovers {
            self.set_label(tag, &heir, label);
        }
    }

    /// Makes a change that a client asks for at `time_ms`.
    ///
    /// # Errors
    /// The labels are then unchanged.
    pub fn edit(&mut self, edit: &LabelEdit, time_ms: u64) -> Result<(), LabelError> {
        match edit {
            LabelEdit::SetTag { tag, version } => {
                self.check_new_tag(tag, version)?;
                if self.tags().get(&**tag) != Some(&&**version) {
                    self.assign(tag, version, time_ms);
                }
            }
            LabelEdit::RemoveTag(tag) => self.remove_tag(tag, time_ms)?,
            LabelEdit::Deprecate(messages) => self.deprecate(messages, time_ms)?,
        }
        Ok(())
    }

    /// Points `tag` at `version` by a new label, so that no label from before `time_ms` can take it away.
    pub fn assign(&mut self, tag: &str, version: &str, time_ms: u64) {
        let order = self.next_order(tag, time_ms);
        self.set_label(tag, version, TagLabel::at(order));
    }

    /// Lists what clients see differently than with the labels `before`.
    pub fn changes_since(&self, before: &Self) -> Vec<LabelChange> {
        let [old_tags, new_tags] = [before, self].map(Self::tags);
        let tags: BTreeSet<_> = old_tags.keys().chain(new_tags.keys()).collect();
        let moves = tags.into_iter().filter_map(|&tag| {
            let [from, to] = [&old_tags, &new_tags].map(|it| it.get(tag).map(ToString::to_string));
            (from != to).then(|| LabelChange::Tag { tag: tag.to_owned(), from, to })
        });
        let deprecations = self.0.iter().filter_map(|(version, labels)| {
            let message = labels.deprecation();
            (message != before.0.get(version).and_then(VersionLabels::deprecation)).then(|| {
                LabelChange::Deprecation(version.clone(), message.unwrap_or_default().to_owned())
            })
        });
        moves.chain(deprecations).collect()
    }

    /// Whether `version` has other labels than `before`.
    pub fn differs_at(&self, before: &Self, version: &str) -> bool {
        self.0.get(version) != before.0.get(version)
    }

    fn add_labels<'a>(
        &mut self,
        version: &str,
        labels: &VersionLabels,
        tags: impl IntoIterator<Item = &'a str>,
    ) {
        let known = self.0.entry(version.to_owned()).or_default();
        known.merge(labels);
        for tag in tags {
            known.tags.entry(tag.to_owned()).or_default();
        }
    }

    /// The label that holds for each tag, with its version.
    fn last_labels(&self) -> BTreeMap<&str, (TagLabel, &str)> {
        let mut versions = Vec::from_iter(&self.0);
        versions.sort_by_cached_key(|(version, _)| Version::parse(version).ok());
        let mut last_labels = BTreeMap::<_, (TagLabel, _)>::new();
        for (version, labels) in versions {
            for (tag, label) in &labels.tags {
                if last_labels.get(tag.as_str()).is_none_or(|(last, _)| last <= label) {
                    last_labels.insert(tag.as_str(), (*label, version.as_str()));
                }
            }
        }
        last_labels
    }

    fn next_order(&self, tag: &str, time_ms: u64) -> u64 {
        let orders = self.0.values().filter_map(|labels| Some(labels.tags.get(tag)?.order));
        time_ms.max(orders.max().unwrap_or_default() + 1)
    }

    fn set_label(&mut self, tag: &str, version: &str, label: TagLabel) {
        self.0.entry(version.to_owned()).or_default().tags.insert(tag.to_owned(), label);
    }

    fn check_new_tag(&self, tag: &str, version: &str) -> Result<(), LabelError> {
        let is_range = VersionReq::parse(tag.trim_start_matches('v')).is_ok();
        if tag.len() > MAX_TAG_BYTES || !is_package_tag(tag) || is_range {
            return Err(LabelError::Invalid(
                "cannot have that tag; write one such as next or v1-lts, in up to 128 letters, digits and . _ -, that is no version or range",
            ));
        }
        let labels = self.0.get(version).ok_or_else(|| no_version(version))?;
        let others = self.tags().into_iter().filter(|(other, it)| *other != tag && *it == version);
        let given_count = labels.tags.values().filter(|label| label.handovers == 0).count();
        if others.count() >= MAX_CURRENT_TAGS
            || given_count >= MAX_TAG_LABELS && !labels.tags.contains_key(tag)
        {
            return Err(LabelError::Invalid(
                "can give one version 64 tags at a time, and 1,024 in all; remove some, or tag another version",
            ));
        }
        Ok(())
    }

    /// Marks all versions that have had the tag, so that it does not come back when one of them is removed.
    fn remove_tag(&mut self, tag: &str, time_ms: u64) -> Result<(), LabelError> {
        if tag == DEFAULT_TAG {
            return Err(LabelError::Invalid(
                "needs the tag latest, which clients take by default; point it at another version",
            ));
        }
        if !self.tags().contains_key(tag) {
            return Err(LabelError::NoTag(tag.chars().take(MAX_TAG_BYTES).collect()));
        }
        let removal = TagLabel { is_removed: true, ..TagLabel::at(self.next_order(tag, time_ms)) };
        for label in self.0.values_mut().filter_map(|labels| labels.tags.get_mut(tag)) {
            *label = removal;
        }
        Ok(())
    }

    fn deprecate(
        &mut self,
        messages: &BTreeMap<String, String>,
        time_ms: u64,
    ) -> Result<(), LabelError> {
        if let Some(version) = messages.keys().find(|version| !self.0.contains_key(*version)) {
            return Err(no_version(version));
        }
        if messages.values().any(|message| message.len() > MAX_MESSAGE_BYTES) {
            return Err(LabelError::Invalid("takes at most 4 KiB as the message of a deprecation"));
        }
        for (version, labels) in &mut self.0 {
            let Some(message) = messages.get(version) else { continue };
            if labels.deprecation().unwrap_or_default() != message {
                let last_order = labels.deprecation.as_ref().map_or(0, |last| last.order);
                let order = time_ms.max(last_order + 1);
                labels.deprecation = Some(Deprecation { order, message: message.clone() });
            }
        }
        Ok(())
    }
}

fn is_higher(version: &str, other: &str) -> bool {
    Version::parse(version).ok() > Version::parse(other).ok()
}

fn no_version(version: &str) -> LabelError {
    LabelError::NoVersion(version.chars().take(MAX_TAG_BYTES).collect())
}
