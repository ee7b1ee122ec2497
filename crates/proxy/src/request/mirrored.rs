//! The state of a mirror's cache requests, and the internal headers that describe cached files.
use std::sync::Arc;

use http::header::{ACCEPT_ENCODING, AUTHORIZATION, ETAG};
use http::{HeaderMap, HeaderName, HeaderValue};
use straightway_mirrors::{Digest, FreshnessClass, Hasher, IndexEntry, Resource, StorageForm};
use tokio::sync::OnceCell;

use crate::route::LocatedResource;

/// The header with the digest that the origin promises for the body.
pub(crate) const DIGEST_HEADER: HeaderName = HeaderName::from_static("straightway-digest");
/// Internal header with the SHA-256 that a body had when it arrived, if its [`DIGEST_HEADER`] is not verifiable. Later checks use it.
pub(crate) const COMPUTED_DIGEST_HEADER: HeaderName =
    HeaderName::from_static("straightway-computed-digest");
/// Internal header with the file's length, on a name entry (a bodiless response that points to a shared body).
pub(crate) const LENGTH_HEADER: HeaderName = HeaderName::from_static("straightway-length");
/// Internal header that records a successful digest check.
///
/// For a sliced body, the value is a timestamp in milliseconds, and the check covers the slices stored up to that time. For an unsliced
/// body, and in responses to members, the value holds the verified checksums ([`VerifiedChecksums`](crate::checksums::VerifiedChecksums)).
///
/// Both formats use one header name, because earlier releases hide only the internal headers that they know from clients.
pub(crate) const VERIFIED_HEADER: HeaderName = HeaderName::from_static("straightway-verified");
/// Internal header with a fingerprint of the origin's response: its `ETag`, or else its length.
///
/// A body shared between users is served only after the origin has accepted the client's request. A 200 alone is not enough, because login
/// pages return 200 too. So if the origin states no digest, its response must have the same fingerprint as the cached body. Imported bodies
/// are exempt.
pub(crate) const WITNESS_HEADER: HeaderName = HeaderName::from_static("straightway-witness");
/// Precedes the fingerprint of a name entry whose digest may be none, so that it opens no imported body either.
pub(crate) const UNCONFIRMED_PREFIX: &[u8] = b"unconfirmed ";
/// Internal header that marks an entry as imported from a bundle or folder. All clients of its mirror may read it.
///
/// An import cannot be recognized just by its lack of an origin fingerprint ([`WITNESS_HEADER`]), because bodies fetched by an early
/// release lack one too.
pub(crate) const IMPORTED_HEADER: HeaderName = HeaderName::from_static("straightway-imported");
/// Internal header that marks an entry as a part of an own version. The ledger knows that only once the publication has succeeded.
pub(crate) const OWN_HEADER: HeaderName = HeaderName::from_static("straightway-own");
/// Internal header that lets the node fall back to a file's last fully cached version during an outage. It holds that version's headers,
/// one `NAME:VALUE` per line. It is set when a newer version is known but its body is not cached yet.
pub(crate) const FORMER_VERSION_HEADER: HeaderName = HeaderName::from_static("straightway-former");
/// Request header stating that the requester verifies the returned range itself. After a digest mismatch, ordinary range requests for the
/// file are refused. Requests with this header are still served.
pub(crate) const REQUESTER_VERIFIES_HEADER: HeaderName =
    HeaderName::from_static("straightway-compared");
/// Request header that tells another member to serve only digest-verified slices. Earlier releases ignore it.
pub(crate) const ONLY_VERIFIED_HEADER: HeaderName =
    HeaderName::from_static("straightway-only-verified");
/// Request header that tells another member which of the resource's cache entries ([`MirrorStep`]) is wanted.
const STEP_HEADER: HeaderName = HeaderName::from_static("straightway-step");
/// Request header that tells another member the `ETag` of the wanted body.
const VERSION_HEADER: HeaderName = HeaderName::from_static("straightway-version");
/// Request header that carries [`SharedBodyId::versioned_path`] to another member.
const VERSIONED_PATH_HEADER: HeaderName = HeaderName::from_static("straightway-versioned-path");
/// Request header that carries [`SharedBodyId::is_beside_kept`] to another member. Earlier releases ignore it, and do not store the body.
const BESIDE_KEPT_HEADER: HeaderName = HeaderName::from_static("straightway-beside-kept");
/// Request header that carries the file's index entry ([`FileListing`](crate::route::FileListing)) to another member.
const LISTING_HEADER: HeaderName = HeaderName::from_static("straightway-listing");

