//! [`PageLink`]: a file on the page of a Python project, in JSON (PEP 691) and in HTML (PEP 503).
use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::document::html::attributes;
use crate::document::html::escape_html;
use crate::entry::{JsonFields, MAX_FILE_ENTRY_BYTES, ServiceEntry, fields_of};
use crate::path::{file_name, percent_decode};
use crate::record::artifact::RecordedFile;

/// The attribute names, without `data-`, that advertise a wheel's separate metadata file (PEP 658 and 714).
const METADATA_ATTRIBUTES: [&str; 2] = ["core-metadata", "dist-info-metadata"];

/// A file link on a project page, in JSON and HTML form. A form that upstream has not sent is derived from the other form.
#[derive(Debug)]
pub(super) struct PageLink {
    pub(super) filename: String,
    pub(super) url: String,
    json_entry: Option<ServiceEntry>,
    html_attributes: Option<ServiceEntry>,
}

impl PageLink {
    pub(super) fn from_json(entry: ServiceEntry) -> Self {
        let fields = entry.fields();
        let url = string_field(&fields, "url").unwrap_or_default().to_owned();
        let filename = string_field(&fields, "filename").filter(|name| !name.is_empty());
        Self {
            filename: filename.map_or_else(|| file_name_of_url(&url), str::to_owned),
            url,
            json_entry: Some(entry),
            html_attributes: None,
        }
    }

    pub(super) fn from_tag(tag: &[u8]) -> Option<Self> {
        if !is_anchor(tag) {
            return None;
        }
        let mut fields = JsonFields::new();
        for (name, value) in attributes(tag) {
            fields.entry(name).or_insert(value.into());
        }
        let url = string_field(&fields, "href")?.split('#').next()?.to_owned();
        let link = Self {
            filename: file_name_of_url(&url),
            url,
            json_entry: None,
            html_attributes: Some(fields.into_iter().collect()),
        };
        (!link.filename.is_empty()).then_some(link)
    }

    /// Creates the link for `file` from an artifact record. Starts with the link metadata that was saved from upstream, and overwrites it
    /// with the record's validated fields, such as the SHA-256.
    pub(super) fn for_file(file: &RecordedFile, url: String) -> Self {
        let mut json = match &file.entry {
            Some(entry) => entry.fields(),
            None => attributes_to_json(&fields_of(file.attributes.as_ref())),
        };
        let mut hashes = json.get("hashes").and_then(Value::as_object).cloned().unwrap_or_default();
        hashes.insert("sha256".into(), file.digest.hex().into());
        let mut validated_fields = recorded_fields(file);
        validated_fields.insert("hashes".into(), hashes.into());
        validated_fields.insert("url".into(), url.as_str().into());
        let html_attributes = file.attributes.as_ref().map(|entry| {
            entry.fields().into_iter().chain(json_to_attributes(&validated_fields)).collect()
        });
        json.extend(validated_fields);
        Self {
            filename: file.name.clone(),
            url,
            json_entry: Some(json.into_iter().collect()),
            html_attributes,
        }
    }

    /// Copies the link's fields, except the URL, into `file`. Fields that advertise a separate `.metadata` file are dropped, because that
    /// file is not recorded. Clients then read the metadata from the wheel.
    pub(super) fn write_to_record(&self, file: &mut RecordedFile) {
        let mut json = self.json();
        file.requires_python = string_field(&json, "requires-python").map(str::to_owned);
        file.upload_time =
            string_field(&json, "upload-time").map(str::to_owned).or(file.upload_time.take());
        file.yanked = self.yank_reason();
        if self.json_entry.is_some() {
            let dedicated_fields = recorded_fields(file);
            json.retain(|name, value| match (name.as_str(), value) {
                ("url", _) => false,
                ("hashes", Value::Object(hashes)) => {
                    hashes.remove("sha256");
                    !hashes.is_empty()
                }
                (_, value) => {
                    !dedicated_fields.contains_key(name) && !advertises_metadata(name, value)
                }
            });
            file.entry = Some(ServiceEntry::for_record(json, MAX_FILE_ENTRY_BYTES));
        }
        if let Some(mut html) = self.html_attributes.as_ref().map(ServiceEntry::fields) {
            html.retain(|name, value| {
                !matches!(name.as_str(), "href" | "data-requires-python" | "data-yanked")
                    && !advertises_metadata(name, value)
            });
            file.attributes = Some(ServiceEntry::for_record(html, MAX_FILE_ENTRY_BYTES));
        }
    }

