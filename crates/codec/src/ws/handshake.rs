//! Decisions about the headers of an upgrade request (RFC 6455 §4, RFC 7692 §5), as pure functions of strings.
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha1::{Digest, Sha1};
use thiserror::Error;

const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// Why an upgrade is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum HandshakeError {
    /// The key is not the base64 of 16 bytes.
    #[error("Sec-WebSocket-Key is not the base64 form of 16 bytes")]
    Key,
}

/// Checks a `Sec-WebSocket-Key`.
pub fn check_key(key: &str) -> Result<(), HandshakeError> {
    match STANDARD.decode(key) {
        Ok(bytes) if bytes.len() == 16 => Ok(()),
        _ => Err(HandshakeError::Key),
    }
}

/// Computes the `Sec-WebSocket-Accept` that answers a key.
///
/// ```
/// let accept = straightway_codec::ws::accept_key("dGhlIHNhbXBsZSBub25jZQ==");
/// assert_eq!(accept, "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="); // RFC 6455 §1.3
/// ```
pub fn accept_key(key: &str) -> String {
    STANDARD.encode(Sha1::digest(format!("{key}{GUID}")))
}

/// The items of a comma-separated header.
pub fn tokens(value: &str) -> impl Iterator<Item = &str> + Clone {
    value.split(',').map(str::trim).filter(|token| !token.is_empty())
}

/// Returns the `Sec-WebSocket-Extensions` response value for the request header `value`, or `None` if the request has no acceptable
/// permessage-deflate offer.
///
/// Offers that limit the server's window are declined, because the compressor supports only one size.
///
/// ```
/// use straightway_codec::ws::answer_deflate;
///
/// let answer = answer_deflate("permessage-deflate; client_max_window_bits");
/// assert_eq!(answer, Some("permessage-deflate; server_no_context_takeover; client_no_context_takeover"));
/// ```
pub fn answer_deflate(value: &str) -> Option<&'static str> {
    tokens(value).find_map(|offer| {
        let mut parts = offer.split(';').map(str::trim);
        let is_accepted =
            parts.next() == Some("permessage-deflate") && are_parameters_acceptable(parts);
        // If the offer includes `server_max_window_bits`, the response must include it too (RFC 7692 §7.1.2.1).
        let answer = if offer.contains("server_max_window_bits") {
            DEFLATE_ANSWER_WITH_WINDOW
        } else {
            DEFLATE_ANSWER
        };
        is_accepted.then_some(answer)
    })
}

/// Whether a `Sec-WebSocket-Extensions` header has an acceptable offer of permessage-deflate. [`answer_deflate`] also says
/// what to answer.
pub fn offers_deflate(value: &str) -> bool {
    answer_deflate(value).is_some()
}

/// The response header value that accepts a permessage-deflate offer without `server_max_window_bits`.
pub const DEFLATE_ANSWER: &str =
    "permessage-deflate; server_no_context_takeover; client_no_context_takeover";

const DEFLATE_ANSWER_WITH_WINDOW: &str = "permessage-deflate; server_no_context_takeover; client_no_context_takeover; server_max_window_bits=15";

fn are_parameters_acceptable<'a>(parameters: impl Iterator<Item = &'a str>) -> bool {
    let mut seen = Vec::new();
    for parameter in parameters {
        let (name, value) = match parameter.split_once('=') {
            Some((name, value)) => (name.trim(), Some(value.trim().trim_matches('"'))),
            None => (parameter, None),
        };
        if seen.contains(&name) {
            return false;
        }
        seen.push(name);
        let bits = |value: &str| {
            let plain = !value.starts_with('0') && value.bytes().all(|byte| byte.is_ascii_digit());
            value.parse::<u8>().ok().filter(|bits| plain && (8..=15).contains(bits))
        };
        let good = match (name, value) {
            (
                "server_no_context_takeover"
                | "client_no_context_takeover"
                | "client_max_window_bits",
                None,
            ) => true,
            ("client_max_window_bits", Some(value)) => bits(value).is_some(),
            ("server_max_window_bits", Some(value)) => bits(value) == Some(15),
            _ => false,
        };
        if !good {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_sixteen_bytes() {
        assert_eq!(check_key("dGhlIHNhbXBsZSBub25jZQ=="), Ok(()));
        for bad in ["", "dGhlIHNhbXBsZSBub25jZQ", "dGhlIHNhbXBsZSBub25j", "!!!"] {
            assert_eq!(check_key(bad), Err(HandshakeError::Key), "{bad}");
        }
    }

    #[test]
    fn offers_of_deflate_are_taken_or_declined_one_by_one() {
        for good in [
            "permessage-deflate",
            "permessage-deflate; client_max_window_bits",
            "x, permessage-deflate; server_max_window_bits=10, permessage-deflate",
            "permessage-deflate; client_max_window_bits=\"9\"; server_no_context_takeover",
        ] {
            assert!(offers_deflate(good), "{good}");
        }
        for bad in [
            "",
            "permessage-deflated",
            "permessage-deflate; server_max_window_bits=10",
            "permessage-deflate; server_max_window_bits",
            "permessage-deflate; client_max_window_bits=016",
            "permessage-deflate; client_max_window_bits=16",
            "permessage-deflate; client_max_window_bits; client_max_window_bits",
            "permessage-deflate; what",
            "permessage-deflate; server_no_context_takeover=1",
        ] {
            assert!(!offers_deflate(bad), "{bad}");
        }
        let named = answer_deflate("permessage-deflate; server_max_window_bits=15");
        assert!(named.is_some_and(|answer| answer.ends_with("; server_max_window_bits=15")));
    }
}