/// One request that a mirror makes of the cache, on behalf of a client.
#[derive(Debug, Clone)]
pub(crate) struct MirrorRequest {
    pub(crate) located: Arc<LocatedResource>,
    pub(crate) step: MirrorStep,
    /// The client's `Authorization` value. The cache request does not carry it as a header, because it is hashed into the cache key
    /// instead. For a body that users share, an earlier request has already checked it.
    pub(crate) credentials: Option<HeaderValue>,
    /// The file's entry in the origin's index, looked up on first use.
    pub(crate) index_entry: Arc<OnceCell<IndexEntry>>,
}

/// The cache entry that a mirror requests. A resource is stored either as one entry, or as a name entry that points to a separate body.
#[derive(Debug, Clone)]
pub(crate) enum MirrorStep {
    /// The headers and the body, as one cache entry.
    Whole,
    /// The *name entry*: a bodiless response that points to a shared body, and proves that these credentials may read it.
    Name,
    /// The body that a [`Self::Name`] entry points to. Several URLs and users may share it.
    Body(SharedBodyId),
}

/// Whether two responses with the same digest may share a body. True if their origin fingerprints ([`WITNESS_HEADER`]) are equal, or if
/// either response was imported.
pub(crate) fn witnesses_agree(headers: &HeaderMap, other_headers: &HeaderMap) -> bool {
    headers.get(WITNESS_HEADER) == other_headers.get(WITNESS_HEADER)
        || headers.contains_key(IMPORTED_HEADER)
        || other_headers.contains_key(IMPORTED_HEADER)
}

/// Whether a client may read the shared body with the headers `body_headers`. `name_headers` holds the headers of the origin's response to
/// that client.
///
/// If `name_headers` has a fingerprint ([`WITNESS_HEADER`]), the body's fingerprint must be equal, unless either response was imported
/// and the name has no [`UNCONFIRMED_PREFIX`]. Digests are not compared here.
pub(crate) fn name_grants_access(name_headers: &HeaderMap, body_headers: &HeaderMap) -> bool {
    let Some(witness) = name_headers.get(WITNESS_HEADER) else { return true };
    match witness.as_bytes().strip_prefix(UNCONFIRMED_PREFIX) {
        Some(etag) => body_headers.get(WITNESS_HEADER).is_some_and(|stored| stored == etag),
        None => witnesses_agree(name_headers, body_headers),
    }
}

/// Whether a shared body seems to come from an import, at least in part.
///
/// True if the body has the [`IMPORTED_HEADER`] header. Earlier releases did not set that header, so this is also true if the body lacks
/// [`WITNESS_HEADER`], which is set on bodies fetched from an origin.
pub(crate) fn seems_imported(body_headers: &HeaderMap) -> bool {
    body_headers.contains_key(IMPORTED_HEADER) || !body_headers.contains_key(WITNESS_HEADER)
}

/// Identifies a body that several users share. The value is built only from the origin's response to a request with the client's own
/// credentials. A client therefore cannot read the body just by knowing its digest.
#[derive(Debug, Clone)]
pub(crate) struct SharedBodyId {
    /// The body's strong `ETag`. It is made from the digest, if there is one.
    pub(crate) etag: HeaderValue,
    pub(crate) digest: Option<Digest>,
    pub(crate) len: Option<u64>,
    /// A route-relative path that identifies this exact version of the file, and so stays valid when the branch moves to another commit.
    pub(crate) versioned_path: Option<String>,
    /// Whether other bytes are kept for the URL, so that the key has [`BESIDE_KEPT_MARK`](crate::key::BESIDE_KEPT_MARK).
    pub(crate) is_beside_kept: bool,
}

