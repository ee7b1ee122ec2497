//! Makes the description of a model from the YAML at the top of its `README.md`, as a hub does.
use std::collections::{BTreeSet, HashMap};

use granit_parser::{Event, Parser, ScalarStyle, StrInput};
use serde_json::{Number, Value};
use thiserror::Error;

use crate::description::{Description, Readme, strings_in};
use crate::entry::{JsonFields, MAX_ENTRY_BYTES, ServiceEntry};

const MAX_DEPTH: usize = 32;
/// Maximum memory in bytes for a model card's parsed YAML, including copies made by anchors and aliases.
const MAX_BYTES: usize = 16 << 20;
/// The estimated memory overhead of one YAML value, in addition to its text.
const VALUE_OVERHEAD_BYTES: usize = 128;
/// The model card fields that are copied to the top level of the repository metadata.
const TOP_LEVEL_FIELDS: [&str; 4] = ["library_name", "mask_token", "model-index", "pipeline_tag"];
/// The model card fields whose values become repository tags, as `(field name, tag prefix)`.
const TAG_FIELDS: [(&str, &str); 8] = [
    ("library_name", ""),
    ("tags", ""),
    ("pipeline_tag", ""),
    ("language", ""),
    ("task_categories", "task_categories:"),
    ("datasets", "dataset:"),
    ("base_model", "base_model:"),
    ("license", "license:"),
];

/// An error from parsing the YAML front matter of a model card.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CardError {
    /// The YAML is malformed. The text is the parser's message.
    #[error("its metadata is not valid YAML: {0}")]
    Syntax(String),
    /// The metadata is not a YAML mapping, or has a key of an unsupported type.
    #[error("its metadata does not consist of names and values")]
    Shape,
    /// The YAML is too large or nested too deeply.
    #[error("its metadata is too long, or nested too deeply")]
    TooLarge,
}

/// Derives repository metadata from a model card (`README.md`). Returns `None` if the card has no YAML front matter.
pub fn card_description(readme: &[u8]) -> Result<Option<ServiceEntry>, CardError> {
    let Some(yaml) = extract_front_matter(&decode(readme)) else { return Ok(None) };
    let mut reader =
        YamlReader { parser: Parser::new_from_str(&yaml), anchors: HashMap::new(), used_bytes: 0 };
    let mut card = match reader.read_value(0)? {
        Some(Value::Object(card)) => card,
        None | Some(Value::Null) => return Ok(None),
        Some(_) => return Err(CardError::Shape),
    };
    // Convert `tags` to a list of strings, because the Hugging Face client fails on any other type.
    if let Some(tags) = card.get_mut("tags") {
        *tags = to_strings(tags).into();
    }
    let mut tags = Vec::new();
    for (name, prefix) in TAG_FIELDS {
        tags.extend(
            card.get(name).into_iter().flat_map(to_strings).map(|value| format!("{prefix}{value}")),
        );
    }
    let mut seen = BTreeSet::new();
    tags.retain(|tag| seen.insert(tag.clone()));
    let top_level_fields = TOP_LEVEL_FIELDS
        .into_iter()
        .filter_map(|name| Some((name.to_owned(), card.get(name)?.clone())));
    let mut description: JsonFields = top_level_fields.collect();
    description.insert("tags".into(), tags.into());
    description.insert("cardData".into(), card.into());
    Ok(Some(ServiceEntry::for_record(description, MAX_ENTRY_BYTES)))
}

/// Reads the tags and the text of a model card.
pub fn read_card_description(_file_name: &str, readme: &[u8]) -> Option<Description> {
    let text = decode(readme);
    let text = text.trim_start_matches('\u{feff}').trim_start();
    let yaml_lines = extract_front_matter(text).map_or(0, |yaml| yaml.lines().count() + 1);
    let body: String = text.split_inclusive('\n').skip(yaml_lines).collect();
    let fields = card_description(readme).ok().flatten().map(|entry| entry.fields());
    let tags = fields.as_ref().and_then(|fields| fields.get("tags"));
    Some(Description {
        keywords: tags.map_or_default(strings_in),
        readme: Readme::new(&body, true),
        ..Description::default()
    })
}

fn decode(bytes: &[u8]) -> String {
    let decode_unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8_lossy(bytes).into_owned(),
    };
    String::from_utf16_lossy(
        &bytes.as_chunks::<2>().0.iter().copied().map(decode_unit).collect::<Vec<_>>(),
    )
}