    /// Merges in `other`, a link to the same file from another page. If `other` comes from a JSON page, its URL replaces this link's URL,
    /// because JSON pages are more detailed than HTML pages.
    pub(super) fn merge(&mut self, other: Self) {
        if other.json_entry.is_some() {
            self.json_entry = other.json_entry;
            self.url = other.url;
        }
        self.html_attributes = self.html_attributes.take().or(other.html_attributes);
    }

    pub(super) fn leads_to(&self, path: &str) -> bool {
        percent_decode(without_query(&self.url)) == percent_decode(path)
    }

    /// Whether the link's SHA-256 equals `sha256` or is absent.
    pub(super) fn allows_sha256(&self, sha256: &str) -> bool {
        self.json()
            .get("hashes")
            .and_then(|hashes| hashes.get("sha256"))
            .is_none_or(|hex| hex.as_str().is_some_and(|hex| hex.eq_ignore_ascii_case(sha256)))
    }

    pub(super) fn yank_reason(&self) -> Option<String> {
        match self.json().remove("yanked")? {
            Value::String(reason) => Some(reason),
            Value::Bool(true) => Some(String::new()),
            _ => None,
        }
    }

    /// Makes installers pass over the file. For a pin, they print `reason`, and request the file.
    pub(super) fn yank(&mut self, reason: &str) {
        let forms = [(&mut self.json_entry, "yanked"), (&mut self.html_attributes, "data-yanked")];
        for (entry, name) in forms {
            if let Some(entry) = entry {
                let mut fields = entry.fields();
                fields.insert(name.into(), reason.into());
                *entry = fields.into_iter().collect();
            }
        }
    }

    /// Stops advertising the link's `.metadata` file unless `should_retain` accepts that file's URL.
    pub(super) fn retain_metadata(&mut self, should_retain: &mut dyn FnMut(&str) -> bool) {
        let metadata_url = metadata_link(&self.url);
        for entry in self.json_entry.iter_mut().chain(&mut self.html_attributes) {
            let fields = entry.fields();
            if fields.iter().any(|(name, value)| advertises_metadata(name, value))
                && !should_retain(&metadata_url)
            {
                *entry = fields
                    .into_iter()
                    .filter(|(name, value)| !advertises_metadata(name, value))
                    .collect();
            }
        }
    }

    pub(super) fn json(&self) -> JsonFields {
        let mut fields = self.json_entry.as_ref().map_or_else(
            || attributes_to_json(&fields_of(self.html_attributes.as_ref())),
            ServiceEntry::fields,
        );
        fields.insert("filename".into(), self.filename.as_str().into());
        fields.insert("url".into(), self.url.as_str().into());
        fields.entry("hashes").or_insert(json!({}));
        fields
    }

    pub(super) fn write_html(&self, html: &mut String) {
        let fields = self
            .html_attributes
            .as_ref()
            .map_or_else(|| json_to_attributes(&self.json()), ServiceEntry::fields);
        let _ = write!(
            html,
            "<a href=\"{}\"",
            escape_html(string_field(&fields, "href").unwrap_or_default())
        );
        for (name, value) in fields.iter().filter(|(name, _)| is_safe_attribute(name)) {
            let _ = write!(html, " {name}=\"{}\"", escape_html(value.as_str().unwrap_or_default()));
        }
        let _ = writeln!(html, ">{}</a><br>", escape_html(&self.filename));
    }
}