impl SharedBodyId {
    /// Reads the body's identity from the headers of a [`MirrorStep::Name`] response. Returns `None` without a strong `ETag`, in which case
    /// the body cannot be shared.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        Self::with_etag(
            headers.get(ETAG).filter(|etag| etag.as_bytes().starts_with(b"\""))?,
            headers,
        )
    }

    fn with_etag(etag: &HeaderValue, headers: &HeaderMap) -> Option<Self> {
        let etag = HeaderValue::from_bytes(etag.as_bytes()).ok()?;
        let digest = parse_header(headers, &DIGEST_HEADER);
        let len = parse_header(headers, &LENGTH_HEADER);
        Some(Self { etag, digest, len, versioned_path: None, is_beside_kept: false })
    }

    /// Sets the digest and length headers in `headers`, for the values that are known.
    pub(crate) fn write_headers(&self, headers: &mut HeaderMap) {
        if let Some(digest) = &self.digest {
            set_header(headers, DIGEST_HEADER, digest.to_string());
        }
        headers.extend(self.len.map(|len| (LENGTH_HEADER, len.into())));
    }
}

impl MirrorRequest {
    /// The mirror's classification of the requested resource, such as how it is stored and whether it can change.
    pub(crate) fn resource(&self) -> &Resource {
        &self.located.resource
    }

    /// How the resource's body is fetched and stored.
    pub(crate) fn form(&self) -> StorageForm {
        self.located.resource.form
    }

    /// The resource's freshness policy.
    pub(crate) fn class(&self) -> FreshnessClass {
        self.located.resource.class
    }

    /// The resource's normalized path, relative to the upstream base path.
    pub(crate) fn path(&self) -> &str {
        &self.located.place.path
    }

    /// The resource's host, if it is not the route's origin.
    pub(crate) fn host(&self) -> Option<&str> {
        self.located.place.host.as_deref()
    }

    /// The resource's cache key, without a `#` suffix.
    pub(crate) fn key(&self) -> &str {
        &self.located.target.key
    }

    /// The [key of the blob](LocatedResource::blob_key) with `digest`.
    pub(crate) fn blob_key(&self, digest: Option<&Digest>) -> Option<String> {
        self.located.blob_key(digest?)
    }

    /// Whether the response is private to the client's credentials. False for anonymous requests and for bodies shared between users.
    pub(crate) fn is_private(&self) -> bool {
        self.credentials.is_some() && !matches!(self.step, MirrorStep::Body(_))
    }

    /// Whether the origin's index requires credentials to be sent to the file's download URL, even on another host.
    pub(crate) fn link_needs_credentials(&self) -> bool {
        self.index_entry.get().is_some_and(|entry| entry.needs_login)
    }

    /// The same request from a client without a login, for which the index may have another entry.
    pub(crate) fn without_login(&self) -> Self {
        Self { credentials: None, index_entry: Arc::default(), ..self.clone() }
    }

    /// Adds the headers from which another cluster member can reconstruct this request.
    pub(crate) fn add_member_headers(&self, headers: &mut HeaderMap) {
        let step = match &self.step {
            MirrorStep::Whole if self.located.resource.form == StorageForm::Document(None) => {
                "unchanged"
            }
            MirrorStep::Whole => "whole",
            MirrorStep::Name => "name",
            MirrorStep::Body(name) => {
                headers.insert(VERSION_HEADER, name.etag.clone());
                name.write_headers(headers);
                if let Some(path) = name.versioned_path.clone() {
                    set_header(headers, VERSIONED_PATH_HEADER, path);
                }
                if name.is_beside_kept {
                    headers.insert(BESIDE_KEPT_HEADER, HeaderValue::from_static("1"));
                }
                "body"
            }
        };
        headers.insert(STEP_HEADER, HeaderValue::from_static(step));
        // An earlier release omits this, and so gets text.
        if matches!(self.form(), StorageForm::Document(_)) {
            headers.entry(ACCEPT_ENCODING).or_insert(HeaderValue::from_static("gzip"));
        }
        if let Some(Ok(listing)) = self.located.listing.as_ref().map(serde_json::to_string) {
            set_header(headers, LISTING_HEADER, listing);
        }
        headers.extend(self.credentials.clone().map(|credentials| (AUTHORIZATION, credentials)));
    }
}

