//! Parses tokens and logins from files and environment variables. Error messages never quote the input, because it is secret.
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Words that mark `NAME=VALUE` as a variable assignment when they occur in `NAME`, as in `HF_TOKEN=abc`. They distinguish an assignment
/// from a token that happens to contain `=`.
const VARIABLE_WORDS: [&str; 9] =
    ["TOKEN", "KEY", "APIKEY", "SECRET", "LOGIN", "CREDENTIALS", "PASSWORD", "PAT", "AUTH"];
/// Maximum length of `NAME` in `NAME=VALUE`. The limit prevents mistaking a long token that ends in `=CHECKSUM` for an assignment.
const MAX_VARIABLE_BYTES: usize = 32;

/// A token or a login, in the form in which it was written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Credentials<'a> {
    Token(&'a str),
    /// A login, written as `USER:PASSWORD`.
    Login(&'a str),
    /// A login, written as the Base64 encoding of `USER:PASSWORD`.
    Basic(&'a str),
}

impl<'a> Credentials<'a> {
    /// Parses a token, `USER:PASSWORD`, `Bearer …` or `Basic …`. The value may be quoted, or written as a header line or a variable
    /// assignment.
    ///
    /// # Errors
    /// Returns a message to be printed after the name of the file or environment variable.
    pub(crate) fn parse(text: &'a str) -> Result<Self, &'static str> {
        let full_text = text.trim();
        let text = strip_wrappers(text);
        if text != full_text && full_text.ends_with([',', ';']) {
            return Err("ends like a line of a program; put only the token in it");
        }
        let text = strip_prefix_ignore_case(text, "authorization:").map_or(text, strip_wrappers);
        if text.contains(char::is_control) {
            return Err("holds more than one line; put one token or login in it");
        }
        if let Some(encoded) = strip_prefix_ignore_case(text, "basic ").map(unquoted) {
            return if encoded.contains(':') {
                parse_login(encoded)
            } else {
                validate_token(encoded).map(Self::Basic)
            };
        }
        if let Some(rest) = strip_prefix_ignore_case(text, "bearer ") {
            return validate_token(strip_wrappers(rest)).map(Self::Token);
        }
        if text.contains(':') { parse_login(text) } else { validate_token(text).map(Self::Token) }
    }

    /// Formats the credentials as an `Authorization` header value.
    pub(crate) fn to_header(self) -> String {
        match self {
            Self::Token(token) => format!("Bearer {token}"),
            Self::Login(login) => format!("Basic {}", STANDARD.encode(login)),
            Self::Basic(encoded) => format!("Basic {encoded}"),
        }
    }
}

/// Extracts a node's access token from `text`, removing wrappers such as quotes or `Bearer`. Returns `text` unchanged if it does not parse
/// as a token, because operators may choose any string.
pub(crate) fn node_token(text: &str) -> &str {
    match Credentials::parse(text) {
        Ok(Credentials::Token(token)) => token,
        _ => text,
    }
}

fn validate_token(text: &str) -> Result<&str, &'static str> {
    if text.is_empty() || text.eq_ignore_ascii_case("bearer") || text.eq_ignore_ascii_case("basic")
    {
        Err("holds no token; put one in it")
    } else if is_placeholder(text) {
        Err("holds a placeholder; put only the token in it")
    } else if !text.bytes().all(|byte| byte.is_ascii_graphic()) || has_stray_quote(text) {
        Err("holds spaces, quotes or other characters that no token has; put only the token in it")
    } else {
        Ok(text)
    }
}

pub(super) fn is_placeholder(text: &str) -> bool {
    let is_enclosed_in = |(open, close)| text.starts_with(open) && text.ends_with(close);
    [("<", ">"), ("${", "}"), ("$(", ")"), ("{{", "}}")].into_iter().any(is_enclosed_in)
        || text.strip_prefix('$').is_some_and(is_variable)
}

pub(super) fn has_stray_quote(text: &str) -> bool {
    let quotes = ['"', '\'', '`'];
    text.starts_with(quotes) || text.ends_with(quotes) || text.starts_with("{\"")
}

fn parse_login(text: &str) -> Result<Credentials<'_>, &'static str> {
    let (user, password) = text.split_once(':').unwrap_or_default();
    if strip_prefix_ignore_case(text, "http://")
        .or(strip_prefix_ignore_case(text, "https://"))
        .is_some()
        || user.starts_with("//")
    {
        Err("holds a URL; put only USER:PASSWORD or the token in it")
    } else if user.trim() != user || password.trim() != password {
        Err("has a space beside its colon; write USER:PASSWORD without one, or only the token")
    } else if has_stray_quote(user) || user.starts_with('#') || unquoted(password) != password {
        Err(
            "has quotes or other text around a part of the login; write only USER:PASSWORD, or Basic and its Base64 form",
        )
    } else {
        Ok(Credentials::Login(text))
    }
}

/// Strips surrounding quotes and a leading `VARIABLE=` from `text`.
fn strip_wrappers(text: &str) -> &str {
    let text = unquoted(text);
    let assignment = ["export ", "set ", "$env:"]
        .into_iter()
        .find_map(|prefix| strip_prefix_ignore_case(text, prefix));
    let line = assignment.unwrap_or(text);
    // Accept a line from `.npmrc`, such as `//registry/:_authToken=TOKEN`.
    if let Some((_, value)) = line.split_once(":_authToken=") {
        return unquoted(value);
    }
    let Some((name, value)) = split_assignment(line) else { return text };
    // A Base64 token can end in `=` padding. Do not mistake such a token for a variable assignment.
    let is_token = is_padding(value) && (!value.is_empty() || name != name.to_ascii_uppercase());
    if assignment.is_some() || is_variable(name) && !is_token { unquoted(value) } else { text }
}

/// Whether `name` looks like a credential variable, such as `TOKEN` or `hf_token`. False for `key`, `KEY1` and `monkey`, which could be the
/// start of a token that contains `=`.
fn is_variable(name: &str) -> bool {
    let upper_name = name.to_ascii_uppercase();
    (name == upper_name || name.contains('_'))
        && upper_name.split('_').any(|word| VARIABLE_WORDS.contains(&word))
}

/// The two sides of `NAME=VALUE`.
fn split_assignment(text: &str) -> Option<(&str, &str)> {
    let (name, value) = text.split_once('=')?;
    let name = name.trim_end();
    let is_name = (1..=MAX_VARIABLE_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_name.then_some((name, value))
}

fn is_padding(value: &str) -> bool {
    value.bytes().all(|byte| byte == b'=')
}

pub(super) fn unquoted(text: &str) -> &str {
    let text = text.trim();
    let pairs = [('"', '"'), ('\'', '\''), ('`', '`'), ('“', '”'), ('‘', '’')];
    let mut inner = pairs.into_iter().filter_map(|(open, close)| {
        text.strip_prefix(open)?.strip_suffix(close).filter(|inner| !inner.contains(close))
    });
    inner.next().map_or(text, str::trim)
}

/// Strips `prefix` from `text`, ignoring case. Returns `None` if the prefix does not match.
pub(super) fn strip_prefix_ignore_case<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    let (candidate, rest) = text.split_at_checked(prefix.len())?;
    candidate.eq_ignore_ascii_case(prefix).then(|| rest.trim_start())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(text: &str) -> Result<String, &'static str> {
        Credentials::parse(text).map(Credentials::to_header)
    }

    #[test]
    fn the_usual_forms_are_understood() {
        let tokens = "hf_x|\"hf_x\"|'hf_x'|“hf_x”|HF_TOKEN=hf_x|export HF_TOKEN='hf_x'|hf_token = \"hf_x\"|$env:HF_TOKEN=\"hf_x\"|\
                      export T=hf_x|\"HF_TOKEN=hf_x\"|Bearer hf_x|bearer  \"hf_x\"|Authorization: Bearer hf_x|Bearer HF_TOKEN=hf_x|\
                      TOKEN=\"Bearer hf_x\"|//registry.example/:_authToken=hf_x";
        for text in tokens.split('|') {
            assert_eq!(header(text).as_deref(), Ok("Bearer hf_x"), "{text}");
            assert_eq!(node_token(text), "hf_x");
        }
        for text in ["me:a b", "\"me:a b\"", "LOGIN='me:a b'", "Basic bWU6YSBi", "Basic me:a b"] {
            assert_eq!(header(text).as_deref(), Ok("Basic bWU6YSBi"), "{text}");
        }
        let long = format!("{}=12AB", "a".repeat(40));
        for text in ["YWI=", "YQ==", "aKEYbcd=", "a_TOKEN==", "a+b/c.d~e-f=", &long] {
            assert_eq!(header(text), Ok(format!("Bearer {text}")));
            assert_eq!(header(&format!("HF_TOKEN={text}")), header(text));
        }
        for text in ["Bearer a:b", "Bearer a=b"] {
            assert_eq!(header(text).as_deref(), Ok(text));
        }
        assert_eq!(Credentials::parse("me:a=b"), Ok(Credentials::Login("me:a=b")));
    }

    #[test]
    fn a_secret_that_only_resembles_another_form_is_sent_whole() {
        let tokens = "key1=abc KEY1=abc key=abc monkey=a a=b key= a_key= YWtleQ==.c2ln $2a$10$abc {0-1} #abc a'b abc;";
        for text in tokens.split(' ') {
            assert_eq!(header(text), Ok(format!("Bearer {text}")));
            assert_eq!(header(&format!("Bearer {text}")), header(text));
            assert_eq!(node_token(text), text);
        }
        for text in ["key1=a:b", "o'brien:a", "ci#1:a", "me://a+b", "me:a;"] {
            assert_eq!(Credentials::parse(text), Ok(Credentials::Login(text)));
        }
    }

    #[test]
    fn all_others_are_refused_except_as_tokens_of_the_node() {
        let texts = "alice: s3cret|alice :s3cret|token: s3cret|alice:\"s3cret\"|\"alice\":\"s3cret\"|{\"token\":\"s3cret\"}|HF_TOKEN=|\
                     HF_TOKEN=\"\"|\"s3cret|s3cret # mine|HF_TOKEN=s3cret # mine|HF_TOKEN=s3cret;|PASSWORD = s3cret;|token=\"s3cret\"|${T}|$HF_TOKEN|<token>|Bearer|\
                     token s3cret|machine a login b password s3cret|https://me:s3cret@a.example|s3cret\u{200b}|a\ns3cret";
        for text in texts.split('|') {
            assert!(
                header(text).is_err_and(|why| why.contains("; ")),
                "{text}: {:?}",
                header(text)
            );
            assert_eq!(node_token(text), text);
        }
    }
}
