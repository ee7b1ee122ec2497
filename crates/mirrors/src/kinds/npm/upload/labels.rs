//! The documents in which npm reads and changes the tags and deprecations of an own package.
use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::kinds::npm::select::DEFAULT_TAG;
use crate::preset::semantic_rank;
use crate::record::{LabelEdit, PackageLabels, StoredRecord};

#[derive(Deserialize)]
struct EditedDocument {
    versions: BTreeMap<String, EditedVersion>,
}

#[derive(Deserialize)]
struct EditedVersion {
    deprecated: Option<DeprecatedField>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum DeprecatedField {
    Message(String),
    Flag(bool),
}

/// Maps each tag to its version. As on the package's page, the highest release stands in for a missing `latest`.
pub(super) fn tag_list(versions: &[&StoredRecord]) -> Value {
    let labels = PackageLabels::of(versions.iter().copied());
    let mut tags = labels.tags();
    let numbers = versions.iter().map(|record| record.artifact.version.as_str());
    if let Some(highest) = numbers.max_by_key(|number| semantic_rank(number)) {
        tags.entry(DEFAULT_TAG).or_insert(highest);
    }
    json!(tags)
}

/// The document that `npm deprecate` changes and sends back. It has only the labels, so it stays small with thousands of versions.
pub(super) fn document_to_edit(versions: &[&StoredRecord]) -> Value {
    let name = versions.first().map(|record| &record.artifact.repository);
    let entries = versions.iter().map(|StoredRecord { artifact, .. }| {
        let mut entry = json!({ "name": name, "version": artifact.version });
        if let Some(message) = artifact.labels.deprecation() {
            entry["deprecated"] = message.into();
        }
        (&artifact.version, entry)
    });
    let entries: BTreeMap<_, _> = entries.collect();
    json!({ "_id": name, "name": name, "dist-tags": tag_list(versions), "versions": entries })
}

/// Reads the deprecations in a document that a client sends back. A version without the field stays as it is, because another client may
/// have deprecated it meanwhile.
pub(super) fn deprecations_in(document: &[u8]) -> Option<LabelEdit> {
    let EditedDocument { versions } = serde_json::from_slice(document).ok()?;
    let messages = versions.into_iter().filter_map(|(number, version)| {
        let message = match version.deprecated? {
            DeprecatedField::Message(message) => message,
            DeprecatedField::Flag(true) => "deprecated".to_owned(),
            DeprecatedField::Flag(false) => String::new(),
        };
        Some((number, message))
    });
    let messages: BTreeMap<_, _> = messages.collect();
    (!messages.is_empty()).then_some(LabelEdit::Deprecate(messages))
}
