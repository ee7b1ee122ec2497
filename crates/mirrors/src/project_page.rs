//! [`ProjectFile`]: the files on the page of a Python project, in HTML (PEP 503) or JSON (PEP 691).
use serde_json::Value;

use crate::digest::{Algorithm, Digest};
use crate::document::html::{HtmlScanner, HtmlToken, attribute};
use crate::document::parse_bounded;
use crate::document::split::{JsonPiece, JsonSplitter};
use crate::path::{file_name, percent_decode};

/// One link on the page of a Python project.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProjectFile {
    /// The decoded name of the file.
    pub name: String,
    /// The file's URL, exactly as written in the page.
    pub link: String,
    /// The file's size in bytes. Only JSON pages provide it.
    pub len: Option<u64>,
    /// The SHA-256 that the page states.
    pub digest: Option<Digest>,
    /// Whether the file is yanked (PEP 592), so that installers use it only if its exact version is pinned.
    pub is_yanked: bool,
    /// Whether the page advertises a separate metadata file at `LINK.metadata` (PEP 658).
    pub has_metadata: bool,
}

impl ProjectFile {
    /// Parses the file links of an HTML or JSON project page.
    ///
    /// ```
    /// use straightway_mirrors::ProjectFile;
    ///
    /// let [file] = &ProjectFile::parse_page(b"<a href='a-1%2B2.zip#md5=0' data-yanked>")[..] else { panic!() };
    /// assert!(file.name == "a-1+2.zip" && file.is_yanked && !file.has_metadata);
    /// ```
    pub fn parse_page(page: &[u8]) -> Vec<Self> {
        let mut files = Vec::new();
        if page.trim_ascii_start().starts_with(b"{") {
            JsonSplitter::default().push(page, |piece| {
                if let JsonPiece::Item { parent: "files", value, .. } = piece {
                    files.extend(Self::from_element(value));
                }
            });
        } else {
            HtmlScanner::default().push(page, |piece| {
                if let HtmlToken::Tag(tag) = piece {
                    files.extend(Self::from_tag(tag));
                }
            });
        }
        files
    }

    fn from_link(link: &str) -> Self {
        let name = percent_decode(file_name(link.split(['?', '#']).next().unwrap_or_default()));
        let digest = link
            .split_once("#sha256=")
            .and_then(|(_, hex)| Digest::from_hex(Algorithm::Sha256, hex));
        Self { name: name.to_string(), link: link.to_owned(), digest, ..Self::default() }
    }

    fn from_element(element: &[u8]) -> Option<Self> {
        let file: Value = parse_bounded(element).ok()?;
        let has_field = |name| !matches!(file[name], Value::Null | Value::Bool(false));
        Some(Self {
            len: file["size"].as_u64(),
            digest: file["hashes"]["sha256"]
                .as_str()
                .and_then(|hex| Digest::from_hex(Algorithm::Sha256, hex)),
            is_yanked: has_field("yanked"),
            has_metadata: has_field("core-metadata") || has_field("dist-info-metadata"),
            ..Self::from_link(file["url"].as_str()?)
        })
    }

    fn from_tag(tag: &[u8]) -> Option<Self> {
        let has_attribute = |name| attribute(tag, name).is_some_and(|value| value != "false");
        // Search for `data-yanked` as a word, because the attribute may have no value and `attribute` would then miss it.
        let mut words = tag.split(|byte| byte.is_ascii_whitespace() || b"=>".contains(byte));
        Some(Self {
            is_yanked: words.any(|word| word.eq_ignore_ascii_case(b"data-yanked")),
            has_metadata: has_attribute("data-core-metadata")
                || has_attribute("data-dist-info-metadata"),
            ..Self::from_link(&attribute(tag, "href")?)
        })
    }
}
