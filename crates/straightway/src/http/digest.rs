//! Digests of bodies. Responses have `Repr-Digest` (RFC 9530). Requests are checked against `Repr-Digest`, `Content-Digest`,
//! `Digest` (RFC 3230) and `Content-MD5` (RFC 1864).
//!
//! The node never applies or removes a content coding, so all of these headers describe the same bytes: the body of the PUT.
use base64::Engine as _;
use base64::alphabet;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use http::{HeaderMap, HeaderName};
use md5::{Digest as _, Md5};
use straightway_caching::structured::members;
use straightway_mirrors::Sha256;
use thiserror::Error;

/// The name of the `Repr-Digest` header, which the `http` crate does not define.
pub const REPR_DIGEST: HeaderName = HeaderName::from_static("repr-digest");
/// The name of the `Content-Digest` header, which the `http` crate does not define.
pub const CONTENT_DIGEST: HeaderName = HeaderName::from_static("content-digest");
const DIGEST: HeaderName = HeaderName::from_static("digest");
const CONTENT_MD5: HeaderName = HeaderName::from_static("content-md5");

/// Base64 with or without padding (RFC 9651 §4.2.7).
const LENIENT_BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The error for a digest header whose SHA-256 value is malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the sha-256 digest is not 32 bytes in base64 between colons; send sha-256=:...:")]
pub struct MalformedDigest;

/// The error for a digest header whose MD5 value is malformed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the MD5 is not 16 bytes in base64; send Content-MD5: ...")]
pub(crate) struct MalformedMd5;

/// Formats a SHA-256 as a digest header value: `sha-256=:BASE64:`.
pub fn format(digest: &[u8; 32]) -> String {
    format!("sha-256=:{}:", STANDARD.encode(digest))
}

/// Returns all SHA-256 values in the `Repr-Digest`, `Content-Digest` and `Digest` headers. Other algorithms are ignored, as RFC 9530 §2 and
/// §3 allow.
pub fn announced(headers: &HeaderMap) -> Result<Vec<[u8; 32]>, MalformedDigest> {
    let mut digests = Vec::new();
    for value in headers.get_all(REPR_DIGEST).iter().chain(headers.get_all(CONTENT_DIGEST)) {
        for member in members(value.as_bytes()) {
            if let Some(encoded) = member.strip_prefix(b"sha-256=") {
                digests.push(between_colons(encoded).and_then(decode).ok_or(MalformedDigest)?);
            }
        }
    }
    for encoded in legacy_digest_values(headers, b"sha-256") {
        digests.push(decode(encoded).ok_or(MalformedDigest)?);
    }
    Ok(digests)
}

/// Returns all MD5 values in the `Content-MD5` and `Digest` headers.
pub(crate) fn announced_md5(headers: &HeaderMap) -> Result<Vec<[u8; 16]>, MalformedMd5> {
    let content_md5 =
        headers.get_all(CONTENT_MD5).iter().map(|value| value.as_bytes().trim_ascii());
    let encoded = content_md5.chain(legacy_digest_values(headers, b"md5"));
    encoded.map(|encoded| decode(encoded).ok_or(MalformedMd5)).collect()
}

/// Yields the base64 values for `algorithm` in the legacy `Digest` header (RFC 3230), whose algorithm names are case-insensitive.
fn legacy_digest_values<'a>(
    headers: &'a HeaderMap,
    algorithm: &'static [u8],
) -> impl Iterator<Item = &'a [u8]> {
    let values = headers.get_all(DIGEST).iter();
    values.flat_map(|value| members(value.as_bytes())).filter_map(|member| {
        let index = member.iter().position(|byte| *byte == b'=')?;
        let encoded = &member[index + 1..];
        // Also accept the `:BASE64:` syntax of `Repr-Digest`, which some clients use in the legacy `Digest` header.
        member[..index]
            .eq_ignore_ascii_case(algorithm)
            .then(|| between_colons(encoded).unwrap_or(encoded))
    })
}

/// Extracts the text between the colons of a structured-field byte sequence, dropping any parameters.
fn between_colons(text: &[u8]) -> Option<&[u8]> {
    let after_colon = text.strip_prefix(b":")?;
    let end = after_colon.iter().position(|byte| *byte == b':')?;
    matches!(after_colon[end + 1..].trim_ascii_start(), [] | [b';', ..])
        .then_some(&after_colon[..end])
}

