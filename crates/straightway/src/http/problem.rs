//! Errors as `application/problem+json` (RFC 9457).
use bytes::Bytes;
use http::header::{
    ALLOW, CACHE_CONTROL, CONNECTION, CONTENT_RANGE, CONTENT_TYPE, HeaderMap, HeaderName,
    RETRY_AFTER, UPGRADE, WWW_AUTHENTICATE,
};
use http::{HeaderValue, Response, StatusCode};
use serde::Serialize;
use straightway_artifacts::KeepError;
use straightway_cache::CacheError;
use straightway_proxy::ranges::unsatisfied_range;

use super::key::KeyError;
use crate::objects::ObjectError;

/// The media type of JSON error responses (RFC 9457).
pub const PROBLEM_JSON: HeaderValue = HeaderValue::from_static("application/problem+json");

/// Maximum length of the error message in a response header, because reverse proxies limit header sizes.
const MAX_MESSAGE_CHARS: usize = 1024;

/// An error response: a status and a sentence that says what to do.
#[derive(Debug, Clone)]
pub struct Problem {
    status: StatusCode,
    detail: String,
    extra_headers: Vec<(HeaderName, HeaderValue)>,
}

#[derive(Serialize)]
struct Document<'a> {
    r#type: &'static str,
    title: &'a str,
    status: u16,
    detail: &'a str,
}

