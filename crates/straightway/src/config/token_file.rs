//! Reads the files that hold a node's access tokens. A file can list several tokens, one per line, so that tokens can be rotated.
use std::path::Path;

use super::secret_text::node_token;
use super::settings::Secret;
use super::values::read_text;

/// Maximum number of tokens in one file. A file with more lines is probably something else, such as a key.
const MAX_TOKENS: usize = 4;
/// Minimum length at which a token is assumed to be randomly generated, and not a word chosen by a person.
pub(crate) const MIN_RANDOM_TOKEN_BYTES: usize = 32;

/// Reads a token file, and returns its tokens joined by newlines in one [`Secret`].
pub(crate) fn read(path: &Path) -> Result<Secret, String> {
    let text = read_text(path)?;
    let tokens = parse(&text).map_err(|reason| format!("{} {reason}", path.display()))?;
    Ok(Secret::new(tokens.join("\n")))
}

/// Splits a value returned by [`read`] into its tokens. Yields at least one token.
pub(crate) fn tokens(secret: &Secret) -> impl Iterator<Item = &str> {
    secret.expose().split('\n')
}

/// Returns the first token in a file with one token per line, as used during token rotation. Returns `None` if the file is unusable or any
/// line is shorter than [`MIN_RANDOM_TOKEN_BYTES`]. Short lines may be a user name and a password instead of tokens.
pub(super) fn read_first_token(path: &Path) -> Option<Secret> {
    let secret = path.is_file().then(|| read(path))?.ok()?;
    let are_random = tokens(&secret).all(|token| token.len() >= MIN_RANDOM_TOKEN_BYTES);
    tokens(&secret).next().filter(|_| are_random).map(Secret::new)
}

/// Returns the non-blank lines, without byte order marks. Joining files with `cat` can leave such a mark at the start of any line.
pub(super) fn lines(text: &str) -> Vec<&str> {
    let trimmed = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim());
    trimmed.filter(|line| !line.is_empty()).collect()
}

fn parse(text: &str) -> Result<Vec<&str>, &'static str> {
    let lines = lines(text);
    // Detect lines that look like comments. In a file with several lines, a comment would otherwise become a valid and easily guessed
    // token.
    let is_comment = |line: &&str| {
        line.starts_with('#') || line.ends_with(':') || node_token(line).contains(' ')
    };
    match lines[..] {
        [] => Err("is empty; put a token of your choice in it"),
        _ if lines.iter().any(|line| line.contains(char::is_control)) => {
            Err("holds a control character; put only one token on each line")
        }
        [_] => Ok(lines),
        _ if lines.len() > MAX_TOKENS => Err("holds more than four lines; remove the old tokens"),
        _ if lines.iter().any(is_comment) => {
            Err("holds a comment or other text; put only one token on each line")
        }
        [.., previous_line, last_line]
            if text.ends_with(last_line)
                && last_line.len() < previous_line.len()
                && last_line.len() <= MIN_RANDOM_TOKEN_BYTES =>
        {
            Err("seems half-written; if its last token is complete, add a line break after it")
        }
        _ => Ok(lines),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn any_single_line_is_a_token(
            line in "[!-~ä]([ -~ä]{0,40}[!-~])?",
            space in "[ \t\r\n\x0c\u{85}\u{a0}]{0,4}",
        ) {
            let text = format!("{space}{line}{space}");
            prop_assert_eq!(parse(&text), Ok(vec![line.as_str()]));
        }

        #[test]
        fn line_ends_and_blank_lines_change_no_token(
            written in proptest::collection::vec("[a-f0-9]{40}", 1..=MAX_TOKENS),
            between in "( ?\r?\n){1,3}\u{feff}?",
            end in "(\r?\n){0,2}",
        ) {
            let text = written.join(between.as_str()) + end.as_str();
            prop_assert_eq!(parse(&text).unwrap(), written);
        }
    }

    #[test]
    fn comments_and_fragments_become_no_tokens() {
        for text in
            ["\r\n", "#old\nabc\n", "abc\nthe new one\n", "abc\nd", "a\nb\nc\nd\ne\n", "a\0"]
        {
            assert!(parse(text).is_err(), "{text:?}");
        }
        assert_eq!(parse("# any one line"), Ok(vec!["# any one line"]));
    }

    #[test]
    fn a_lower_tier_sends_the_first_token_but_no_password() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let token = "b".repeat(MIN_RANDOM_TOKEN_BYTES);
        std::fs::write(&file, format!("{token}\na{token}\n")).unwrap();
        assert_eq!(read_first_token(file.path()).unwrap().expose(), token);
        std::fs::write(&file, format!("user\n{token}\n")).unwrap();
        assert_eq!(read_first_token(file.path()), None);
    }
}
