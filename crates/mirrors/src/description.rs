//! [`Description`]: what the publisher of a version has written about it.
use serde_json::Value;

use crate::path::file_name;

/// Maximum length of a README. The rest is cut off.
const MAX_README_BYTES: usize = 256 << 10;
/// Maximum length of any other text.
const MAX_FIELD_BYTES: usize = 500;
/// Maximum number of keywords, and of dependencies.
const MAX_ENTRIES: usize = 500;

/// Reads a description from a file's name and content. Returns `None` if the file is malformed.
pub type DescriptionReader = fn(&str, &[u8]) -> Option<Description>;

/// What the publisher of a version has written about it. None of the texts can be trusted.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// A sentence on its purpose.
    pub summary: Option<String>,
    /// Its keywords, or the tags of a model's card.
    pub keywords: Vec<String>,
    /// The packages that it needs, each with its range of versions.
    pub dependencies: Vec<String>,
    /// Its README or model card.
    pub readme: Option<Readme>,
}

/// The long part of a [`Description`].
#[derive(Debug, PartialEq, Eq)]
pub struct Readme {
    /// At most 256 KiB.
    pub text: String,
    /// False for plain text and for other markup.
    pub is_markdown: bool,
    /// Whether the text is only the beginning.
    pub is_cut: bool,
}

impl Description {
    /// Fills the empty parts from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        let first_filled = |one: Vec<_>, other| if one.is_empty() { other } else { one };
        Self {
            summary: self.summary.or(other.summary),
            keywords: first_filled(self.keywords, other.keywords),
            dependencies: first_filled(self.dependencies, other.dependencies),
            readme: self.readme.or(other.readme),
        }
    }
}

impl Readme {
    /// Returns `None` if `text` is blank.
    pub(crate) fn new(text: &str, is_markdown: bool) -> Option<Self> {
        let text = text.trim_start_matches(['\u{feff}', '\r', '\n']).trim_end();
        let len = text.floor_char_boundary(MAX_README_BYTES);
        let is_cut = len < text.len();
        (len > 0).then(|| Self { text: text[..len].to_owned(), is_markdown, is_cut })
    }

    /// Whether `path` is a README in the top folder of an archive.
    pub(crate) fn is_at(path: &str) -> bool {
        let name = path.split_once('/').map_or("", |(_, name)| name).to_ascii_lowercase();
        matches!(name.strip_prefix("readme"), Some("" | ".md" | ".markdown" | ".txt" | ".rst"))
    }

    /// Chooses among the extracted `files` of an archive, and prefers Markdown.
    pub(crate) fn among(files: &[(String, Vec<u8>)]) -> Option<Self> {
        let is_markdown = |path: &str| file_name(path).to_ascii_lowercase().contains(".m");
        let readmes = files.iter().filter(|(path, _)| Self::is_at(path));
        let (path, bytes) = readmes.max_by_key(|(path, _)| is_markdown(path))?;
        Self::new(&String::from_utf8_lossy(bytes), is_markdown(path))
    }
}

/// Shortens `text` to the limit of a field. Returns `None` if it is blank.
pub(crate) fn field(text: impl AsRef<str>) -> Option<String> {
    let text = text.as_ref().trim();
    (!text.is_empty()).then(|| text[..text.floor_char_boundary(MAX_FIELD_BYTES)].to_owned())
}

/// Collects `texts` within the limits of a list.
pub(crate) fn list(texts: impl Iterator<Item = impl AsRef<str>>) -> Vec<String> {
    texts.filter_map(field).take(MAX_ENTRIES).collect()
}

/// The strings of a JSON array, within the limits of a list.
pub(crate) fn strings_in(array: &Value) -> Vec<String> {
    list(array.as_array().into_iter().flatten().filter_map(Value::as_str))
}
