//! [`ProjectMetadata`]: the project-level metadata of a Python project page.
use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::document::html::attribute;
use crate::document::html::escape_html;
use crate::entry::{JsonFields, MAX_PAGE_FIELDS_BYTES, ServiceEntry, fields_of};
use crate::record::artifact::ArtifactRecord;

/// Maximum number of distinct `<meta>` tag names, and of values per name.
const MAX_TAGS: usize = 64;
/// The HTML `<meta>` tags that have a JSON equivalent (PEP 708 and 792), as `(tag name, JSON path, is a list)`.
const META_TAG_JSON_FIELDS: [(&str, &[&str], bool); 4] = [
    ("pypi:alternate-locations", &["alternate-locations"], true),
    ("pypi:project-status", &["project-status", "status"], false),
    ("pypi:project-status-reason", &["project-status", "reason"], false),
    ("pypi:tracks", &["meta", "tracks"], true),
];

/// The project-level metadata of a PyPI page, in JSON and HTML form. A missing form is derived from the other form.
#[derive(Default)]
pub(super) struct ProjectMetadata {
    pub(super) json_fields: JsonFields,
    /// Maps each `<meta>` tag name to the list of its `content` values.
    meta_tags: JsonFields,
}

impl ProjectMetadata {
    pub(super) fn from_record(release: &ArtifactRecord) -> Self {
        Self {
            json_fields: fields_of(release.description.as_ref()),
            meta_tags: fields_of(release.meta.as_ref()),
        }
    }

    pub(super) fn write_to_record(&self, release: &mut ArtifactRecord) {
        let to_entry = |fields: &JsonFields| {
            (!fields.is_empty())
                .then(|| ServiceEntry::for_record(fields.clone(), MAX_PAGE_FIELDS_BYTES))
        };
        release.description = to_entry(&self.json_fields);
        release.meta = to_entry(&self.meta_tags);
    }

    pub(super) fn read_tag(&mut self, tag: &[u8]) {
        if tag.get(..5).is_some_and(|start| start.eq_ignore_ascii_case(b"<meta"))
            && self.meta_tags.len() < MAX_TAGS
            && let Some((name, content)) = attribute(tag, "name").zip(attribute(tag, "content"))
            && let Value::Array(contents) = self.meta_tags.entry(name).or_insert(json!([]))
            && contents.len() < MAX_TAGS
            && !contents.contains(&json!(content))
        {
            contents.push(json!(content));
        }
    }

    /// Returns the project-level metadata as a JSON object. Falls back to the HTML `<meta>` tags if there are no JSON fields.
    pub(super) fn json(&self) -> Value {
        let mut page = Value::Object(self.json_fields.clone());
        for (name, path, is_list) in META_TAG_JSON_FIELDS {
            if let Some(contents) = self.meta_tags.get(name).filter(|_| self.json_fields.is_empty())
            {
                let field = path.iter().fold(&mut page, |outer, name| &mut outer[*name]);
                field.clone_from(if is_list { contents } else { &contents[0] });
            }
        }
        page
    }

    pub(super) fn write_html(&self, html: &mut String) {
        let page = self.json();
        let mut tags: Vec<_> =
            self.meta_tags.iter().map(|(name, contents)| (name.as_str(), contents)).collect();
        if tags.is_empty() {
            tags.extend(META_TAG_JSON_FIELDS.map(|(name, path, _)| {
                (name, path.iter().fold(&page, |outer, name| &outer[*name]))
            }));
        }
        for (name, contents) in tags {
            for content in contents
                .as_array()
                .into_iter()
                .flatten()
                .chain([contents])
                .filter_map(Value::as_str)
            {
                let _ = writeln!(
                    html,
                    "<meta name=\"{}\" content=\"{}\">",
                    escape_html(name),
                    escape_html(content)
                );
            }
        }
    }
}
