//! Evaluates the preconditions of a write, for both standalone nodes and clusters.
use http::HeaderMap;
use http::header::{IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use straightway_cache::ObjectMeta;

use super::ObjectError;
use crate::validators::conditional::{self, Action, Current, Outcome};
use crate::validators::etag;

/// The preconditions of a write request: `If-Match`, `If-None-Match` and `If-Unmodified-Since`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteCondition<'a>(Option<&'a HeaderMap>);

impl<'a> WriteCondition<'a> {
    /// Extracts the preconditions from a request's headers.
    pub(crate) fn from_headers(headers: &'a HeaderMap) -> Self {
        let names = [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE];
        Self(names.iter().any(|name| headers.contains_key(name)).then_some(headers))
    }

    /// Whether the write is unconditional, so that the stored object need not be looked up.
    pub(super) fn is_unconditional(self) -> bool {
        self.0.is_none()
    }

    /// Evaluates the preconditions against the `stored_meta` object, which is `None` if the key does not exist. The caller must ensure that
    /// the object is not replaced between this check and the write.
    ///
    /// # Errors
    /// Returns [`ObjectError::Precondition`] if a precondition fails.
    pub(super) fn evaluate(self, stored_meta: Option<&ObjectMeta>) -> Result<(), ObjectError> {
        let Some(headers) = self.0 else { return Ok(()) };
        let tag = stored_meta.map(etag::of);
        let validators = stored_meta.zip(tag.as_ref()).map(|(meta, tag)| Current {
            etag: tag.as_bytes(),
            last_modified_ms: meta.last_modified_ms,
        });
        match conditional::evaluate(Action::Change, headers, validators) {
            Outcome::Proceed => Ok(()),
            Outcome::NotModified | Outcome::Failed => Err(ObjectError::Precondition),
        }
    }
}
