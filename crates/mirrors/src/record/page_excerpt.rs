//! [`PageExcerpt`]: reduces a streamed package page to a few of its entries, so that it can be parsed in little memory.

use serde_json::json;

use super::RecordKind;
use crate::document::bounded::{MEMBER_BYTES, max_tree_bytes, tree_bytes};
use crate::document::html::{HtmlScanner, HtmlToken, escape_html};
use crate::document::split::{JsonPiece, JsonSplitter};
use crate::document::token::well_formed;

const MAX_EXCERPT_BYTES: usize = 64 << 20;
/// The memory that the fields which no installer reads may take when parsed. Real pages need less than a tenth.
const MAX_OPTIONAL_TREE_BYTES: usize = 8 << 20;

/// A version or a file on the page of a package.
#[derive(Debug)]
pub struct PageEntry<'a> {
    /// The version's number, or the file's name.
    pub name: String,
    /// The URL of its file, as the page has it. A line has none, so its kind gives the path below the mirror.
    pub link: String,
    /// The JSON object, the HTML tag, or the line without its end.
    pub text: &'a [u8],
}

/// How a kind of package finds the entries of its pages.
#[derive(Debug, Clone, Copy)]
pub struct PageSyntax {
    pub(crate) json_entry: fn(JsonPiece<'_>) -> Option<PageEntry<'_>>,
    /// Takes a tag.
    pub(crate) html_entry: TextEntry,
    /// Takes a line. If it is set, a page consists of lines, whatever it begins with.
    pub(crate) line_entry: Option<TextEntry>,
    /// Whether clients need the top-level field with this name. Any other is left out if it is too wide.
    pub(crate) is_needed: fn(&str) -> bool,
}

type TextEntry = fn(&[u8]) -> Option<PageEntry<'_>>;

impl PageSyntax {
    /// The syntax of documents that have no entries.
    pub(crate) const NONE: Self =
        Self { json_entry: |_| None, html_entry: |_| None, line_entry: None, is_needed: |_| true };
}

/// A page in the format of its source, with the fields of the package, but only with chosen entries.
#[derive(Debug)]
pub struct PageExcerpt {
    syntax: PageSyntax,
    /// `None` until the first byte has shown the format.
    scanner: Option<Scanner>,
    text: Vec<u8>,
    page_bytes: usize,
    /// The memory that the package's fields take when parsed.
    fields_tree_bytes: usize,
    /// The same for the largest chosen entry. Entries are parsed one at a time.
    entry_tree_bytes: usize,
    optional_fields: OptionalFields,
}

/// Holds the fields that are not [needed](PageSyntax::is_needed) to [`MAX_OPTIONAL_TREE_BYTES`], by leaving out each one that does not fit.
#[derive(Debug, Default)]
struct OptionalFields {
    tree_bytes: usize,
    /// The length of the text, and `tree_bytes`, before the latest field. `None` once that field is left out.
    before_field: Option<(usize, usize)>,
}

#[derive(Debug)]
enum Scanner {
    Json(JsonSplitter),
    Html(HtmlScanner),
    /// The unfinished line is the end of the excerpt's text, from `start` on.
    Lines {
        entry_of: TextEntry,
        start: usize,
    },
}

impl PageExcerpt {
    /// Begins the excerpt of a page of this kind of package.
    pub fn new(kind: RecordKind) -> Self {
        let syntax = kind.rules().page_syntax();
        Self {
            syntax,
            scanner: syntax.line_entry.map(|entry_of| Scanner::Lines { entry_of, start: 0 }),
            text: Vec::new(),
            page_bytes: 0,
            fields_tree_bytes: 0,
            entry_tree_bytes: 0,
            optional_fields: OptionalFields::default(),
        }
    }