impl Problem {
    /// Creates an error with the given status and message.
    pub fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self { status, detail: detail.into(), extra_headers: Vec::new() }
    }

    /// Appends `fact` to the error message.
    pub(crate) fn append_detail(self, fact: &str) -> Self {
        Self { detail: format!("{}. Besides, {fact}", self.detail), ..self }
    }

    /// Creates a 404 error for a key that has no object.
    pub fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "nothing is stored under this key")
    }

    /// Creates a 412 error for a failed precondition.
    pub fn precondition() -> Self {
        Self::new(
            StatusCode::PRECONDITION_FAILED,
            "a precondition does not hold; look the object up again",
        )
    }

    /// A 401 error with a `Bearer` challenge.
    pub fn unauthorized() -> Self {
        let detail = "this method needs the node's token; send Authorization: Bearer TOKEN, or the token as the password of any user";
        let challenge = HeaderValue::from_static("Bearer realm=\"straightway\"");
        Self::new(StatusCode::UNAUTHORIZED, detail).with(WWW_AUTHENTICATE, challenge)
    }

    /// A 401 error for a read, with both a `Bearer` and a `Basic` challenge. `Basic` makes browsers, git and similar clients send a
    /// password.
    pub(crate) fn login_required() -> Self {
        let detail = "this path needs a token; send Authorization: Bearer TOKEN, or the token as the password of any user";
        let [bearer, basic] = ["Bearer realm=\"straightway\"", "Basic realm=\"straightway\""]
            .map(HeaderValue::from_static);
        Self::new(StatusCode::UNAUTHORIZED, detail)
            .with(WWW_AUTHENTICATE, bearer)
            .with(WWW_AUTHENTICATE, basic)
    }

    /// Creates a 401 error with only a `Basic` challenge. Used for container clients, which would treat a `Bearer` realm as the URL of a
    /// token service.
    pub(crate) fn basic_login_required() -> Self {
        let detail = "this path needs a token; log in with the token as the password of any user";
        let challenge = HeaderValue::from_static("Basic realm=\"straightway\"");
        Self::new(StatusCode::UNAUTHORIZED, detail).with(WWW_AUTHENTICATE, challenge)
    }

    /// Rewords a 401 error for a client that has sent a login.
    pub(crate) fn for_wrong_token(self) -> Self {
        let detail = "the node does not know the token that was sent, which may be mistyped or withdrawn; this request needs a token of the node, so ask its operator for the current one";
        Self { detail: detail.to_owned(), ..self }
    }

    /// Creates a 405 error that lists the methods in `allow`.
    pub fn method(allow: &'static str) -> Self {
        Self::method_among(allow)
    }

    /// Like [`Self::method`], for a list that is made at run time.
    pub(crate) fn method_among(allow: &str) -> Self {
        let mut problem =
            Self::new(StatusCode::METHOD_NOT_ALLOWED, format!("this resource answers {allow}"));
        problem.extra_headers.extend(HeaderValue::from_str(allow).map(|value| (ALLOW, value)));
        problem
    }

    /// Creates a 416 error for a range outside an object of `len` bytes (RFC 9110 §15.5.17).
    pub(super) fn unsatisfiable(len: u64) -> Self {
        let detail = format!("the object has {len} bytes and none of the ranges lies inside it");
        Self::new(StatusCode::RANGE_NOT_SATISFIABLE, detail)
            .with(CONTENT_RANGE, unsatisfied_range(len))
    }

    /// Creates a 426 error that asks the client to upgrade to `protocol` (RFC 9110 §15.5.22).
    pub(crate) fn upgrade_required(protocol: &'static str, detail: &'static str) -> Self {
        Self::new(StatusCode::UPGRADE_REQUIRED, detail)
            .with(UPGRADE, HeaderValue::from_static(protocol))
            .with(CONNECTION, HeaderValue::from_static("Upgrade"))
    }

    /// Creates a 503 error that asks the client to retry after one second.
    pub fn busy(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
            .with(RETRY_AFTER, HeaderValue::from_static("1"))
    }

    /// Converts a cache error into the problem that the client sees.
    pub fn from_cache(error: &CacheError) -> Self {
        let status = match error {
            CacheError::InvalidKey { .. }
            | CacheError::MetadataTooLong { .. }
            | CacheError::LengthMismatch { .. }
            | CacheError::Body { .. } => StatusCode::BAD_REQUEST,
            CacheError::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
            CacheError::PreconditionFailed { .. } => return Self::precondition(),
            CacheError::Range { .. } => StatusCode::RANGE_NOT_SATISFIABLE,
            CacheError::NoSpace { .. } | CacheError::DiskFull { .. } => {
                StatusCode::INSUFFICIENT_STORAGE
            }
            CacheError::TooManyPurges { .. }
            | CacheError::Stalled
            | CacheError::Closed
            | CacheError::Buffer(_) => {
                return Self::busy(error.to_string());
            }
            // The other errors name files and devices, which clients must not see. They are in the log.
            _ => {
                return Self::new(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    "the cache failed; the node's log says why",
                );
            }
        };
        Self::new(status, error.to_string())
    }

    /// Adds a header to the error response.
    #[must_use]
    pub fn with(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.extra_headers.push((name, value));
        self
    }

    /// Copies the error message into the `X-Error-Message` header. Model hub clients display that header, even for a `HEAD` request.
    pub(super) fn with_message_header(mut self) -> Self {
        if self.status == StatusCode::UNAUTHORIZED {
            self.detail.push_str(". For hf, set HF_TOKEN to a token of this node");
        }
        let printable = |char: char| if matches!(char, ' '..='~') { char } else { '?' };
        let message: String = self.detail.chars().take(MAX_MESSAGE_CHARS).map(printable).collect();
        match message.try_into() {
            Ok(value) => self.with(HeaderName::from_static("x-error-message"), value),
            Err(_) => self,
        }
    }

    /// The HTTP status of the error response.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// The value of the response's `Retry-After`.
    pub(super) fn retry_after(&self) -> Option<HeaderValue> {
        self.extra_headers
            .iter()
            .find(|(name, _)| name == RETRY_AFTER)
            .map(|(_, value)| value.clone())
    }

    /// Returns the error message.
    pub(crate) fn into_detail(self) -> String {
        self.detail
    }

    /// Converts the error into a plain text response, for clients that cannot display `application/problem+json`.
    pub(super) fn into_text_response<B: From<Bytes>>(self) -> Response<B> {
        let text = B::from(Bytes::from(self.detail.clone()));
        let plain = self.with(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        plain.into_response::<Bytes>().map(|_| text)
    }

    /// Converts the problem into a response with a JSON problem document.
    pub fn into_response<B: From<Bytes>>(self) -> Response<B> {
        let title = self.status.canonical_reason().unwrap_or("Error");
        let document = Document {
            r#type: "about:blank",
            title,
            status: self.status.as_u16(),
            detail: &self.detail,
        };
        let body = serde_json::to_vec(&document).unwrap_or_default();
        let mut response = Response::new(B::from(Bytes::from(body)));
        *response.status_mut() = self.status;
        let headers: &mut HeaderMap = response.headers_mut();
        headers.insert(CONTENT_TYPE, PROBLEM_JSON);
        // Errors may be temporary, so forbid downstream caches to store them.
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        for (name, value) in self.extra_headers {
            // Send each challenge as a separate `WWW-Authenticate` header, because browsers miss challenges that share a line.
            if name == WWW_AUTHENTICATE {
                headers.append(name, value);
            } else {
                headers.insert(name, value);
            }
        }
        response
    }
}

