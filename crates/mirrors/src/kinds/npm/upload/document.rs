//! Reads the JSON body with which npm, pnpm and Yarn publish a version.
//!
//! It has the tarball as one string in Base64, which a JSON parser would hold in memory. So that string is decoded as it arrives, and
//! only the rest is parsed.
use std::collections::BTreeMap;
use std::io::{self, BufRead, Read as _, Write};

use data_encoding::BASE64;
use memchr::memchr2;
use serde::Deserialize;

use super::labels::deprecations_in;
use crate::digest::{Algorithm, Digest};
use crate::preset::uploads::error::{ArchiveFault, PackageError};
use crate::preset::uploads::reader::Submission;
use crate::preset::uploads::upload::Upload;
use crate::record::RecordKind;

/// Maximum length of the body without the tarball. It may have the README twice.
const MAX_DOCUMENT_BYTES: usize = 8 << 20;
/// Maximum number of versions, tags and attachments, which is far more than a client sends.
const MAX_ITEMS: usize = 64;
const MALFORMED: PackageError = PackageError::Request("its JSON is malformed or cut off");
const NO_BASE64: PackageError = PackageError::Request("its tarball is not in Base64");
const TOO_LONG: PackageError = PackageError::Request("it has more than 8 MiB beside its tarball");

#[derive(Deserialize)]
struct PublishDocument {
    name: Option<String>,
    #[serde(rename = "dist-tags", default)]
    tags: BTreeMap<String, String>,
    versions: BTreeMap<String, PublishedVersion>,
    #[serde(rename = "_attachments")]
    attachments: BTreeMap<String, Attachment>,
}

#[derive(Deserialize)]
struct PublishedVersion {
    #[serde(default)]
    dist: StatedDigests,
}

#[derive(Default, Deserialize)]
struct StatedDigests {
    shasum: Option<String>,
    integrity: Option<String>,
}

#[derive(Deserialize)]
struct Attachment {
    length: Option<u64>,
}

/// Reads all of the `body` of a request for the package `name`, and writes its tarball to `tarball`.
pub(super) fn read(
    name: Option<&str>,
    body: &mut dyn BufRead,
    tarball: &mut dyn Write,
) -> Result<Submission, PackageError> {
    let (json, len) = split_off_tarball(body, tarball)?;
    let Some(len) = len else {
        return deprecations_in(&json).map(Submission::Edit).ok_or(PackageError::NoTarball);
    };
    let document: PublishDocument = serde_json::from_slice(&json).map_err(|_| MALFORMED)?;
    let attachment = document.attachments.into_iter().find(|(name, _)| is_tarball(name.as_bytes()));
    let (file_name, Attachment { length }) = attachment.ok_or(MALFORMED)?;
    if length.is_some_and(|length| length != len) {
        return Err(ArchiveFault::NotAsStated("length").of(&file_name));
    }
    let Ok([(version, PublishedVersion { dist })]) =
        <[_; 1]>::try_from(Vec::from_iter(document.versions))
    else {
        return Err(PackageError::Request("it does not have exactly one version"));
    };
    let is_valid_tag = |(tag, target)| RecordKind::Npm.rules().is_tag(tag) && target == &version;
    if !document.tags.iter().map(|(tag, target)| (tag.as_str(), target)).all(is_valid_tag) {
        return Err(PackageError::Request("a dist-tag is not valid, or is for another version"));
    }
    let integrity = dist.integrity.iter().flat_map(|text| text.split_whitespace().take(MAX_ITEMS));
    let shasum = dist.shasum.iter().map(|hex| Digest::from_hex(Algorithm::Sha1, hex));
    let digests: Option<_> = integrity.map(parse_integrity).chain(shasum).collect();
    Ok(Submission::Archive(Upload {
        archive: 0..len,
        file_name,
        names: document.name.into_iter().chain(name.map(str::to_owned)).collect(),
        digests: digests.ok_or(PackageError::Request("a digest in it is not valid"))?,
        tags: document.tags.into_keys().collect(),
        version: Some(version),
        ..Upload::new(RecordKind::Npm)
    }))
}

/// Tells the tarball from its provenance, which is an attachment too.
fn is_tarball(attachment: &[u8]) -> bool {
    attachment.ends_with(b".tgz")
}

