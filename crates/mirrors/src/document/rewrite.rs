//! [`Rewriter`]: makes the links of a document lead to the node.
use std::fmt;

use super::entries::EntryScanner;
use super::html::{self, HtmlPiece, HtmlScanner};
use super::json::{JsonScanner, MemberEdit};

/// How a document is rewritten. Each variant has the name of a member of JSON objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rewrite {
    /// These members, or the `href` attributes of an HTML page, become paths at the node.
    Paths(&'static str),
    /// These members become absolute URLs of the node, for clients that resolve no others. Values that do not begin like a URL or
    /// with a slash stay, because a dependency or a script may have the same name.
    Urls(&'static str),
    /// These members become the absolute URL of the second text, a path below the mirror's.
    Fixed(&'static str, &'static str),
    /// These members get the second name, which clients do not know.
    Rename(&'static str, &'static str),
}

impl Rewrite {
    /// Whether the result depends on the scheme and host by which the client reaches the node.
    pub fn names_node(self) -> bool {
        matches!(self, Self::Urls(_) | Self::Fixed(..))
    }
}

/// Gives the new link for a link of a document. `None`: it stays.
pub type LinkMap = Box<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// Rewrites one document. The result does not depend on how the input is split.
pub struct Rewriter {
    syntax: Syntax,
    map: LinkMap,
}

#[derive(Debug)]
enum Syntax {
    Json(JsonScanner),
    List(EntryScanner),
    Html(HtmlScanner),
}

impl Rewriter {
    /// A rewriter for a document of this media type.
    pub fn new(rewrite: Rewrite, content_type: &str, map: LinkMap) -> Self {
        let syntax = match rewrite {
            Rewrite::Paths(_) if !content_type.to_ascii_lowercase().contains("json") => {
                Syntax::Html(HtmlScanner::default())
            }
            Rewrite::Paths(name) | Rewrite::Urls(name) | Rewrite::Fixed(name, _) => {
                Syntax::Json(JsonScanner::new(name, MemberEdit::Value))
            }
            Rewrite::Rename(name, new) => {
                Syntax::Json(JsonScanner::new(name, MemberEdit::Name(new)))
            }
        };
        let map: LinkMap = match rewrite {
            Rewrite::Urls(_) => Box::new(move |value| is_link(value).then(|| map(value))?),
            _ => map,
        };
        Self { syntax, map }
    }

    /// Leaves the entries of a list in JSON unchanged whose `size` is above a limit.
    #[must_use]
    pub fn sparing_above(self, limit: Option<u64>) -> Self {
        let syntax = match (self.syntax, limit) {
            (Syntax::Json(members), Some(limit)) => Syntax::List(EntryScanner::new(members, limit)),
            (syntax, _) => syntax,
        };
        Self { syntax, map: self.map }
    }

    /// Takes the next bytes, and appends those of the result that are certain.
    pub fn push(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        match &mut self.syntax {
            Syntax::Json(members) => members.push(bytes, &self.map, out),
            Syntax::List(entries) => entries.push(bytes, out),
            Syntax::Html(tags) => tags.push(bytes, |piece| match piece {
                HtmlPiece::Tag(tag) => html::map_attribute(tag, "href", &self.map, out),
                HtmlPiece::Text(text) => out.extend_from_slice(text),
            }),
        }
    }

    /// Appends the bytes that were held back.
    pub fn finish(self, out: &mut Vec<u8>) {
        let held = match self.syntax {
            Syntax::Json(members) => members.into_held(),
            Syntax::List(mut entries) => {
                entries.flush(out);
                entries.members.into_held()
            }
            Syntax::Html(tags) => tags.into_held(),
        };
        out.extend(held);
    }
}

fn is_link(value: &str) -> bool {
    let begins_with = |start: &str| {
        value.get(..start.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(start))
    };
    ["https://", "http://", "/"].into_iter().any(begins_with)
}

impl fmt::Debug for Rewriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rewriter").field("syntax", &self.syntax).finish_non_exhaustive()
    }
}
