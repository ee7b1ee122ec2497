//! Redacts passwords, signatures and tokens from URLs before they are logged or displayed.
use std::borrow::Cow;

use percent_encoding::percent_decode_str;
use straightway_mirrors::PRESETS;

/// The text that replaces a secret.
const PLACEHOLDER: &str = "REDACTED";
/// A query parameter's value is redacted if its name contains one of these words.
const SECRET_NAME_PARTS: [&str; 10] = [
    "token",
    "signature",
    "secret",
    "passw",
    "credential",
    "apikey",
    "accesskey",
    "authoriz",
    "hmac",
    "jwt",
];
/// A query parameter's value is redacted if its whole name is in this list.
const SECRET_NAMES: [&str; 10] =
    ["sig", "sign", "key", "auth", "authkey", "code", "pwd", "md5", "hdnts", "verify"];

/// Redacts the user and password, a token in the path, and secret query values in a URL or request target. Borrows `url` if it has no secrets.
pub fn redacted(url: &str) -> Cow<'_, str> {
    match PRESETS.iter().find_map(|preset| preset.family().package()?.split_at_token(url)) {
        Some((before, after)) => Cow::Owned(
            redact_login_and_query(&format!("{before}{PLACEHOLDER}{after}")).into_owned(),
        ),
        None => redact_login_and_query(url),
    }
}

fn redact_login_and_query(url: &str) -> Cow<'_, str> {
    match split_at_user(url) {
        Some((scheme, rest)) => {
            Cow::Owned(format!("{scheme}://{PLACEHOLDER}@{}", redact_query(rest)))
        }
        None => redact_query(url),
    }
}

/// Splits `scheme://user@rest` into `(scheme, rest)`. Returns `None` if the URL has no user part.
fn split_at_user(url: &str) -> Option<(&str, &str)> {
    let is_scheme_char = |letter: char| letter.is_ascii_alphanumeric() || "+-.".contains(letter);
    let (scheme, rest) = url.split_at(url.find(|letter| !is_scheme_char(letter))?);
    let rest = rest.strip_prefix("://")?;
    let at_sign = rest.split(['/', '?']).next()?.rfind('@')?;
    Some((scheme, &rest[at_sign + 1..]))
}

fn redact_query(url: &str) -> Cow<'_, str> {
    let Some((path, query)) = url.split_once('?') else { return Cow::Borrowed(url) };
    if query.split('&').all(|pair| secret_name(pair).is_none()) {
        return Cow::Borrowed(url);
    }
    let redacted_pairs = query.split('&').map(|pair| match secret_name(pair) {
        Some(name) => format!("{name}={PLACEHOLDER}"),
        None => pair.to_owned(),
    });
    Cow::Owned(format!("{path}?{}", redacted_pairs.collect::<Vec<_>>().join("&")))
}

/// Returns the name of the query parameter `pair` (`name=value`) if its value must be redacted.
fn secret_name(pair: &str) -> Option<&str> {
    let (name, value) = pair.split_once('=')?;
    let decoded = percent_decode_str(value).decode_utf8_lossy();
    // Look inside the value too. It may be a signed URL, or hold more parameters after a semicolon.
    let has_secret = decoded
        .split(['?', '&', ';'])
        .skip(1)
        .any(|inner| inner.split_once('=').is_some_and(|(inner_name, _)| is_secret(inner_name)));
    (is_secret(name) || has_secret).then_some(name)
}

fn is_secret(name: &str) -> bool {
    let letters = percent_decode_str(name).filter(u8::is_ascii_alphanumeric);
    let name: String = letters.map(|byte| char::from(byte.to_ascii_lowercase())).collect();
    SECRET_NAMES.contains(&name.as_str())
        || SECRET_NAME_PARTS.into_iter().any(|word| name.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_users_and_the_values_of_secret_parameters_are_hidden() {
        for (url, shown) in [
            ("/token=a", "/token=a"),
            ("/a?", "/a?"),
            ("http://u:p@h/npm/-/user/token/s/s", "http://*@h/npm/-/user/token/*"),
            ("/npm/-/npm/v1/tokens/token/s", "/npm/-/npm/v1/tokens/token/*"),
            ("/conda/t/s/main/a?sig=s", "/conda/t/*/main/a?sig=*"),
            ("http://u:p@h/t/s/main/noarch/a.tar.bz2", "http://*@h/t/*/main/noarch/a.tar.bz2"),
            ("/debian/pool/main/t/tar/tar.deb", "/debian/pool/main/t/tar/tar.deb"),
            ("/a?v=1&token&design=x&author=y", "/a?v=1&token&design=x&author=y"),
            (
                "/a?v=1&X-Amz-Signature=s&X-Amz-Credential=c",
                "/a?v=1&X-Amz-Signature=*&X-Amz-Credential=*",
            ),
            ("http://h/a?sig=s==&se=2030", "http://h/a?sig=*&se=2030"),
            ("/a?access_token=s&&API-Key=s", "/a?access_token=*&&API-Key=*"),
            ("https://me:p@ss@h/a@b?sig=s", "https://*@h/a@b?sig=*"),
            ("http://h/@scope/a?b@c", "http://h/@scope/a?b@c"),
            ("git+https://me:p@h", "git+https://*@h"),
            ("/a://b@c", "/a://b@c"),
            ("/a?%74oken=s", "/a?%74oken=*"),
            ("/a?v=1;token=s", "/a?v=*"),
            ("/a?next=%2Fb%3Fsig%3Ds&ä=ö", "/a?next=*&ä=ö"),
        ] {
            let found = redacted(url);
            assert_eq!(found, shown.replace('*', PLACEHOLDER));
            assert_eq!(matches!(found, Cow::Borrowed(_)), url == shown, "{url}");
        }
    }
}
