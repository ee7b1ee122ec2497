//! Parses a lock in TOML one package at a time, because the parser's tree can take hundreds of times the memory of the text.
use std::ops::Range;

use serde::de::DeserializeOwned;
use toml_parser::Source;
use toml_parser::lexer::TokenKind;

use super::package::MAX_ENTRY_BYTES;

/// Maximum number of TOML tokens in one package's section, which bounds the size of the parse tree. A wheel entry has up to 40 tokens.
const MAX_PART_TOKENS: usize = 500_000;
/// Maximum number of TOML tokens in the whole file, excluding whitespace. This bounds the parser's memory use.
const MAX_TOKENS: usize = 6_000_000;

/// Parses a TOML lock file section by section. Calls `take` for the preamble, and then once for each package.
pub(super) fn for_each_part<T: DeserializeOwned>(
    text: &str,
    mut take: impl FnMut(T) -> Result<(), String>,
) -> Result<(), String> {
    let mut start = 0;
    let mut part_tokens = 0;
    let mut tokens = 0;
    for token in Source::new(text).lex() {
        let at = token.span().start();
        if token.kind() == TokenKind::LeftSquareBracket && text.get(at..).is_some_and(is_package) {
            take(parse(text, start..at)?)?;
            start = at;
            part_tokens = 0;
        }
        part_tokens += 1;
        tokens += usize::from(!matches!(token.kind(), TokenKind::Whitespace | TokenKind::Newline));
        if part_tokens > MAX_PART_TOKENS || at - start > MAX_ENTRY_BYTES {
            return Err(format_error_at(text, start, "the entry that begins here is too large"));
        } else if tokens > MAX_TOKENS {
            return Err("it has too many values; convert it to requirements".into());
        }
    }
    take(parse(text, start..text.len())?)
}

fn is_package(rest: &str) -> bool {
    ["[[package]]", "[[packages]]", "[[distribution]]"].iter().any(|head| rest.starts_with(head))
}

fn parse<T: DeserializeOwned>(text: &str, part: Range<usize>) -> Result<T, String> {
    let start = part.start;
    toml::from_str(text.get(part).unwrap_or_default()).map_err(|error| {
        format_error_at(text, start + error.span().map_or(0, |span| span.start), error.message())
    })
}

/// Formats the message for an error at the byte offset `at`. Gives the line number but not the line's text, which may contain a password.
fn format_error_at(text: &str, at: usize, what: &str) -> String {
    let line = text.get(..at).unwrap_or_default().split('\n').count();
    format!("line {line}: {what:.200}; make the lock again")
}
