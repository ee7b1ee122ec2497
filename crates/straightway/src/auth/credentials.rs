//! The token in the `Authorization` header of a request.
use std::borrow::Cow;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use http::HeaderMap;
use http::header::AUTHORIZATION;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Extracts the token from `Authorization`: a bearer token (RFC 6750), or the password of Basic authentication with any user name (RFC
/// 7617), because many clients support only Basic. Returns `None` if the header is repeated, since that is ambiguous.
pub(super) fn extract_secret(headers: &HeaderMap) -> Option<Cow<'_, [u8]>> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (Some(value), None) = (values.next(), values.next()) else { return None };
    Some(parse(value.as_bytes())?.1)
}

/// Extracts the tokens, user names and passwords from all `Authorization` headers, including headers that a proxy has joined with commas.
pub(super) fn all_secrets(headers: &HeaderMap) -> impl Iterator<Item = Cow<'_, [u8]>> {
    let lines = headers.get_all(AUTHORIZATION).into_iter().map(http::HeaderValue::as_bytes);
    let values = lines.flat_map(|line| {
        let parts = line.split(|byte| *byte == b',').filter(move |part| part.len() < line.len());
        std::iter::once(line).chain(parts.map(<[u8]>::trim_ascii))
    });
    values
        .filter_map(parse)
        .flat_map(|(user, secret)| user.map(Cow::Owned).into_iter().chain([secret]))
}

/// The user name, if there is one, and the token or password.
type Login<'a> = (Option<Vec<u8>>, Cow<'a, [u8]>);

fn parse(value: &[u8]) -> Option<Login<'_>> {
    let (scheme, credentials) = value.split_at(value.iter().position(|byte| *byte == b' ')?);
    let credentials = credentials.trim_ascii();
    if scheme.eq_ignore_ascii_case(b"Bearer") {
        Some((None, credentials.into()))
    } else if scheme.eq_ignore_ascii_case(b"Basic") {
        decode_basic(credentials)
    } else {
        None
    }
}

/// Decodes Base64-encoded `NAME:PASSWORD`.
fn decode_basic(encoded: &[u8]) -> Option<Login<'static>> {
    // Convert URL-safe Base64, which Bazel sends, to the standard alphabet.
    let to_standard = |byte: &u8| match byte {
        b'-' => b'+',
        b'_' => b'/',
        other => *other,
    };
    let mut credentials =
        BASE64.decode(encoded.iter().map(to_standard).collect::<Vec<_>>()).ok()?;
    let colon = credentials.iter().position(|byte| *byte == b':')?;
    let password = credentials.split_off(colon + 1);
    credentials.truncate(colon);
    Some((Some(credentials), password.into()))
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD};
    use http::HeaderValue;
    use proptest::prelude::*;

    use super::*;

    fn shown(value: &[u8]) -> Option<Vec<u8>> {
        let value = HeaderValue::from_bytes(value).expect("a value");
        extract_secret(&HeaderMap::from_iter([(AUTHORIZATION, value)])).map(Cow::into_owned)
    }

    proptest! {
        #[test]
        fn a_password_is_read_in_both_alphabets(
            name in "[^:]{0,12}",
            password in proptest::collection::vec(any::<u8>(), 0..40),
        ) {
            let pair = [name.as_bytes(), b":", &password].concat();
            for engine in [STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD] {
                let value = format!("basic {}", engine.encode(&pair));
                prop_assert_eq!(shown(value.as_bytes()), Some(password.clone()));
            }
        }

        #[test]
        fn any_value_is_read_without_a_panic(value in "[ -~\u{80}-\u{ff}]{0,40}") {
            for scheme in ["", "Basic ", "Bearer "] {
                let _ = shown(format!("{scheme}{value}").as_bytes());
            }
        }
    }

    #[test]
    fn other_schemes_show_nothing() {
        assert_eq!(shown(b"Bearer  a:b "), Some(b"a:b".to_vec()));
        for value in ["Bearer", "", "Digest x", "Basic", "Basic YQ==", "Basic ?", "BasicYTpi"] {
            assert_eq!(shown(value.as_bytes()), None, "{value}");
        }
    }
}