impl From<ObjectError> for Problem {
    fn from(error: ObjectError) -> Self {
        match error {
            ObjectError::NotFound => Self::not_found(),
            ObjectError::Precondition => Self::precondition(),
            ObjectError::Invalid(reason) => Self::new(StatusCode::BAD_REQUEST, reason),
            ObjectError::Cache(error) => Self::from_cache(&error),
            ObjectError::NoSpace => Self::new(StatusCode::INSUFFICIENT_STORAGE, error.to_string()),
            ObjectError::Relocated
            | ObjectError::Cluster(_)
            | ObjectError::NoBytes
            | ObjectError::KeyIndexRebuilding => Self::busy(error.to_string()),
            ObjectError::SoftPurgeNotSaved(_) => {
                Self::new(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
            }
            ObjectError::Truncated => Self::new(StatusCode::BAD_GATEWAY, error.to_string()),
        }
    }
}

impl From<KeyError> for Problem {
    fn from(error: KeyError) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error.to_string())
    }
}

impl From<KeepError> for Problem {
    fn from(error: KeepError) -> Self {
        match error {
            KeepError::Invalid(reason) => Self::new(StatusCode::BAD_REQUEST, reason),
            KeepError::Forbidden(reason) => Self::new(StatusCode::FORBIDDEN, reason),
            KeepError::NotFound(reason) => Self::new(StatusCode::NOT_FOUND, reason),
            KeepError::Conflict(reason) => Self::new(StatusCode::CONFLICT, reason),
            KeepError::NoSpace(reason) => Self::new(StatusCode::INSUFFICIENT_STORAGE, reason),
            KeepError::Cache(error) => ObjectError::from(error).into(),
            KeepError::Cluster(error) => ObjectError::from(error).into(),
            KeepError::Push(error) => Self::new(error.status(), error.to_string()),
            KeepError::Transfer(error) => Self::new(error.status(), error.to_string()),
            KeepError::SoftPurgeNotPersisted(error) => ObjectError::SoftPurgeNotSaved(error).into(),
            KeepError::Ledger(_) if error.is_out_of_space() => {
                Self::new(StatusCode::INSUFFICIENT_STORAGE, error.to_string())
            }
            KeepError::Ledger(_) => Self::new(StatusCode::CONFLICT, error.to_string()),
            KeepError::Busy(_)
            | KeepError::MemberUnreachable(_)
            | KeepError::Inventory(_)
            | KeepError::NewerLedger
            | KeepError::LedgerMissing => Self::busy(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use straightway_cluster::ClusterError;

    use super::*;

    #[test]
    fn client_errors_explain_themselves_and_server_errors_hide_paths() {
        let too_large = Problem::from_cache(&CacheError::TooLarge { len: 9, limit: 4 });
        assert_eq!(too_large.status(), StatusCode::PAYLOAD_TOO_LARGE);
        assert!(too_large.detail.contains('9') && too_large.detail.contains('4'));
        let io = CacheError::Io {
            what: "reading",
            path: "/secret".into(),
            source: std::io::ErrorKind::Other.into(),
        };
        let hidden = Problem::from_cache(&io);
        assert_eq!(hidden.status(), StatusCode::INTERNAL_SERVER_ERROR);
        assert!(!hidden.detail.contains("secret"));
        assert_eq!(
            Problem::from_cache(&CacheError::NoSpace { len: 1 }).status(),
            StatusCode::INSUFFICIENT_STORAGE
        );
    }

    #[test]
    fn the_document_names_status_and_title() {
        let response: Response<Bytes> = Problem::method("GET, HEAD").into_response();
        assert_eq!(response.headers()[ALLOW], "GET, HEAD");
        let json: serde_json::Value = serde_json::from_slice(response.body()).unwrap();
        assert_eq!(json["status"], 405);
        assert_eq!(json["title"], "Method Not Allowed");
    }

    #[test]
    fn errors_of_objects_say_whether_to_send_the_request_again() {
        let refused = ClusterError::Config { what: "the key is too long".into() };
        for (error, status) in [
            (ObjectError::NotFound, 404),
            (ObjectError::Precondition, 412),
            (ObjectError::from(refused), 400),
            (ObjectError::from(ClusterError::Busy { what: "the queue of readers" }), 503),
            (ObjectError::Relocated, 503),
            (ObjectError::NoBytes, 503),
            (ObjectError::NoSpace, 507),
            (CacheError::NoSpace { len: 1 }.into(), 507),
        ] {
            let text = error.to_string();
            let problem = Problem::from(error);
            assert_eq!((problem.status().as_u16(), problem.detail), (status, text));
        }
    }
}