fn parse_integrity(text: &str) -> Option<Digest> {
    let (algorithm, base64) = match text.split_once('-')? {
        ("sha512", base64) => (Algorithm::Sha512, base64),
        ("sha256", base64) => (Algorithm::Sha256, base64),
        ("sha1", base64) => (Algorithm::Sha1, base64),
        _ => return None,
    };
    Digest::from_base64(algorithm, base64)
}

/// Returns the JSON with an empty string in place of the tarball, and the length of the tarball if there is one. It follows only strings and brackets, and
/// leaves all other checks to the parser.
fn split_off_tarball(
    body: &mut dyn BufRead,
    tarball: &mut dyn Write,
) -> Result<(Vec<u8>, Option<u64>), PackageError> {
    let mut json = Vec::new();
    let mut depth = 0_usize;
    // The places in `json` of the latest keys at the three outer levels, and of the latest string.
    let mut keys = [0..0, 0..0, 0..0];
    let mut string = 0..0;
    let mut item_count = 0;
    let mut tarball_len = None;
    while let Some(byte) = next_byte(body)? {
        json.push(byte);
        match byte {
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth = depth.checked_sub(1).ok_or(MALFORMED)?,
            b',' if depth == 3 => keys[2] = 0..0,
            b':' if (1..=3).contains(&depth) => {
                keys[depth - 1] = string.clone();
                keys[depth..].fill(0..0);
                item_count += usize::from(depth == 2);
            }
            b'"' => {
                let [outer, attachment, field] = keys.clone().map(|key| &json[key]);
                if depth == 3
                    && outer == b"_attachments"
                    && is_tarball(attachment)
                    && field == b"data"
                {
                    if tarball_len.replace(decode_string(body, tarball)?).is_some() {
                        return Err(PackageError::Request("it has more than one tarball"));
                    }
                } else {
                    let start = json.len();
                    copy_string(body, &mut json)?;
                    string = start..json.len();
                }
                json.push(b'"');
            }
            _ => {}
        }
        if json.len() > MAX_DOCUMENT_BYTES {
            return Err(TOO_LONG);
        }
    }
    match tarball_len {
        None if depth == 0 && json.trim_ascii().starts_with(b"{") => Ok((json, None)),
        Some(len) if item_count <= MAX_ITEMS => Ok((json, Some(len))),
        _ => Err(MALFORMED),
    }
}

/// Appends a string's text to `json`, and consumes its closing quote.
fn copy_string(body: &mut dyn BufRead, json: &mut Vec<u8>) -> Result<(), PackageError> {
    while json.len() <= MAX_DOCUMENT_BYTES {
        match next_byte(body)?.ok_or(MALFORMED)? {
            b'"' => return Ok(()),
            b'\\' => json.extend([b'\\', next_byte(body)?.ok_or(MALFORMED)?]),
            byte => json.push(byte),
        }
    }
    Err(TOO_LONG)
}

/// Decodes a string in Base64 into `output`, and consumes its closing quote. Returns the decoded length.
fn decode_string(body: &mut dyn BufRead, output: &mut dyn Write) -> Result<u64, PackageError> {
    let mut pending = Vec::new();
    let mut decoded_len = 0;
    loop {
        let available = body.fill_buf()?;
        let len = memchr2(b'"', b'\\', available).unwrap_or(available.len());
        pending.extend_from_slice(&available[..len]);
        body.consume(len);
        if len == 0 {
            match next_byte(body)?.ok_or(MALFORMED)? {
                b'"' if pending.is_empty() => return Ok(decoded_len),
                // Some writers of JSON escape each slash.
                b'\\' if next_byte(body)? == Some(b'/') => pending.push(b'/'),
                _ => return Err(NO_BASE64),
            }
        }
        let whole_len = pending.len() / 4 * 4;
        let bytes = BASE64.decode(&pending[..whole_len]).map_err(|_| NO_BASE64)?;
        output.write_all(&bytes)?;
        decoded_len += bytes.len() as u64;
        pending.drain(..whole_len);
    }
}

fn next_byte(body: &mut dyn BufRead) -> io::Result<Option<u8>> {
    body.bytes().next().transpose()
}
