//! Signatures that botocore has made. `vectors.py` prints them.
use proptest::prelude::*;
use proptest::sample::{Index, select};
use straightway_s3::{ErrorCode, Signature};

use crate::any_request::{NOW, check, parse};

fn vectors() -> Vec<&'static str> {
    include_str!("vectors.txt").trim().split("\n\n").collect()
}

fn refusal(text: &str, secret: &str, now: i64) -> Option<ErrorCode> {
    let request = parse(text).unwrap();
    let result = Signature::of(&request).and_then(|signature| {
        let signature = signature.unwrap();
        assert_eq!(signature.key_id(), "team");
        signature.verify(secret.as_bytes(), now)
    });
    result.err().map(|error| error.code)
}

#[test]
fn a_signature_fits_its_secret_in_each_form_of_the_target() {
    for text in vectors() {
        let absolute = text.replacen(" /", " http://127.0.0.1:8085/", 1);
        let forwarded = format!("{text}\nVia: 1.1 proxy");
        for text in [text, &absolute, &forwarded] {
            assert_eq!(refusal(text, "secret", NOW), None, "{text}");
            assert_eq!(refusal(text, "wrong", NOW), Some(ErrorCode::SignatureDoesNotMatch));
        }
    }
    assert!(Signature::of(&parse("GET /models").unwrap()).unwrap().is_none());
}

#[test]
fn a_signature_holds_only_in_its_time() {
    for (kind, last_valid, first_invalid, code) in [
        ("Authorization", 900, 901, ErrorCode::RequestTimeTooSkewed),
        ("Authorization", -900, -901, ErrorCode::RequestTimeTooSkewed),
        ("X-Amz-Expires", 3600, 3601, ErrorCode::AccessDenied),
        ("X-Amz-Expires", -900, -901, ErrorCode::AccessDenied),
        ("AWSAccessKeyId", 3600, 3601, ErrorCode::AccessDenied),
    ] {
        let text = vectors().into_iter().find(|text| text.contains(kind)).unwrap();
        assert_eq!(refusal(text, "secret", NOW + last_valid), None, "{kind}");
        assert_eq!(refusal(text, "secret", NOW + first_invalid), Some(code), "{kind}");
    }
}

#[test]
fn only_changes_of_spelling_keep_a_signature_valid() {
    let wrong = Some(ErrorCode::SignatureDoesNotMatch);
    let malformed = Some(ErrorCode::AuthorizationHeaderMalformed);
    for (from, to, expected) in [
        (", Sign", ",Sign", None),
        ("org%2Fa%20b", "org/a+b", None),
        ("?location", "?location=", None),
        ("GET ", "HEAD ", wrong),
        ("config.json", "other.json", wrong),
        ("attachment", "inline", wrong),
        ("bytes=0-7", "bytes=0-8", wrong),
        ("Range: bytes=0-7\n", "", wrong),
        ("8085\n", "8086\n", wrong),
        ("Expires=3600", "Expires=3601", wrong),
        ("Expires=18", "Expires=19", wrong),
        ("Signature=", "Signature=0", wrong),
        ("Expires=3600", "Expires=604801", Some(ErrorCode::AuthorizationQueryParametersError)),
        ("=host;", "=", malformed),
        ("/s3/", "/sts/", malformed),
        ("team/2027", "team/2026", malformed),
        (": AWS4-HMAC-SHA256", ": Bearer", Some(ErrorCode::InvalidRequest)),
        ("Host:", "Authorization: x\nHost:", Some(ErrorCode::InvalidArgument)),
    ] {
        assert!(vectors().iter().any(|text| text.contains(from)), "{from}");
        for text in vectors().into_iter().filter(|text| text.contains(from)) {
            assert_eq!(refusal(&text.replace(from, to), "secret", NOW), expected, "{to}: {text}");
        }
    }
}

proptest! {
    #[test]
    fn a_damaged_request_passes_the_checks(
        text in select(vectors()),
        at: Index,
        removed in 0..4_usize,
        added in "([/@&=;,+.9é-]|%2F|%3C|%ff|%00){0,4}",
    ) {
        let (head, tail) = text.split_at(at.index(text.len()));
        check(&[head, &added, tail.get(removed..).unwrap_or_default()].concat());
    }
}
