//! [`VersionKey`]: Maven's order of versions. Maven's own comparison is not transitive for some odd versions, but a key always is.
use std::fmt;

/// The qualifiers that come before a release, in ascending order.
const PRE_RELEASES: [&str; 5] = ["alpha", "beta", "milestone", "rc", "snapshot"];

/// Sorts like the version from which it was made.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct VersionKey(Vec<Token>);

/// The variants are in ascending order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Token {
    /// A position in [`PRE_RELEASES`].
    PreRelease(usize),
    End,
    ServicePack,
    Qualifier(String),
    /// A number of any size, by its digits without leading zeros.
    Number {
        follows_dot: bool,
        digit_count: usize,
        digits: String,
    },
}

impl VersionKey {
    pub(super) fn of(version: &str) -> Self {
        let version = version.to_ascii_lowercase();
        let mut tokens = Vec::new();
        let mut rest = version.as_str();
        let mut follows_dot = true;
        while let Some(first) = rest.chars().next() {
            let is_number = first.is_ascii_digit();
            let ends_word = |next: char| ".-".contains(next) || next.is_ascii_digit() != is_number;
            let (word, after) = rest.split_at(rest.find(ends_word).unwrap_or(rest.len()));
            if !(is_number && follows_dot) {
                trim_zeros(&mut tokens);
            }
            if is_number {
                let digits = word.trim_start_matches('0').to_owned();
                tokens.push(Token::Number { follows_dot, digit_count: digits.len(), digits });
            } else {
                tokens
                    .extend(qualifier(word, after.starts_with(|next: char| next.is_ascii_digit())));
            }
            follows_dot = after.starts_with('.');
            rest = after.strip_prefix(['.', '-']).unwrap_or(after);
        }
        trim_zeros(&mut tokens);
        tokens.push(Token::End);
        Self(tokens)
    }

    pub(super) fn is_release(&self) -> bool {
        !self.0.iter().any(|token| matches!(token, Token::PreRelease(_)))
    }
}

/// Writes the one spelling of all versions that Maven takes for equal.
impl fmt::Display for VersionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, token) in self.0.iter().enumerate() {
            let word = match token {
                Token::PreRelease(rank) => PRE_RELEASES[*rank],
                Token::End => break,
                Token::ServicePack => "sp",
                Token::Qualifier(word) => word,
                Token::Number { digit_count: 0, .. } => "0",
                Token::Number { digits, .. } => digits,
            };
            let separator = match token {
                _ if position == 0 => "",
                Token::Number { follows_dot: true, .. } => ".",
                _ => "-",
            };
            write!(f, "{separator}{word}")?;
        }
        Ok(())
    }
}

/// Makes `1.0.0` equal to `1`. The first number stays, so that `0-rc` sorts among the numbers.
fn trim_zeros(tokens: &mut Vec<Token>) {
    while let [_, .., Token::Number { digit_count: 0, .. }] = tokens[..] {
        tokens.pop();
    }
}

/// Returns `None` for a word that only says that the version is a release.
fn qualifier(word: &str, precedes_digit: bool) -> Option<Token> {
    let word = match word {
        "" | "ga" | "final" | "release" => return None,
        "sp" => return Some(Token::ServicePack),
        "a" if precedes_digit => "alpha",
        "b" if precedes_digit => "beta",
        "m" if precedes_digit => "milestone",
        "cr" => "rc",
        other => other,
    };
    let rank = PRE_RELEASES.iter().position(|known| *known == word);
    Some(rank.map_or_else(|| Token::Qualifier(word.to_owned()), Token::PreRelease))
}
