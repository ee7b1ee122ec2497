//! [`PushRequest`]: what a request below `/v2/` asks of a registry that takes pushes.
use http::Method;

use super::error::PushError;
use super::upload::Upload;
use crate::digest::{Algorithm, Digest};
use crate::path::percent_decode;
use crate::record::RecordKind;
use crate::record::image::parameter;

const MAX_NAME_BYTES: usize = 255;
const MAX_TAG_BYTES: usize = 128;

/// A request that may belong to a push.
#[derive(Debug, PartialEq, Eq)]
pub struct PushRequest<'a> {
    /// The repository, as the client has written it.
    pub name: &'a str,
    /// What the client asks for.
    pub action: Result<PushAction, PushError>,
}

/// One step of a push.
#[derive(Debug, PartialEq, Eq)]
pub enum PushAction {
    /// Begins an upload, unless the blob with this digest can be taken from that repository.
    Begin(Option<(Digest, String)>),
    /// Adds the body to an upload.
    Append(Upload),
    /// Adds the body, and ends the upload. Without an upload, the body is the whole blob.
    Finish(Option<Upload>, Digest),
    /// Asks how far an upload has come.
    Status(Upload),
    /// Gives an upload up.
    Cancel(Upload),
    /// Reads a blob, or asks whether it must be sent.
    ReadBlob(Digest),
    /// Asks whether a manifest is there. Some clients then send nothing that it lists.
    CheckManifest(Reference),
    /// Publishes the manifest in the body.
    PutManifest(Reference),
    /// Removes a tag or a manifest.
    DeleteManifest(Reference),
}

/// The name of a manifest within its repository.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reference {
    /// A valid tag.
    Tag(String),
    /// A SHA-256 or SHA-512.
    Digest(Digest),
}

impl<'a> PushRequest<'a> {
    /// Reads a request for `path`, which is relative to `/v2/`. Returns `None` if only a mirror's answer fits it.
    pub fn parse(method: &Method, path: &'a str, query: &str) -> Option<Self> {
        let (folder, last) = path.rsplit_once('/')?;
        let last = &*percent_decode(last);
        let (name, action) = if let Some(name) = folder.strip_suffix("/blobs/uploads") {
            (name, upload_action(method, last, query)?)
        } else {
            let (name, endpoint) = folder.rsplit_once('/')?;
            let action = match (method, endpoint) {
                (&Method::POST, "blobs") if last == "uploads" => upload_action(method, "", query)?,
                (&Method::GET | &Method::HEAD, "blobs") => {
                    let digest = parse_digest(last).ok()?;
                    return Some(Self { name, action: Ok(PushAction::ReadBlob(digest)) });
                }
                (&Method::HEAD, "manifests") => {
                    let reference = Reference::parse(last).ok()?;
                    return Some(Self { name, action: Ok(PushAction::CheckManifest(reference)) });
                }
                (&Method::PUT, "manifests") => Reference::parse(last).map(PushAction::PutManifest),
                (&Method::DELETE, "manifests") => {
                    Reference::parse(last).map(PushAction::DeleteManifest)
                }
                _ => return None,
            };
            (name, action)
        };
        Some(Self { name, action: if is_name(name) { action } else { Err(PushError::Name) } })
    }
}

impl Reference {
    fn parse(text: &str) -> Result<Self, PushError> {
        if text.contains(':') {
            return parse_digest(text).map(Self::Digest);
        }
        if text.len() > MAX_TAG_BYTES || !RecordKind::Docker.rules().is_tag(text) {
            return Err(PushError::Manifest(format!(
                "write its tag with up to {MAX_TAG_BYTES} letters, digits, _ . or -, and begin it with neither . nor -"
            )));
        }
        Ok(Self::Tag(text.to_owned()))
    }
}

fn upload_action(
    method: &Method,
    upload: &str,
    query: &str,
) -> Option<Result<PushAction, PushError>> {
    let digest = parameter(query, "digest").map(|text| parse_digest(&text));
    Some(match (method, digest) {
        (&Method::POST, _) if !upload.is_empty() => return None,
        (&Method::POST, Some(digest)) => digest.map(|digest| PushAction::Finish(None, digest)),
        (&Method::POST, None) => {
            let digest = parameter(query, "mount").and_then(|text| parse_digest(&text).ok());
            let source = parameter(query, "from").filter(|name| is_name(name));
            Ok(PushAction::Begin(digest.zip(source)))
        }
        (&Method::PATCH, _) => upload.parse().map(PushAction::Append),
        (&Method::PUT, digest) => upload.parse().and_then(|upload| {
            Ok(PushAction::Finish(Some(upload), digest.ok_or(PushError::Digest)??))
        }),
        (&Method::GET | &Method::HEAD, _) => upload.parse().map(PushAction::Status),
        (&Method::DELETE, _) => upload.parse().map(PushAction::Cancel),
        _ => return None,
    })
}

fn parse_digest(text: &str) -> Result<Digest, PushError> {
    let digest = text.parse::<Digest>().map_err(|()| PushError::Digest)?;
    let is_valid = matches!(digest.algorithm(), Algorithm::Sha256 | Algorithm::Sha512)
        && digest.to_string() == text;
    if is_valid { Ok(digest) } else { Err(PushError::Digest) }
}

/// Whether clients can pull `name`. They refuse capitals, and a segment that does not end as it begins.
fn is_name(name: &str) -> bool {
    let is_plain = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit();
    let is_segment = |segment: &str| {
        segment.starts_with(is_plain)
            && segment.ends_with(is_plain)
            && segment.chars().all(|char| is_plain(char) || "._-".contains(char))
    };
    name.len() <= MAX_NAME_BYTES && name.split('/').all(is_segment)
}
