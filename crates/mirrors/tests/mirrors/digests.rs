//! Digests against the values of other programs.
use straightway_mirrors::{Algorithm, Digest};

use crate::table::{SHA1, SHA256, filled};

/// Of `abc`, by Python's `hashlib`.
const VECTORS: [&str; 5] = [
    "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad",
    "sha512:ddaf35a193617abacc417349ae20413112e6fa4e89a97ea20a9eeee64b55d39a2192992a274fc1a836ba3c23a3feebbd454d4423643ce80e2a9ac94fa54ca49f",
    "sha1:a9993e364706816aba3e25717850c26c9cd0d89d",
    "git-sha1:f2ba8f84ab5c1bce84a7b441cb1959cfc7093b7f",
    "blake2b-256:bddd813c634239723171ef3fee98579b94964e3bb1cb3e427262c8c068d52319",
];

#[test]
fn only_the_promised_bytes_match() {
    for text in VECTORS {
        let digest: Digest = text.parse().unwrap();
        assert_eq!(digest.to_string(), text);
        let mut hasher = digest.hasher(Some(3)).unwrap();
        for (piece, matches) in [("a", false), ("", false), ("bc", true), ("\n", false)] {
            hasher.update(piece.as_bytes());
            assert_eq!(hasher.matches(), matches, "{text} after {piece:?}");
        }
    }
}

#[test]
fn the_digest_of_git_needs_the_length() {
    let empty: Digest = "git-sha1:e69de29bb2d1d6434b8b29ae775ad8c2e48c5391".parse().unwrap();
    assert!(empty.hasher(None).is_none());
    assert!(empty.hasher(Some(0)).unwrap().matches());
    assert!(!empty.hasher(Some(1)).unwrap().matches());
    assert!(Digest::from_hex(Algorithm::Sha1, SHA1).unwrap().hasher(None).is_some());
}

#[test]
fn digits_have_any_case_and_one_length() {
    assert_eq!(Digest::from_hex(Algorithm::Sha256, &SHA256.to_uppercase()).unwrap().hex(), SHA256);
    for text in [
        "",
        ":",
        "{64}",
        "sha256:",
        "sha256:{40}",
        "sha256:{64}0",
        "sha1:{64}",
        "md5:{40}",
        "sha1:é",
    ] {
        assert!(filled(text).parse::<Digest>().is_err(), "{text}");
    }
}