/// Extracts the YAML front matter. The opening `---` line is included, so that parser errors have the right line numbers.
fn extract_front_matter(readme: &str) -> Option<String> {
    let text = readme
        .trim_start_matches('\u{feff}')
        .trim_start()
        .replace("\r\n", "\n")
        .replace('\r', "\n");
    let mut lines = text.split_inclusive('\n');
    let mut yaml = lines.next().filter(|line| line.trim_end() == "---")?.to_owned();
    for line in lines {
        if line.trim_end() == "---" {
            return Some(yaml);
        }
        yaml.push_str(line);
    }
    None
}

/// Returns the strings in a field that holds either a single value or a list.
fn to_strings(value: &Value) -> Vec<String> {
    match value {
        Value::Array(items) => items.iter().filter_map(scalar_to_string).collect(),
        single => scalar_to_string(single).into_iter().collect(),
    }
}

fn scalar_to_string(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

struct YamlReader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: HashMap<usize, Value>,
    used_bytes: usize,
}

impl YamlReader<'_> {
    /// Reads the next YAML value. Returns `None` at the end of the enclosing list, mapping or document.
    fn read_value(&mut self, depth: usize) -> Result<Option<Value>, CardError> {
        let (value, anchor) = loop {
            let Some(event) = self.parser.next() else { return Ok(None) };
            self.spend(0, depth)?;
            match event.map_err(|error| CardError::Syntax(error.to_string()))?.0 {
                Event::Scalar { value, style, anchor_id, .. } => {
                    self.spend(value.len(), depth)?;
                    let typed_value = if matches!(style, ScalarStyle::Plain { .. }) {
                        parse_plain_scalar(&value)
                    } else {
                        None
                    };
                    break (typed_value.unwrap_or_else(|| Value::from(&*value)), anchor_id);
                }
                Event::Alias { anchor_id, .. } => {
                    let value = self.anchors.get(&anchor_id).cloned().unwrap_or_default();
                    self.spend_on_copy(&value, depth)?;
                    return Ok(Some(value));
                }
                Event::SequenceStart { anchor_id, .. } => {
                    break (self.read_list(depth + 1)?, anchor_id);
                }
                Event::MappingStart { anchor_id, .. } => {
                    break (self.read_mapping(depth + 1)?, anchor_id);
                }
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } => return Ok(None),
                _ => {}
            }
        };
        if anchor != 0 {
            self.spend_on_copy(&value, depth)?;
            self.anchors.insert(anchor, value.clone());
        }
        Ok(Some(value))
    }

    fn read_list(&mut self, depth: usize) -> Result<Value, CardError> {
        std::iter::from_fn(|| self.read_value(depth).transpose()).collect()
    }

    fn read_mapping(&mut self, depth: usize) -> Result<Value, CardError> {
        let mut fields = JsonFields::new();
        while let Some(key) = self.read_value(depth)? {
            fields.insert(
                scalar_to_string(&key).ok_or(CardError::Shape)?,
                self.read_value(depth)?.unwrap_or_default(),
            );
        }
        Ok(fields.into())
    }

    fn spend_on_copy(&mut self, value: &Value, depth: usize) -> Result<(), CardError> {
        self.spend(value.as_str().map_or(0, str::len), depth)?;
        for item in value.as_array().into_iter().flatten() {
            self.spend_on_copy(item, depth + 1)?;
        }
        for (name, field) in value.as_object().into_iter().flatten() {
            self.spend(name.len(), depth)?;
            self.spend_on_copy(field, depth + 1)?;
        }
        Ok(())
    }

    fn spend(&mut self, text_bytes: usize, depth: usize) -> Result<(), CardError> {
        self.used_bytes += VALUE_OVERHEAD_BYTES + text_bytes;
        if self.used_bytes > MAX_BYTES || depth > MAX_DEPTH {
            Err(CardError::TooLarge)
        } else {
            Ok(())
        }
    }
}

/// Parses an unquoted YAML scalar as null, a boolean or a number. Returns `None` for a string. As in YAML 1.2, `no` is a string, which
/// matters because it is a language code.
fn parse_plain_scalar(scalar: &str) -> Option<Value> {
    match scalar {
        "" | "~" | "null" | "Null" | "NULL" => Some(Value::Null),
        "true" | "True" | "TRUE" => Some(true.into()),
        "false" | "False" | "FALSE" => Some(false.into()),
        _ => scalar.parse::<Number>().ok().map(Value::Number),
    }
}
