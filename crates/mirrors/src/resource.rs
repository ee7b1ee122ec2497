//! [`Resource`]: what a path of a service stands for.
use crate::digest::Digest;
use crate::document::Rewrite;

/// How long a response is used. It overrules `Cache-Control` of the origin and of the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The response never changes, so it is never revalidated.
    Immutable,
    /// The response is revalidated after the origin's `max-age`, or else the route's `ttl`.
    Revalidate,
}

/// How a body is fetched and stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Unchanged, under its URL.
    File,
    /// Stored unchanged under its SHA-256, if the service provides one, so that all URLs with this content share one copy. Use this only if
    /// the service computes digests itself, or a publisher could claim the digest of private content.
    Blob,
    /// The body may travel compressed, and is stored decoded and rewritten. Ranges are ignored.
    Document(Option<Rewrite>),
}

/// Something that a mirror caches.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resource {
    /// How long the response is used.
    pub class: Class,
    /// How the body is fetched.
    pub form: Form,
    /// The `Accept` for the origin: one of a few values, so that all clients share a response.
    pub accept: &'static str,
    /// The expected digest of the body, if the path contains one.
    pub digest: Option<Digest>,
    /// True if the upstream URL can only be found through [lookups](crate::Preset::lookups) in an index.
    pub is_located_by_index: bool,
    /// True if the path pattern is so general that it could match unrelated pages on the server. The route's credentials must not expose
    /// such pages to all clients.
    pub is_guessed: bool,
    /// The scope of the token to request if the upstream service requires authentication.
    pub scope: Option<String>,
}

impl Resource {
    /// The `Accept` value for a resource that has only one representation.
    pub const ANY: &str = "*/*";

    pub(crate) fn new(class: Class, form: Form) -> Self {
        Self {
            class,
            form,
            accept: Self::ANY,
            digest: None,
            is_located_by_index: false,
            is_guessed: false,
            scope: None,
        }
    }

    /// A file that never changes.
    pub(crate) fn package() -> Self {
        Self::new(Class::Immutable, Form::File)
    }

    /// A file that may change, and is signed, hashed or compressed already.
    pub(crate) fn changing_file() -> Self {
        Self::new(Class::Revalidate, Form::File)
    }

    /// A document that may change.
    pub(crate) fn index(rewrite: Option<Rewrite>) -> Self {
        Self::new(Class::Revalidate, Form::Document(rewrite))
    }

    /// How the resource's body is rewritten.
    pub fn rewrite(&self) -> Option<Rewrite> {
        match self.form {
            Form::Document(rewrite) => rewrite,
            Form::File | Form::Blob => None,
        }
    }
}
