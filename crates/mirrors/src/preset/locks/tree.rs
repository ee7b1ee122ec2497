//! Walks JSON and YAML without building their trees, which can take a hundred times the memory of the text.
use std::fmt;

use granit_parser::{Event, Parser};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

/// Maximum number of YAML anchors in a file. This bounds memory use, because the parser stores every anchor's name.
const MAX_ANCHORS: usize = 100_000;

/// A callback invoked after each parsed value, with the value's key path and text. List items share the list's key path. The text is empty
/// for lists, tables, aliases, and JSON's `false` and `null`.
pub(crate) type ValueVisitor<'a> = &'a mut dyn FnMut(&[String], &str) -> Result<(), String>;

/// The role that the next YAML event has in the enclosing collection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum YamlEventRole {
    Key,
    Value,
    Item,
}

/// Calls `visit` for each value in every YAML document in `text`.
pub(crate) fn walk_yaml(text: &str, visit: ValueVisitor<'_>) -> Result<(), String> {
    let mut keys = Vec::new();
    let mut collection_stack = Vec::new();
    for parsed in Parser::new_from_str(text) {
        let (event, _) = parsed.map_err(|error| {
            format!("line {}: {:.200}; make the lock again", error.marker().line(), error.info())
        })?;
        if event.anchor_id().is_some_and(|count| count > MAX_ANCHORS) {
            return Err(format!("it has more than {MAX_ANCHORS} anchors; make the lock again"));
        }
        let value: &str = match &event {
            Event::MappingStart { .. } => {
                collection_stack.push(YamlEventRole::Key);
                continue;
            }
            Event::SequenceStart { .. } => {
                collection_stack.push(YamlEventRole::Item);
                continue;
            }
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => {
                collection_stack.pop();
                ""
            }
            Event::Alias { .. } => "",
            Event::Scalar { value, .. } => value,
            _ => continue,
        };
        match collection_stack.last_mut() {
            Some(next) if *next == YamlEventRole::Key => {
                keys.push(value.to_owned());
                *next = YamlEventRole::Value;
            }
            Some(next) if *next == YamlEventRole::Value => {
                visit(&keys, value)?;
                keys.pop();
                *next = YamlEventRole::Key;
            }
            _ => visit(&keys, value)?,
        }
    }
    Ok(())
}

pub(crate) fn walk_json(text: &str, visit: ValueVisitor<'_>) -> Result<(), String> {
    let mut walker = JsonWalker { keys: Vec::new(), visit, visit_error: None };
    let mut parser = serde_json::Deserializer::from_str(text);
    let result = parser.deserialize_any(&mut walker).and_then(|()| parser.end());
    result.map_err(|error| {
        walker.visit_error.unwrap_or_else(|| format!("{error}; make the lock again"))
    })
}

struct JsonWalker<'a> {
    keys: Vec<String>,
    visit: ValueVisitor<'a>,
    /// The error returned by `visit`. It is saved here because the JSON parser would append a position to the message.
    visit_error: Option<String>,
}

impl<'de> DeserializeSeed<'de> for &mut JsonWalker<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<(), D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut JsonWalker<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.visit_error = (self.visit)(&self.keys, value).err();
        self.visit_error.as_ref().map_or(Ok(()), |reason| Err(E::custom(reason)))
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.visit_str("")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.visit_str(if value { "true" } else { "" })
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.visit_str(&value.to_string())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.visit_str(&value.to_string())
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.visit_str(&value.to_string())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(&mut *self)?.is_some() {}
        self.visit_str("")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some(key) = members.next_key()? {
            self.keys.push(key);
            members.next_value_seed(&mut *self)?;
            self.keys.pop();
        }
        self.visit_str("")
    }
}
