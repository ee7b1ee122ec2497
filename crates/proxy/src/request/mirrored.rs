//! What a request of a mirror carries besides its fields, and the fields in which the node describes files to itself.
use std::sync::Arc;

use http::header::{AUTHORIZATION, ETAG};
use http::{HeaderMap, HeaderName, HeaderValue};
use straightway_mirrors::{Digest, Entry, Form, Hasher};
use tokio::sync::OnceCell;

use crate::route::LocatedResource;

/// The header with the digest that the origin promises for the body.
pub(crate) const DIGEST: HeaderName = HeaderName::from_static("straightway-digest");
/// The header with the length of the body that a name stands for.
pub(crate) const LENGTH: HeaderName = HeaderName::from_static("straightway-length");
/// On the head of a sliced body: the slices that were stored until this time, in milliseconds, have the promised digest together.
///
/// On the head of a body in one object, and in a response to a member: the [`RightSums`](crate::checksums::RightSums). They share the
/// field because earlier versions remove it, and would pass any other one on to clients.
pub(crate) const VERIFIED: HeaderName = HeaderName::from_static("straightway-verified");
/// The header with the origin's own identification of a body: its `ETag`, or else its length. A name has it if the
/// origin's message lacked the digest, and then gives access only to a body with the same value, or an imported one. A
/// 200 alone proves nothing, because login pages have it too.
pub(crate) const WITNESS: HeaderName = HeaderName::from_static("straightway-witness");
/// Marks a shared body from a bundle or a folder, which is open to all clients. The lack of a witness does not prove
/// that: the first release with mirrors has stored none.
pub(crate) const IMPORTED: HeaderName = HeaderName::from_static("straightway-imported");
/// On a name whose body was not stored when it was made: each field of the last name whose body was, as `NAME:VALUE`.
pub(crate) const FORMER: HeaderName = HeaderName::from_static("straightway-former");
/// In a request for a range: its bytes are compared with those of a verified download, or are a slice for a member that checks its own
/// client. So an earlier wrong digest does not matter.
pub(crate) const COMPARED: HeaderName = HeaderName::from_static("straightway-compared");
/// In a request to another member: only verified slices may answer it. Earlier versions ignore that.
pub(crate) const ONLY_VERIFIED: HeaderName = HeaderName::from_static("straightway-only-verified");
/// In a request to another member: the [`MirrorStep`].
const STEP: HeaderName = HeaderName::from_static("straightway-step");
/// In a request to another member: the `ETag` of the [`BodyName`].
const VERSION: HeaderName = HeaderName::from_static("straightway-version");
/// In a request to another member: [`BodyName::versioned_path`].
const VERSIONED_PATH: HeaderName = HeaderName::from_static("straightway-versioned-path");
/// In a request to another member: the [`FileListing`](crate::route::FileListing).
const LISTING: HeaderName = HeaderName::from_static("straightway-listing");

/// One request that a mirror makes of the cache, on behalf of a client.
#[derive(Debug, Clone)]
pub(crate) struct MirrorRequest {
    pub(crate) located: Arc<LocatedResource>,
    pub(crate) step: MirrorStep,
    /// The client's `Authorization`. It is not among the fields: the key holds it instead, or a name has shown the right to read.
    pub(crate) credentials: Option<HeaderValue>,
    /// What the origin's index says about the file, once that was needed.
    pub(crate) listed: Arc<OnceCell<Entry>>,
}

/// The part of a resource that a mirror requests from the cache.
#[derive(Debug, Clone)]
pub(crate) enum MirrorStep {
    /// The head with its body.
    Whole,
    /// The head alone, which says that these credentials may read a certain body.
    Name,
    /// The body that a name identifies, which other names may share.
    Body(BodyName),
}

/// Whether two heads with one digest may lead to each other's bytes.
pub(crate) fn witnesses_agree(one: &HeaderMap, other: &HeaderMap) -> bool {
    one.get(WITNESS) == other.get(WITNESS)
        || one.contains_key(IMPORTED)
        || other.contains_key(IMPORTED)
}

/// Whether a name proves the right to the bytes of a body with its digest.
pub(crate) fn name_opens(named: &HeaderMap, body: &HeaderMap) -> bool {
    !named.contains_key(WITNESS) || witnesses_agree(named, body)
}

/// Whether a shared body has come from an import, at least in part. The imports of earlier releases have no mark, but each body that an
/// origin has sent has a witness.
pub(crate) fn seems_imported(body: &HeaderMap) -> bool {
    body.contains_key(IMPORTED) || !body.contains_key(WITNESS)
}

/// Identifies a body. Only the origin's answer to a client's own credentials makes one, so a digest is no password.
#[derive(Debug, Clone)]
pub(crate) struct BodyName {
    /// The body's strong `ETag`. It is made from the digest, if there is one.
    pub(crate) etag: HeaderValue,
    pub(crate) digest: Option<Digest>,
    pub(crate) len: Option<u64>,
    /// The path, relative to the mirror's route, that still leads to this body after its branch has moved.
    pub(crate) versioned_path: Option<String>,
}

