//! The syntax of cache directives.
use std::time::Duration;

use crate::structured::members;

/// Maximum duration in a cache directive. Larger values are clamped to this limit (RFC 9111 §1.2.2).
pub(crate) const MAX_DELTA_SECONDS: Duration = Duration::from_secs(1 << 31);

/// Splits a `Cache-Control` line into `(name, argument)` pairs, without changing case or removing quotes.
pub(super) fn directives(line: &[u8]) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
    members(line).map(|directive| {
        let Some(at) = directive.iter().position(|byte| *byte == b'=') else {
            return (directive, None);
        };
        let name = directive[..at].trim_ascii_end();
        // Whitespace before `=` is not allowed. In that case, return an empty argument, which callers treat as malformed.
        let argument = if name.len() == at { &directive[at + 1..] } else { &[] };
        (name, Some(argument))
    })
}

/// Parses a directive's argument as whole seconds, quoted or not, clamped to [`MAX_DELTA_SECONDS`]. `None` if
/// it is missing or malformed.
pub(super) fn delta_seconds(argument: Option<&[u8]>) -> Option<Duration> {
    let digits = unquote(argument?);
    let seconds = digits.iter().try_fold(0_u64, |sum, digit| {
        let digit = digit.is_ascii_digit().then(|| u64::from(digit - b'0'))?;
        Some(sum.saturating_mul(10).saturating_add(digit))
    })?;
    (!digits.is_empty()).then(|| Duration::from_secs(seconds).min(MAX_DELTA_SECONDS))
}

pub(super) fn unquote(argument: &[u8]) -> &[u8] {
    let inside = argument.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
    inside.unwrap_or(argument)
}
