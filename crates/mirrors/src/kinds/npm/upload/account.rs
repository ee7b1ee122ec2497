//! [`NpmAccountRequest`]: the requests in which npm's clients send a password or a token outside `Authorization`.
use http::StatusCode;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};

use crate::preset::uploads::account::AccountRequest;

const HAS_TOKEN_MESSAGE: &str = "this request has a token of the mirror, which the registry must not get; to log in to the mirror, give the token only as the password of npm login";

/// A request about the client's account at a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NpmAccountRequest {
    action: AccountAction,
    /// The token that the path names.
    token: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AccountAction {
    LogIn,
    LogOut,
    /// A change that only the registry can make, such as a new token.
    Other,
}

impl NpmAccountRequest {
    /// Classifies a write at an npm registry, which may lie in a folder of its server.
    pub(super) fn at(path: &str) -> Option<Self> {
        let path = format!("/{}", percent_decode_str(path).decode_utf8_lossy());
        let is_at = |endpoint: &str| path.to_ascii_lowercase().contains(endpoint);
        let action = if is_at("/-/user/token/") {
            AccountAction::LogOut
        } else if is_at("/-/user/") {
            AccountAction::LogIn
        } else if ["/-/v1/login", "/-/npm/v1/user", "/-/npm/v1/tokens"].into_iter().any(is_at) {
            AccountAction::Other
        } else {
            return None;
        };
        Some(Self { action, token: path.split_once("/token/").map(|(_, token)| token.to_owned()) })
    }
}

impl AccountRequest for NpmAccountRequest {
    fn answer(&self, text: &[u8], is_token: &dyn Fn(&str) -> bool) -> Option<(StatusCode, Value)> {
        let strings = json_strings(text);
        let mut secrets = strings.iter().chain(&self.token);
        if !secrets.any(|secret| is_token(secret.trim())) {
            return None;
        }
        let fields = strings.iter().zip(strings.iter().skip(1));
        let mut passwords =
            fields.filter(|(name, _)| *name == "password").map(|(_, password)| password.trim());
        Some(match (self.action, passwords.find(|password| is_token(password))) {
            (AccountAction::LogIn, Some(token)) => {
                (StatusCode::CREATED, json!({ "ok": true, "token": token }))
            }
            (AccountAction::LogOut, _) => (StatusCode::OK, json!({ "ok": true })),
            _ => (StatusCode::FORBIDDEN, json!({ "error": HAS_TOKEN_MESSAGE })),
        })
    }
}

/// Decodes all names and values that are strings. A parser of documents would skip a repeated field, and all of a malformed document.
fn json_strings(text: &[u8]) -> Vec<String> {
    let mut strings = Vec::new();
    let mut open_quote = None;
    let mut bytes = text.iter().enumerate();
    while let Some((offset, byte)) = bytes.next() {
        match (byte, open_quote) {
            (b'"', None) => open_quote = Some(offset),
            (b'"', Some(start)) => {
                strings.push(serde_json::from_slice(&text[start..=offset]).unwrap_or_default());
                open_quote = None;
            }
            (b'\\', Some(_)) => _ = bytes.next(),
            _ => {}
        }
    }
    strings
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_password_is_found_beside_any_name(name in ".{0,20}", secret in "[!-~]{8,40}") {
            let login = NpmAccountRequest::at("-/user/org.couchdb.user:me").unwrap();
            let text = json!({ "name": name, "password": secret, "roles": [] }).to_string();
            let answer = login.answer(text.as_bytes(), &|text| text == secret).unwrap();
            prop_assert_eq!(answer.1, json!({ "ok": true, "token": secret }));
            prop_assert!(login.answer(text.as_bytes(), &|_| false).is_none());
        }

        #[test]
        fn any_text_is_read_without_a_panic(text in r#"["\\ua0:{é]{0,40}"#) {
            prop_assert!(json_strings(text.as_bytes()).len() <= text.len() / 2);
        }
    }
}