/// Returns the JSON link fields that come from dedicated fields of `file`, such as `size` and `yanked`.
fn recorded_fields(file: &RecordedFile) -> JsonFields {
    let yanked = file
        .yanked
        .as_ref()
        .map(|reason| if reason.is_empty() { json!(true) } else { json!(reason) });
    let fields = [
        ("filename", json!(file.name)),
        ("size", json!(file.size)),
        ("requires-python", json!(file.requires_python)),
        ("upload-time", json!(file.upload_time)),
        ("yanked", json!(yanked)),
    ];
    fields
        .into_iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// Turns the attributes of a link into JSON fields. The attribute `data-NAME` is the field `NAME`.
fn attributes_to_json(attributes: &JsonFields) -> JsonFields {
    let parse_hashes = |text: &str| text.split_once('=').map(|(name, hex)| json!({ name: hex }));
    let to_field = |(name, value): (&String, &Value)| {
        let text = value.as_str()?;
        if name == "href" {
            return Some(("hashes".to_owned(), parse_hashes(text.split_once('#')?.1)?));
        }
        let name = name.strip_prefix("data-")?;
        Some(match name {
            // Always use the name `core-metadata` in JSON, because some clients fail on the older `dist-info-metadata`.
            _ if METADATA_ATTRIBUTES.contains(&name) => (
                METADATA_ATTRIBUTES[0].to_owned(),
                parse_hashes(text).unwrap_or(json!(text != "false")),
            ),
            "yanked" if text.is_empty() => (name.to_owned(), json!(true)),
            "gpg-sig" => (name.to_owned(), json!(text == "true")),
            "size" => (name.to_owned(), text.parse::<u64>().ok()?.into()),
            _ => (name.to_owned(), value.clone()),
        })
    };
    attributes.iter().filter_map(to_field).collect()
}

fn json_to_attributes(fields: &JsonFields) -> JsonFields {
    let hash = |hashes: &Value| {
        let hashes = hashes.as_object()?;
        let (name, hex) = hashes.get_key_value("sha256").or(hashes.iter().next())?;
        Some(format!("{name}={}", hex.as_str()?))
    };
    let to_attribute = |(name, value): (&String, &Value)| {
        let name = name.trim_start_matches("data-");
        let text = match (name, value) {
            ("url", Value::String(url)) => {
                let href = fields
                    .get("hashes")
                    .and_then(hash)
                    .map_or_else(|| url.clone(), |hash| format!("{url}#{hash}"));
                return Some(("href".to_owned(), Value::from(href)));
            }
            _ if advertises_metadata(name, value) => {
                hash(value).unwrap_or_else(|| "true".to_owned())
            }
            ("filename" | "size" | "upload-time", _)
            | (_, Value::Null | Value::Bool(false) | Value::Array(_) | Value::Object(_)) => {
                return None;
            }
            ("yanked", Value::Bool(true)) => String::new(),
            (_, Value::String(text)) => text.clone(),
            (_, Value::Bool(true) | Value::Number(_)) => value.to_string(),
        };
        Some((format!("data-{name}"), text.into()))
    };
    fields.iter().filter_map(to_attribute).collect()
}

fn advertises_metadata(name: &str, value: &Value) -> bool {
    METADATA_ATTRIBUTES.contains(&name.trim_start_matches("data-"))
        && !matches!(value, Value::Null | Value::Bool(false))
}

/// Whether an HTML attribute name is safe to output, unlike `onclick` or `style`. Attribute names from a bundle are untrusted.
fn is_safe_attribute(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_lowercase())
        && name
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b':'))
        && !name.starts_with("on")
        && !matches!(name, "href" | "ping" | "style")
}

fn string_field<'a>(fields: &'a JsonFields, name: &str) -> Option<&'a str> {
    fields.get(name)?.as_str()
}

pub(super) fn is_anchor(tag: &[u8]) -> bool {
    tag.get(..2).is_some_and(|start| start.eq_ignore_ascii_case(b"<a"))
}

pub(super) fn metadata_link(url: &str) -> String {
    format!("{}.metadata", without_query(url))
}

pub(super) fn file_name_of_url(url: &str) -> String {
    percent_decode(file_name(without_query(url))).into_owned()
}

pub(super) fn without_query(link: &str) -> &str {
    link.split(['?', '#']).next().unwrap_or(link)
}