    /// Reads the next bytes of the page, and asks `is_chosen` about each entry that they complete.
    pub fn push(&mut self, bytes: &[u8], mut is_chosen: impl FnMut(PageEntry<'_>) -> bool) {
        let Self {
            syntax,
            scanner,
            text,
            page_bytes,
            fields_tree_bytes,
            entry_tree_bytes,
            optional_fields,
        } = self;
        *page_bytes += bytes.len();
        if scanner.is_none() {
            *scanner = bytes.trim_ascii_start().first().map(|first| match first {
                b'{' => {
                    text.push(b'{');
                    Scanner::Json(JsonSplitter::default())
                }
                _ => Scanner::Html(HtmlScanner::default()),
            });
        }
        match scanner.as_mut().filter(|_| text.len() <= MAX_EXCERPT_BYTES) {
            Some(Scanner::Json(splitter)) => splitter.push(bytes, |piece| {
                match (syntax.json_entry)(piece).map(&mut is_chosen) {
                    Some(false) => return,
                    Some(true) => {
                        *entry_tree_bytes = piece_tree_bytes(piece).max(*entry_tree_bytes);
                    }
                    None if !(syntax.is_needed)(piece.field()) => {
                        return optional_fields.append(text, piece);
                    }
                    None => *fields_tree_bytes += piece_tree_bytes(piece),
                }
                append_piece(text, piece);
            }),
            Some(Scanner::Html(scanner)) => scanner.push(bytes, |token| {
                let HtmlToken::Tag(tag) = token else { return };
                let Some(entry) = (syntax.html_entry)(tag) else {
                    return text.extend_from_slice(tag);
                };
                // The link may spell the name in another way, so the name follows as text.
                let name = escape_html(&entry.name);
                if is_chosen(entry) {
                    text.extend([tag, name.as_bytes()].concat());
                }
            }),
            Some(Scanner::Lines { entry_of, start }) => {
                for part in bytes.split_inclusive(|byte| *byte == b'\n') {
                    text.extend_from_slice(part);
                    if part.ends_with(b"\n") {
                        let line = text[*start..].trim_ascii();
                        if line.is_empty() || entry_of(line).is_some_and(|entry| !is_chosen(entry))
                        {
                            text.truncate(*start);
                        }
                        *start = text.len();
                    }
                }
            }
            None => {}
        }
    }

    /// Ends the page, which may complete an entry. Returns the excerpt, or `None` if the page is malformed or if the excerpt is too long or
    /// would take too much memory to parse.
    pub fn finish(mut self, is_chosen: impl FnMut(PageEntry<'_>) -> bool) -> Option<Vec<u8>> {
        if self.syntax.line_entry.is_some() {
            self.push(b"\n", is_chosen);
        }
        if let Some(Scanner::Json(splitter)) = self.scanner {
            let tree_bytes = self.fields_tree_bytes + self.entry_tree_bytes;
            if !splitter.finish_with(self.syntax.is_needed)
                || tree_bytes > max_tree_bytes(self.page_bytes)
            {
                return None;
            }
            self.text.push(b'}');
        }
        (self.text.len() <= MAX_EXCERPT_BYTES).then_some(self.text)
    }
}

impl OptionalFields {
    fn append(&mut self, text: &mut Vec<u8>, piece: JsonPiece<'_>) {
        if matches!(piece, JsonPiece::Scalar { .. } | JsonPiece::Open { .. }) {
            self.before_field = Some((text.len(), self.tree_bytes));
        }
        let Some((text_len, tree_bytes)) = self.before_field else { return };
        self.tree_bytes += piece_tree_bytes(piece);
        if self.tree_bytes <= MAX_OPTIONAL_TREE_BYTES {
            append_piece(text, piece);
        } else {
            text.truncate(text_len);
            *self = Self { tree_bytes, before_field: None };
        }
    }
}

/// Appends a member of an object, or an element of an array, with a comma before it unless it is the first.
fn append_json(text: &mut Vec<u8>, name: Option<&str>, value: &[u8]) {
    if !matches!(text.last(), Some(b'{' | b'[')) {
        text.push(b',');
    }
    if let Some(name) = name {
        text.extend_from_slice(format!("{}:", json!(name)).as_bytes());
    }
    text.extend_from_slice(&well_formed(value));
}

fn append_piece(text: &mut Vec<u8>, piece: JsonPiece<'_>) {
    match piece {
        JsonPiece::Scalar { name, value } => append_json(text, Some(name), value),
        JsonPiece::Open { name, is_array } => {
            append_json(text, Some(name), if is_array { b"[]" } else { b"{}" });
        }
        JsonPiece::Item { name, value, .. } => {
            let closing_bracket = text.pop();
            append_json(text, name, value);
            text.extend(closing_bracket);
        }
        JsonPiece::Close { .. } => {}
    }
}

fn piece_tree_bytes(piece: JsonPiece<'_>) -> usize {
    match piece {
        JsonPiece::Scalar { value, .. } | JsonPiece::Item { value, .. } => {
            MEMBER_BYTES + tree_bytes(value)
        }
        JsonPiece::Open { .. } => MEMBER_BYTES + tree_bytes(b"{}"),
        JsonPiece::Close { .. } => 0,
    }
}