fn decode<const LEN: usize>(encoded: &[u8]) -> Option<[u8; LEN]> {
    LENIENT_BASE64.decode(encoded).ok()?.try_into().ok()
}

/// The digests that a request announces for its body.
#[derive(Debug)]
pub(crate) struct AnnouncedDigests {
    pub(crate) sha256: Vec<[u8; 32]>,
    pub(crate) md5: Vec<[u8; 16]>,
}

/// Computes a body's SHA-256, and also its MD5 if the request declared one.
pub(crate) struct BodyHasher {
    sha256: Sha256,
    md5: Option<Md5>,
}

impl AnnouncedDigests {
    pub(crate) fn hasher(&self) -> BodyHasher {
        BodyHasher { sha256: Sha256::new(), md5: (!self.md5.is_empty()).then(Md5::new) }
    }

    /// Returns the body's SHA-256, or `None` if the body does not match the digests that the request declared.
    pub(crate) fn verify(&self, hasher: BodyHasher) -> Option<[u8; 32]> {
        let sha256: [u8; 32] = hasher.sha256.finalize();
        let md5: Option<[u8; 16]> = hasher.md5.map(|md5| md5.finalize().into());
        let is_match = self.sha256.iter().all(|expected| *expected == sha256)
            && self.md5.iter().all(|expected| Some(*expected) == md5);
        is_match.then_some(sha256)
    }
}

impl BodyHasher {
    pub(crate) fn update(&mut self, chunk: &[u8]) {
        self.sha256.update(chunk);
        if let Some(md5) = &mut self.md5 {
            md5.update(chunk);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    // The SHA-256 of nothing, in base64: a value that can be looked up anywhere.
    const EMPTY: &str = "sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=:";

    fn headers(values: &[(&HeaderName, &'static str)]) -> HeaderMap {
        values
            .iter()
            .map(|(name, value)| ((*name).clone(), HeaderValue::from_static(value)))
            .collect()
    }

    #[test]
    fn a_formatted_digest_can_be_parsed() {
        let digest = announced(&headers(&[(&REPR_DIGEST, EMPTY)])).unwrap();
        assert_eq!(digest.iter().map(format).collect::<Vec<_>>(), [EMPTY]);
    }

    #[test]
    fn other_algorithms_are_skipped_and_both_fields_count() {
        let both =
            headers(&[(&CONTENT_DIGEST, "sha-512=:AA==:, unixsum=30637"), (&REPR_DIGEST, EMPTY)]);
        assert_eq!(announced(&both).unwrap().len(), 1);
        assert_eq!(announced(&HeaderMap::new()).unwrap().len(), 0);
    }

    #[test]
    fn every_field_and_spelling_of_a_digest_is_understood() {
        let digest = announced(&headers(&[(&REPR_DIGEST, EMPTY)])).unwrap();
        for (name, value) in [
            (&REPR_DIGEST, "sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU:"),
            (
                &CONTENT_DIGEST,
                "a=\", sha-256=x\", sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=:;q=1",
            ),
            (&DIGEST, "SHA-256=47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=,unixsum=30637"),
            (&DIGEST, EMPTY),
            (&REPR_DIGEST, "a=\", sha-256=:47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=:"),
        ] {
            assert_eq!(
                announced(&headers(&[(name, value)])).as_ref(),
                Ok(&digest),
                "{name}: {value}"
            );
        }
        let md5 =
            [0xd4, 0x1d, 0x8c, 0xd9, 0x8f, 0, 0xb2, 4, 0xe9, 0x80, 9, 0x98, 0xec, 0xf8, 0x42, 0x7e];
        let both =
            [(&CONTENT_MD5, "1B2M2Y8AsgTpgAmY7PhCfg=="), (&DIGEST, "md5=1B2M2Y8AsgTpgAmY7PhCfg==")];
        assert_eq!(announced_md5(&headers(&both)), Ok(vec![md5; 2]));
        assert_eq!(announced_md5(&headers(&[(&CONTENT_MD5, "1B2M")])), Err(MalformedMd5));
    }

    #[test]
    fn a_malformed_sha_256_is_refused() {
        for bad in ["sha-256=47DE", "sha-256=:AA==:", "sha-256=:!:", "sha-256=:", "sha-256="] {
            assert_eq!(announced(&headers(&[(&REPR_DIGEST, bad)])), Err(MalformedDigest), "{bad}");
        }
    }
}
