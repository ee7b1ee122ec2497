//! Compares the tokens before and after a reload.
use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::config::secret_text::node_token;
use crate::config::settings::TokenSettings;
use crate::config::token_file::{self, MIN_RANDOM_TOKEN_BYTES};

/// For one token name, how many tokens a reload added and revoked, and how many are valid afterwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TokenChange {
    name: String,
    added: usize,
    withdrawn: usize,
    valid: usize,
}

impl TokenChange {
    /// Compares the old and new tokens, and returns the changes per token name. Fails if a token file looks damaged (see
    /// [`detect_damage`]).
    pub(crate) fn between(
        old_tokens: &[TokenSettings],
        new_tokens: &[TokenSettings],
    ) -> Result<Vec<Self>, String> {
        let names: BTreeSet<_> =
            old_tokens.iter().chain(new_tokens).map(TokenSettings::display_name).collect();
        let mut changes = Vec::new();
        for name in names {
            let old_secrets = secrets(old_tokens, &name);
            let new_secrets = secrets(new_tokens, &name);
            let added = &new_secrets - &old_secrets;
            let withdrawn = &old_secrets - &new_secrets;
            if added.len() == 1
                && let Some(token) = added.first()
                && let Some(reason) =
                    withdrawn.iter().find_map(|old_token| detect_damage(old_token, token))
            {
                return Err(format!("the file of the token {name} {reason}"));
            }
            if old_secrets != new_secrets {
                changes.push(Self {
                    name,
                    added: added.len(),
                    withdrawn: withdrawn.len(),
                    valid: new_secrets.len(),
                });
            }
        }
        Ok(changes)
    }
}

/// Returns an error message if the new `token` looks like a damaged copy of `old_token`. The token may be truncated, because its file is
/// still being written. Or it may be two tokens on one line, because `>>` appended to a file that had no final newline.
fn detect_damage(old_token: &str, token: &str) -> Option<&'static str> {
    if old_token.len() >= MIN_RANDOM_TOKEN_BYTES
        && token.len() < MIN_RANDOM_TOKEN_BYTES
        && old_token.starts_with(token)
    {
        Some("has only the beginning of its former token; complete it, or write a new one")
    } else if token.strip_prefix(old_token).is_some_and(|rest| rest.len() >= MIN_RANDOM_TOKEN_BYTES)
    {
        Some("has its former token and a new one on the same line; put a line break between them")
    } else {
        None
    }
}

fn secrets<'a>(tokens: &'a [TokenSettings], name: &str) -> BTreeSet<&'a str> {
    let matching_tokens = tokens.iter().filter(|token| token.display_name() == name);
    matching_tokens.flat_map(|token| token_file::tokens(&token.secret)).map(node_token).collect()
}

impl fmt::Display for TokenChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "token {}: ", self.name)?;
        for (count, label) in [(self.added, "added"), (self.withdrawn, "withdrawn")] {
            if count > 0 {
                write!(f, "{count} {label}, ")?;
            }
        }
        write!(f, "{} valid", self.valid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::{Secret, TokenAccess};

    #[test]
    fn a_token_that_is_appended_to_the_line_of_the_old_one_replaces_none() {
        let tokens = |text: &str| [TokenSettings::new(Secret::new(text), TokenAccess::Read)];
        let new = "b".repeat(MIN_RANDOM_TOKEN_BYTES);
        let joined = tokens(&format!("old{new}"));
        assert!(TokenChange::between(&tokens("old"), &joined).is_err());
        assert!(TokenChange::between(&joined, &tokens(&format!("old\n{new}"))).is_ok());
    }

    #[test]
    fn a_token_that_was_cut_short_replaces_none() {
        let tokens = |text: &str| [TokenSettings::new(Secret::new(text), TokenAccess::Read)];
        let before = tokens(&"ab".repeat(MIN_RANDOM_TOKEN_BYTES));
        assert!(TokenChange::between(&before, &tokens("aba")).is_err());
        assert_eq!(TokenChange::between(&before, &before), Ok(Vec::new()));
        let removed = TokenChange::between(&before, &[]).unwrap();
        assert_eq!(removed[0].to_string(), "token read: 1 withdrawn, 0 valid");
    }
}