impl MirrorStep {
    /// The expected digest, if this is a request for a shared body whose digest is known.
    pub(crate) fn digest(&self) -> Option<&Digest> {
        match self {
            Self::Body(name) => name.digest.as_ref(),
            Self::Whole | Self::Name => None,
        }
    }

    /// Reads from another member's request headers which cache entry it wants. If the member sent the file's index entry, stores that in
    /// `located`. If the member wants the document unchanged, turns off link rewriting in `located`.
    pub(crate) fn from_member_headers(
        headers: &HeaderMap,
        located: &mut LocatedResource,
    ) -> Option<Self> {
        if let Some(Ok(listing)) =
            headers.get(LISTING_HEADER).map(|value| serde_json::from_slice(value.as_bytes()))
        {
            located.set_listing(listing);
        }
        match headers.get(STEP_HEADER)?.as_bytes() {
            b"unchanged" => {
                located.resource.form = StorageForm::Document(None);
                Some(Self::Whole)
            }
            b"whole" => Some(Self::Whole),
            b"name" => Some(Self::Name),
            b"body" => Some(Self::Body(SharedBodyId {
                versioned_path: parse_header(headers, &VERSIONED_PATH_HEADER),
                is_beside_kept: headers.contains_key(BESIDE_KEPT_HEADER),
                ..SharedBodyId::with_etag(headers.get(VERSION_HEADER)?, headers)?
            })),
            _ => None,
        }
    }
}

/// Creates a hasher that verifies a whole body against the digest in `headers`. Returns `None` if there is no usable digest.
pub(crate) fn hasher(headers: &HeaderMap, len: Option<u64>) -> Option<Box<Hasher>> {
    let digest = digest_to_check(headers)?;
    let stated_len = || parse_header(headers, &LENGTH_HEADER);
    if !digest.is_verifiable() {
        return Some(Box::new(Hasher::for_length(stated_len().or(len))));
    }
    digest.hasher(len.or_else(stated_len)).map(Box::new)
}

/// The digest that the body with these `headers` must have.
pub(crate) fn digest_to_check(headers: &HeaderMap) -> Option<Digest> {
    parse_header(headers, &COMPUTED_DIGEST_HEADER).or_else(|| parse_header(headers, &DIGEST_HEADER))
}

/// Whether `headers` are those of a hub's file that has only a Xet hash.
pub(crate) fn has_only_xet_hash(headers: &HeaderMap) -> bool {
    headers.get(DIGEST_HEADER).is_some_and(|digest| digest.as_bytes().starts_with(b"xet:"))
}

/// Sets the header `name` to `text`. Does nothing if `text` is not a valid header value.
pub(crate) fn set_header(headers: &mut HeaderMap, name: HeaderName, text: String) {
    if let Ok(value) = text.into_bytes().try_into() {
        headers.insert(name, value);
    }
}

/// Parses the value of the header `name`. Returns `None` if the header is missing or invalid.
pub(crate) fn parse_header<T: std::str::FromStr>(
    headers: &HeaderMap,
    name: &HeaderName,
) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(name: HeaderName, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_static(value))])
    }

    #[test]
    fn a_download_seems_imported_once_an_import_has_mended_it() {
        let mut body = head(WITNESS_HEADER, "a");
        assert!(!seems_imported(&body));
        body.extend(head(IMPORTED_HEADER, "1"));
        assert!(seems_imported(&body));
        assert!(seems_imported(&HeaderMap::new()));
    }

    #[test]
    fn a_witness_leads_only_to_its_own_bytes_and_to_imported_ones() {
        let witnessed = head(WITNESS_HEADER, "a");
        assert!(witnesses_agree(&witnessed, &witnessed));
        assert!(witnesses_agree(&witnessed, &head(IMPORTED_HEADER, "1")));
        assert!(!witnesses_agree(&witnessed, &head(WITNESS_HEADER, "b")));
        assert!(!witnesses_agree(&witnessed, &HeaderMap::new()));
    }
}
