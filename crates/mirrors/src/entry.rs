//! [`ServiceEntry`]: an object of a service's JSON, with all its fields.
use std::fmt;
use std::sync::Arc;

use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value};

/// Maximum size in bytes of a [`ServiceEntry`] when deserializing.
const MAX_READ_BYTES: usize = 256 << 10;
/// Maximum size in bytes of a newly created [`ServiceEntry`]. The entry is stored inside a package's record, and older releases limit that
/// whole record to [`MAX_READ_BYTES`]. This limit is lower to leave space for the record's other fields.
pub(crate) const MAX_ENTRY_BYTES: usize = 240 << 10;
/// Maximum size in bytes of the package-wide fields taken from a package's index page. They are copied into the record of every version.
pub(crate) const MAX_PAGE_FIELDS_BYTES: usize = 2 << 10;
/// Maximum size in bytes of the upstream JSON metadata recorded for one file or folder.
pub(crate) const MAX_FILE_ENTRY_BYTES: usize = 16 << 10;

/// JSON fields that are specific to the authenticated user. They are removed before an artifact's metadata is recorded.
const USER_SPECIFIC_FIELDS: [&str; 5] =
    ["_auth", "_authToken", "accessToken", "isLikedByUser", "token"];
/// Suffixes of query parameter names that indicate a secret. A query with such a parameter is stripped from recorded URLs.
const SECRET_PARAM_SUFFIXES: [&str; 11] = [
    "auth",
    "authorization",
    "credential",
    "credentials",
    "key",
    "keyid",
    "password",
    "secret",
    "sig",
    "signature",
    "token",
];

pub(crate) type JsonFields = Map<String, Value>;

/// A JSON object from an upstream service, with all its fields. It is stored as text, because parsed values take 10 to 100 times the
/// memory.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ServiceEntry(Arc<str>);

impl ServiceEntry {
    /// Builds an entry to store in an artifact record. Removes the user's secrets, and drops the largest fields if the entry would exceed
    /// `max_bytes`.
    pub(crate) fn for_record(mut fields: JsonFields, max_bytes: usize) -> Self {
        fields.retain(|name, _| !USER_SPECIFIC_FIELDS.contains(&name.as_str()));
        // Skip fields such as `dependencies` and `devDependencies`. Any credentials in their URLs belong to the publisher, not the user,
        // and installing the package needs the complete URL.
        for (_, value) in fields.iter_mut().filter(|(name, _)| !name.ends_with("ependencies")) {
            remove_secrets(value);
        }
        let measure = |(name, value): (String, Value)| {
            (
                Value::from(name.as_str()).to_string().len() + value.to_string().len() + ":,".len(),
                name,
                value,
            )
        };
        let mut sized_fields: Vec<_> = fields.into_iter().map(measure).collect();
        sized_fields.sort_by_key(|(len, ..)| *len);
        let mut total_bytes = "{".len();
        let retained_fields = sized_fields.into_iter().map_while(|(len, name, value)| {
            total_bytes += len;
            (total_bytes <= max_bytes).then_some((name, value))
        });
        retained_fields.collect()
    }

    /// Parses the entry.
    pub fn fields(&self) -> Map<String, Value> {
        serde_json::from_str(&self.0).unwrap_or_default()
    }

    /// The length of the entry's JSON in bytes.
    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// Parses `entry` into its JSON fields. Returns an empty map for `None`.
pub(crate) fn fields_of(entry: Option<&ServiceEntry>) -> JsonFields {
    entry.map_or_default(ServiceEntry::fields)
}

/// Recursively strips credentials and signatures from all URLs in `value`. The JSON parser's depth limit bounds the recursion.
fn remove_secrets(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_secrets),
        Value::Object(fields) => fields.values_mut().for_each(remove_secrets),
        Value::String(url) if !url.contains(' ') => {
            if let Some((path, query)) = url.split_once('?')
                && path.contains('/')
                && query
                    .split('&')
                    .filter_map(|pair| pair.split_once('='))
                    .any(|(name, _)| is_secret(name))
            {
                url.truncate(path.len());
            }
            if let Some((scheme, rest)) = url.split_once("://")
                && ["http", "https"]
                    .iter()
                    .any(|suffix| scheme.to_ascii_lowercase().ends_with(suffix))
                && let Some(at_sign_index) =
                    rest.split(['/', '?', '#']).next().and_then(|host| host.rfind('@'))
            {
                *url = format!("{scheme}://{}", &rest[at_sign_index + 1..]);
            }
        }
        _ => {}
    }
}

fn is_secret(parameter: &str) -> bool {
    let parameter = parameter.to_ascii_lowercase();
    SECRET_PARAM_SUFFIXES.iter().any(|suffix| parameter.trim_end_matches('_').ends_with(suffix))
}

impl FromIterator<(String, Value)> for ServiceEntry {
    fn from_iter<I: IntoIterator<Item = (String, Value)>>(fields: I) -> Self {
        Self(Value::Object(fields.into_iter().collect()).to_string().into())
    }
}

impl Serialize for ServiceEntry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.fields().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ServiceEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut text = JsonText(String::new());
        deserializer.deserialize_map(&mut text)?;
        Ok(Self(text.0.into()))
    }
}

/// Serializes parsed JSON straight back to text, without building a value tree.
struct JsonText(String);

impl JsonText {
    fn push<E: Error>(&mut self, text: &str) -> Result<(), E> {
        if self.0.len() + text.len() > MAX_READ_BYTES {
            return Err(E::custom("an entry has more than 256 KiB"));
        }
        self.0.push_str(text);
        Ok(())
    }

    fn push_scalar<E: Error>(&mut self, value: impl Serialize) -> Result<(), E> {
        self.push(&serde_json::to_string(&value).map_err(E::custom)?)
    }

    fn close<E: Error>(&mut self, bracket: &str) -> Result<(), E> {
        if self.0.ends_with(',') {
            self.0.pop();
        }
        self.push(bracket)
    }
}

impl<'de> DeserializeSeed<'de> for &mut JsonText {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut JsonText {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.push("null")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.push_scalar(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.push_scalar(value)
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.push_scalar(value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.push_scalar(value)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.push_scalar(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.push::<A::Error>("[")?;
        while items.next_element_seed(&mut *self)?.is_some() {
            self.push::<A::Error>(",")?;
        }
        self.close("]")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        self.push::<A::Error>("{")?;
        while fields.next_key_seed(&mut *self)?.is_some() {
            self.push::<A::Error>(":")?;
            fields.next_value_seed(&mut *self)?;
            self.push::<A::Error>(",")?;
        }
        self.close("}")
    }
}
