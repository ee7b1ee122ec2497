//! [`Resource`]: what a path of a service stands for.
use crate::digest::Digest;
use crate::document::Rewrite;

/// How long a response is used. It overrules `Cache-Control` of the origin and of the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// The response is never asked for again.
    Immutable,
    /// The response is revalidated after the origin's `max-age`, or else the route's `ttl`.
    Revalidate,
}

/// How a body is fetched and stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// Unchanged, under its URL.
    File,
    /// Unchanged, and under its SHA-256 if the service names one, so that all its URLs share it. Only for a service that computes
    /// digests itself: otherwise a publisher could claim the digest of private content.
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
    /// The digest that its path promises.
    pub digest: Option<Digest>,
    /// Whether only the [lookups](crate::Preset::lookups) tell its URL.
    pub is_located_by_index: bool,
    /// Whether any other page of the server could have such a path. The route's credentials must not open those to all clients.
    pub is_guessed: bool,
    /// What a token must allow, if the service wants the node to log in.
    pub scope: Option<String>,
}

impl Resource {
    /// The `Accept` of a resource that has one form.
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
