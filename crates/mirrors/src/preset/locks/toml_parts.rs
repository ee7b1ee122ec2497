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

/// Parses a TOML lock file section by section. Calls `visit` for the preamble, and then once for each package.
pub(crate) fn for_each_part<T: DeserializeOwned>(
    text: &str,
    mut visit: impl FnMut(T) -> Result<(), String>,
) -> Result<(), String> {
    let mut start = 0;
    let mut part_tokens = 0;
    let mut total_tokens = 0;
    for token in Source::new(text).lex() {
        let offset = token.span().start();
        if token.kind() == TokenKind::LeftSquareBracket
            && text.get(offset..).is_some_and(is_package)
        {
            visit(parse(text, start..offset)?)?;
            start = offset;
            part_tokens = 0;
        }
        part_tokens += 1;
        total_tokens +=
            usize::from(!matches!(token.kind(), TokenKind::Whitespace | TokenKind::Newline));
        if part_tokens > MAX_PART_TOKENS || offset - start > MAX_ENTRY_BYTES {
            return Err(format_error_at(text, start, "the entry that begins here is too large"));
        } else if total_tokens > MAX_TOKENS {
            return Err("it has too many values; convert it to requirements".into());
        }
    }
    visit(parse(text, start..text.len())?)
}

fn is_package(rest: &str) -> bool {
    ["[[package]]", "[[packages]]", "[[distribution]]"]
        .iter()
        .any(|header| rest.starts_with(header))
}

fn parse<T: DeserializeOwned>(text: &str, part: Range<usize>) -> Result<T, String> {
    let start = part.start;
    toml::from_str(text.get(part).unwrap_or_default()).map_err(|error| {
        format_error_at(text, start + error.span().map_or(0, |span| span.start), error.message())
    })
}

/// Formats the message for an error at the byte offset `offset`. Gives the line number but not the line's text, which may contain a
/// password.
fn format_error_at(text: &str, offset: usize, message: &str) -> String {
    let line_number = text.get(..offset).unwrap_or_default().split('\n').count();
    format!("line {line_number}: {message:.200}; make the lock again")
}
