//! The forms of OpenPGP (RFC 4880) in which apt takes a public key and a signed `Release`.
use data_encoding::BASE64;
use sha1::{Digest as _, Sha1};

use crate::preset::SigningKey;
use crate::sha256::Sha256;

/// When each key claims to have been made, in Unix seconds. The fingerprint covers this, and must be the same on all members.
const KEY_TIME: u32 = 1_700_000_000;
const USER_ID: &[u8] = b"Straightway mirror";
const VERSION: u8 = 4;
const EDDSA: u8 = 22;
const SHA256: u8 = 8;
/// The length and the object identifier of Ed25519.
const CURVE: [u8; 10] = [9, 0x2b, 6, 1, 4, 1, 0xda, 0x47, 0x0f, 1];

// The tags of packets.
const SIGNATURE_TAG: u8 = 2;
const PUBLIC_KEY_TAG: u8 = 6;
const USER_ID_TAG: u8 = 13;

// The types of signatures.
const OF_TEXT: u8 = 1;
const OF_USER_ID: u8 = 0x13;

// The beginnings of subpackets: their length and their type.
const CREATION_TIME: [u8; 2] = [5, 2];
const ISSUER_ID: [u8; 2] = [9, 16];
const ISSUER_FINGERPRINT: [u8; 3] = [22, 33, VERSION];
/// A whole subpacket, which allows the key to certify and to sign.
const KEY_FLAGS: [u8; 3] = [2, 27, 3];

/// The public key as a `.gpg` file for `Signed-By`.
pub(super) fn keyring(key: &SigningKey) -> Vec<u8> {
    let user_id = [&[0xb4, 0, 0][..], &with_length(USER_ID)].concat();
    let binding = signature(key, OF_USER_ID, KEY_TIME, &[hashed_key(key), user_id].concat());
    [packet(PUBLIC_KEY_TAG, &key_body(key)), packet(USER_ID_TAG, USER_ID), binding].concat()
}

/// The public key as an `.asc` file.
pub(super) fn armored_keyring(key: &SigningKey) -> String {
    armor("PUBLIC KEY BLOCK", &keyring(key))
}

/// Signs `text`, whose lines end with LF. None may begin with a dash or end with a space, because those are not escaped.
pub(super) fn clearsign(key: &SigningKey, text: &str, time_ms: u64) -> String {
    // A signature that is older than its key is invalid.
    let time = u32::try_from(time_ms / 1000).unwrap_or(u32::MAX).max(KEY_TIME);
    let signed_text = text.trim_end_matches('\n').replace('\n', "\r\n");
    let signature = armor("SIGNATURE", &signature(key, OF_TEXT, time, signed_text.as_bytes()));
    format!("-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n{text}{signature}")
}

fn key_body(key: &SigningKey) -> Vec<u8> {
    let point = integer(&[&[0x40], key.public_key()].concat());
    [&[VERSION][..], &KEY_TIME.to_be_bytes(), &[EDDSA], &CURVE, &point].concat()
}

/// The form in which a fingerprint and a signature cover the key.
fn hashed_key(key: &SigningKey) -> Vec<u8> {
    [vec![0x99], with_length(&key_body(key))].concat()
}

fn signature(key: &SigningKey, signature_type: u8, time: u32, data: &[u8]) -> Vec<u8> {
    let fingerprint = Sha1::digest(hashed_key(key));
    let flags: &[u8] = if signature_type == OF_USER_ID { &KEY_FLAGS } else { &[] };
    let subpackets =
        [&CREATION_TIME[..], &time.to_be_bytes(), &ISSUER_FINGERPRINT, &fingerprint, flags]
            .concat();
    let head = [vec![VERSION, signature_type, EDDSA, SHA256], with_length(&subpackets)].concat();
    let trailer = [&[VERSION, 0xff, 0, 0][..], &two_bytes(head.len())].concat();
    let digest = Sha256::digest([data, &head, &trailer].concat());
    let issuer = with_length(&[&ISSUER_ID, &fingerprint[12..]].concat());
    let halves: Vec<_> = key.sign(&digest).chunks(32).flat_map(integer).collect();
    packet(SIGNATURE_TAG, &[&head, &issuer, &digest[..2], &halves].concat())
}

/// A packet in the old format, with two bytes for its length.
fn packet(tag: u8, body: &[u8]) -> Vec<u8> {
    [vec![0x80 | (tag << 2) | 1], with_length(body)].concat()
}

/// A multiprecision integer: the number of its bits, and its bytes without leading zeros.
fn integer(bytes: &[u8]) -> Vec<u8> {
    let bytes = &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..];
    let unused_bits = bytes.first().map_or(0, |first| first.leading_zeros() as usize);
    [&two_bytes(8 * bytes.len() - unused_bits), bytes].concat()
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&two_bytes(bytes.len()), bytes].concat()
}

/// All lengths in this file are fixed, and below 300.
fn two_bytes(len: usize) -> [u8; 2] {
    u16::try_from(len).unwrap_or(u16::MAX).to_be_bytes()
}

fn armor(label: &str, packets: &[u8]) -> String {
    let lines: String = packets.chunks(48).map(|line| BASE64.encode(line) + "\n").collect();
    let checksum = BASE64.encode(&crc24(packets).to_be_bytes()[1..]);
    format!("-----BEGIN PGP {label}-----\n\n{lines}={checksum}\n-----END PGP {label}-----\n")
}

fn crc24(bytes: &[u8]) -> u32 {
    let mut crc = 0x00b7_04ce;
    for byte in bytes {
        crc ^= u32::from(*byte) << 16;
        for _ in 0..8 {
            crc <<= 1;
            if crc & 0x0100_0000 != 0 {
                crc ^= 0x0186_4cfb;
            }
        }
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_has_no_leading_zeros() {
        assert_eq!(integer(&[0, 1, 0xff]), [0, 9, 1, 0xff]);
        assert_eq!(integer(&[0, 0]), [0, 0]);
    }
}
