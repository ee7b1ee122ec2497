//! Escapes control characters and Unicode text-direction characters in every log field, regardless of which code logged it.
//!
//! Also redacts signed queries. The cache does not know that its keys are URLs, and its errors quote them, so any line may hold one.
use std::{fmt, io};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

use crate::shown::{escape_controls, escape_json_controls, redacted_key};

/// Formats the fields of a line of the text log, with secrets redacted and control characters escaped.
pub(super) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape_controls(&redact_keys(&text)))
    }
}

/// Writes the JSON log to standard error, with secrets redacted and control characters escaped. Each write is a whole line.
pub(super) struct EscapedJson;

impl io::Write for EscapedJson {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let redacted = redact_keys(&String::from_utf8_lossy(line));
        io::stderr().write_all(escape_json_controls(&redacted).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Redacts each word of `text` as if it were a key. Quotes and the backslashes before them stay, so JSON remains valid.
fn redact_keys(text: &str) -> String {
    const WORD_ENDS: [char; 3] = [' ', '\n', '"'];
    let mut redacted = String::with_capacity(text.len());
    for piece in text.split_inclusive(WORD_ENDS) {
        let word = piece.trim_end_matches(WORD_ENDS).trim_end_matches('\\');
        redacted.push_str(&redacted_key(word));
        redacted.push_str(&piece[word.len()..]);
    }
    redacted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secrets_of_a_line_change() {
        for line in [
            "dropped key=http://h/a?v=1&sig=* offset=7",
            r#"error=the bytes of "http://h/ä?sig=*&v=1" fail"#,
            r#"{"error":"the bytes of \"http://h/a?v=\\&sig=*\" fail","key":"/a?token=*\\"}"#,
            r#"purge key="http://origin@h/conda/t/*/a" token="ci""#,
            "is it full?  key=a\n",
        ] {
            assert_eq!(redact_keys(&line.replace('*', "s3cret")), line.replace('*', "REDACTED"));
        }
    }
}
