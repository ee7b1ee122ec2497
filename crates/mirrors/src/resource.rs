//! [`Resource`]: the caching policy for a path on an upstream service.
use crate::digest::Digest;
use crate::document::Rewrite;

/// The freshness policy for a mirrored response. It overrides the origin's and the client's `Cache-Control`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FreshnessClass {
    /// The response never changes, so it is never revalidated.
    Immutable,
    /// The response is revalidated after the origin's `max-age`, or else the route's `ttl`.
    Revalidate,
}

/// How a body is fetched and stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StorageForm {
    /// The body is stored unchanged, keyed by its URL.
    File,
    /// The body is stored unchanged, keyed by its SHA-256 if the service provides one, so that identical files share one copy. Use this
    /// only if the service computes digests itself. Otherwise, a publisher could read private content by claiming its digest.
    Blob,
    /// The body is fetched and stored compressed, and optionally rewritten in between. `Range` headers are ignored.
    Document(Option<Rewrite>),
}

/// Describes how a mirror fetches, verifies and caches the response for a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    /// Whether the response is immutable or needs revalidation.
    pub class: FreshnessClass,
    /// How the body is fetched.
    pub form: StorageForm,
    /// The `Accept` header to send upstream. It is normalized to a few fixed values, so that different clients share a cached response.
    pub accept: &'static str,
    /// The expected digest of the body, if the path contains one.
    pub digest: Option<Digest>,
    /// True if the upstream URL can only be found through an [index](crate::PackageKind::index_paths).
    pub is_located_by_index: bool,
    /// True if the path only matched a catch-all pattern, such as any HTML file, and so may be an unrelated page on the origin. The node
    /// must not use the operator's credentials to expose such a page to all clients.
    pub is_guessed: bool,
    /// The scope of the token to request if the upstream service requires authentication.
    pub scope: Option<String>,
}

impl Resource {
    /// The `Accept` value for a resource that has only one representation.
    pub const ACCEPT_ANY: &str = "*/*";

    pub(crate) fn new(class: FreshnessClass, form: StorageForm) -> Self {
        Self {
            class,
            form,
            accept: Self::ACCEPT_ANY,
            digest: None,
            is_located_by_index: false,
            is_guessed: false,
            scope: None,
        }
    }

    /// Returns the caching policy for an immutable file.
    pub(crate) fn package() -> Self {
        Self::new(FreshnessClass::Immutable, StorageForm::File)
    }

    /// Returns the caching policy for a mutable file that is stored byte for byte, because it is signed, hashed or already compressed.
    pub(crate) fn mutable_file() -> Self {
        Self::new(FreshnessClass::Revalidate, StorageForm::File)
    }

    /// Returns the caching policy for a mutable index document, which is stored compressed and optionally rewritten.
    pub(crate) fn index(rewrite: Option<Rewrite>) -> Self {
        Self::new(FreshnessClass::Revalidate, StorageForm::Document(rewrite))
    }

    /// Returns how the body is rewritten before it is stored, or `None` if it is not rewritten.
    pub fn rewrite(&self) -> Option<Rewrite> {
        match self.form {
            StorageForm::Document(rewrite) => rewrite,
            StorageForm::File | StorageForm::Blob => None,
        }
    }
}
