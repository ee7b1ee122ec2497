//! [`Rewriter`]: rewrites a document's links to point to the node.
use std::fmt;

use super::entries::EntryScanner;
use super::html::{self, HtmlScanner, HtmlToken};
use super::json::{JsonScanner, MemberEdit};

/// How a document is rewritten. The first string in each variant is the name of the JSON fields to change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rewrite {
    /// Rewrites the links in the named JSON fields, or in HTML `href` attributes, to paths on the node.
    Paths(&'static str),
    /// Rewrites the links in the named JSON fields to absolute URLs on the node, for clients that cannot resolve relative links. Only
    /// values that start with `http://`, `https://` or `/` are changed, because an unrelated field, such as a package's dependency or
    /// script, may have the same name.
    Urls(&'static str),
    /// Sets the named JSON fields to a fixed absolute URL on the node. The second string is that URL's path relative to the mirror.
    Fixed(&'static str, &'static str),
    /// Renames the JSON fields from the first string to the second, so that clients ignore them.
    Rename(&'static str, &'static str),
}

impl Rewrite {
    /// Whether the rewritten document contains absolute URLs of this node, and so depends on the scheme and host that the client used.
    pub fn emits_absolute_urls(self) -> bool {
        matches!(self, Self::Urls(_) | Self::Fixed(..))
    }
}

/// Maps a link in a document to its replacement. Returns `None` to leave the link unchanged.
pub type LinkMap = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// Rewrites one document. The result does not depend on how the input is split.
pub struct Rewriter {
    syntax: Syntax,
    map_link: LinkMap,
}

#[derive(Debug)]
enum Syntax {
    Json(JsonScanner),
    List(EntryScanner),
    Html(HtmlScanner),
}

impl Rewriter {
    /// Creates a rewriter for one HTML or JSON document. `map_link` returns the replacement for each link.
    pub fn new(rewrite: Rewrite, content_type: &str, map_link: LinkMap) -> Self {
        let syntax = match rewrite {
            Rewrite::Paths(_) if !content_type.to_ascii_lowercase().contains("json") => {
                Syntax::Html(HtmlScanner::default())
            }
            Rewrite::Paths(name) | Rewrite::Urls(name) | Rewrite::Fixed(name, _) => {
                Syntax::Json(JsonScanner::new(name, MemberEdit::Value))
            }
            Rewrite::Rename(name, new_name) => {
                Syntax::Json(JsonScanner::new(name, MemberEdit::Name(new_name)))
            }
        };
        let map_link: LinkMap = match rewrite {
            Rewrite::Urls(_) => Box::new(move |value| is_link(value).then(|| map_link(value))?),
            _ => map_link,
        };
        Self { syntax, map_link }
    }

    /// Exempts large files from rewriting. In a JSON file listing, entries whose `size` field exceeds `max_file_size` stay unchanged. Has
    /// no effect if `max_file_size` is `None`.
    #[must_use]
    pub fn skip_files_above(self, max_file_size: Option<u64>) -> Self {
        let syntax = match (self.syntax, max_file_size) {
            (Syntax::Json(scanner), Some(max_file_size)) => {
                Syntax::List(EntryScanner::new(scanner, max_file_size))
            }
            (syntax, _) => syntax,
        };
        Self { syntax, map_link: self.map_link }
    }

    /// Rewrites the next chunk into `out`. An incomplete token at the end is buffered until more input arrives.
    pub fn push(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        match &mut self.syntax {
            Syntax::Json(json_scanner) => json_scanner.push(bytes, &self.map_link, out),
            Syntax::List(entry_scanner) => entry_scanner.push(bytes, out),
            Syntax::Html(html_scanner) => html_scanner.push(bytes, |piece| match piece {
                HtmlToken::Tag(tag) => html::map_attribute(tag, "href", &self.map_link, out),
                HtmlToken::Text(text) => out.extend_from_slice(text),
            }),
        }
    }

    /// Ends the document, and appends any buffered bytes to `out`.
    pub fn finish(self, out: &mut Vec<u8>) {
        let buffer = match self.syntax {
            Syntax::Json(json_scanner) => json_scanner.into_buffered(),
            Syntax::List(mut entry_scanner) => {
                entry_scanner.flush(out);
                entry_scanner.json_scanner.into_buffered()
            }
            Syntax::Html(html_scanner) => html_scanner.into_buffered(),
        };
        out.extend(buffer);
    }
}

fn is_link(value: &str) -> bool {
    let begins_with = |link_prefix: &str| {
        value
            .get(..link_prefix.len())
            .is_some_and(|prefix| prefix.eq_ignore_ascii_case(link_prefix))
    };
    ["https://", "http://", "/"].into_iter().any(begins_with)
}

impl fmt::Debug for Rewriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rewriter").field("syntax", &self.syntax).finish_non_exhaustive()
    }
}