impl BodyName {
    /// The name in the response to [`MirrorStep::Name`]. `None`: nothing identifies the body, so it cannot be shared.
    pub(crate) fn of(fields: &HeaderMap) -> Option<Self> {
        Self::with(fields.get(ETAG).filter(|tag| tag.as_bytes().starts_with(b"\""))?, fields)
    }

    fn with(etag: &HeaderValue, fields: &HeaderMap) -> Option<Self> {
        let etag = HeaderValue::from_bytes(etag.as_bytes()).ok()?;
        let digest = parsed(fields, &DIGEST);
        let len = parsed(fields, &LENGTH);
        Some(Self { etag, digest, len, versioned_path: None })
    }

    /// Adds the fields with the body's digest and length.
    pub(crate) fn describe(&self, fields: &mut HeaderMap) {
        if let Some(digest) = &self.digest {
            set(fields, DIGEST, digest.to_string());
        }
        fields.extend(self.len.map(|len| (LENGTH, len.into())));
    }
}

impl MirrorRequest {
    /// Whether the response is for these credentials alone.
    pub(crate) fn is_personal(&self) -> bool {
        self.credentials.is_some() && !matches!(self.step, MirrorStep::Body(_))
    }

    /// Whether the origin's index wants its login sent to the link of the file, wherever that leads.
    pub(crate) fn is_login_linked(&self) -> bool {
        self.listed.get().is_some_and(|entry| entry.needs_login)
    }

    /// Adds the fields that describe this step to a request for another member.
    pub(crate) fn tell_member(&self, fields: &mut HeaderMap) {
        let step = match &self.step {
            MirrorStep::Whole if self.located.resource.form == Form::Document(None) => "unchanged",
            MirrorStep::Whole => "whole",
            MirrorStep::Name => "name",
            MirrorStep::Body(name) => {
                fields.insert(VERSION, name.etag.clone());
                name.describe(fields);
                if let Some(path) = name.versioned_path.clone() {
                    set(fields, VERSIONED_PATH, path);
                }
                "body"
            }
        };
        fields.insert(STEP, HeaderValue::from_static(step));
        if let Some(Ok(listing)) = self.located.listing.as_ref().map(serde_json::to_string) {
            set(fields, LISTING, listing);
        }
        fields.extend(self.credentials.clone().map(|credentials| (AUTHORIZATION, credentials)));
    }
}

impl MirrorStep {
    /// The digest of the body that a name has led to.
    pub(crate) fn digest(&self) -> Option<&Digest> {
        match self {
            Self::Body(name) => name.digest.as_ref(),
            Self::Whole | Self::Name => None,
        }
    }

    /// Parses the step that another member asks for. That member may want a document without its rewriting.
    pub(crate) fn of_member(fields: &HeaderMap, located: &mut LocatedResource) -> Option<Self> {
        if let Some(Ok(listing)) =
            fields.get(LISTING).map(|value| serde_json::from_slice(value.as_bytes()))
        {
            located.set_listing(listing);
        }
        match fields.get(STEP)?.as_bytes() {
            b"unchanged" => {
                located.resource.form = Form::Document(None);
                Some(Self::Whole)
            }
            b"whole" => Some(Self::Whole),
            b"name" => Some(Self::Name),
            b"body" => Some(Self::Body(BodyName {
                versioned_path: parsed(fields, &VERSIONED_PATH),
                ..BodyName::with(fields.get(VERSION)?, fields)?
            })),
            _ => None,
        }
    }
}

/// Begins to check the whole body of a mirror's response with these fields. `None`: no digest is promised.
pub(crate) fn hasher(fields: &HeaderMap, len: Option<u64>) -> Option<Box<Hasher>> {
    parsed::<Digest>(fields, &DIGEST)?.hasher(len.or_else(|| parsed(fields, &LENGTH))).map(Box::new)
}

/// Replaces a field by a text that the node has made.
pub(crate) fn set(fields: &mut HeaderMap, name: HeaderName, text: String) {
    if let Ok(value) = text.try_into() {
        fields.insert(name, value);
    }
}

/// Parses the value of a field. `None` if it is missing or invalid.
pub(crate) fn parsed<T: std::str::FromStr>(fields: &HeaderMap, name: &HeaderName) -> Option<T> {
    fields.get(name)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(name: HeaderName, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_static(value))])
    }

    #[test]
    fn a_download_seems_imported_once_an_import_has_mended_it() {
        let mut body = head(WITNESS, "a");
        assert!(!seems_imported(&body));
        body.extend(head(IMPORTED, "1"));
        assert!(seems_imported(&body));
        assert!(seems_imported(&HeaderMap::new()));
    }

    #[test]
    fn a_witness_leads_only_to_its_own_bytes_and_to_imported_ones() {
        let witnessed = head(WITNESS, "a");
        assert!(witnesses_agree(&witnessed, &witnessed));
        assert!(witnesses_agree(&witnessed, &head(IMPORTED, "1")));
        assert!(!witnesses_agree(&witnessed, &head(WITNESS, "b")));
        assert!(!witnesses_agree(&witnessed, &HeaderMap::new()));
    }
}
