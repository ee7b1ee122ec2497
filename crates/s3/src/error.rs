//! [`S3Error`]: a refusal in the form that clients of S3 understand.
use std::borrow::Cow;

use http::header::{ALLOW, CONTENT_RANGE, RETRY_AFTER};
use http::{HeaderValue, Response, StatusCode};

use crate::xml::XmlDocument;

/// The response to a request that fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct S3Error {
    /// The S3 error code, by which clients decide whether to retry.
    pub code: ErrorCode,
    message: Cow<'static, str>,
    object_bytes: Option<u64>,
    retry_after: Option<HeaderValue>,
}

/// The S3 error codes. Each variant's name is the code that is sent to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCode {
    /// The client may not do this, or its signed URL has expired.
    AccessDenied,
    /// The access key ID is not the name of any of the node's tokens.
    InvalidAccessKeyId,
    /// The secret is wrong, or the request has changed since it was signed.
    SignatureDoesNotMatch,
    /// The clocks of the client and the node differ too much.
    RequestTimeTooSkewed,
    /// The signature in the header cannot be read.
    AuthorizationHeaderMalformed,
    /// The signature in the URL cannot be read.
    AuthorizationQueryParametersError,
    /// A parameter has a wrong value.
    InvalidArgument,
    /// The request is invalid, and no more specific code applies.
    InvalidRequest,
    /// The percent-decoded path or query is not valid UTF-8.
    InvalidURI,
    /// The key is longer than S3 allows.
    KeyTooLongError,
    /// No mirror has the requested bucket name.
    NoSuchBucket,
    /// There is no such file.
    NoSuchKey,
    /// The bucket has no Object Lock configuration.
    ObjectLockConfigurationNotFoundError,
    /// S3 has no such method.
    MethodNotAllowed,
    /// A precondition, such as `If-Match`, is not met.
    PreconditionFailed,
    /// The range lies outside the file. See [`S3Error::invalid_range`].
    InvalidRange,
    /// The requested `partNumber` does not exist. Every file has only part 1.
    InvalidPartNumber,
    /// The node does not support this S3 operation.
    NotImplemented,
    /// The origin or the cluster is failing, or the node is shutting down. Clients retry.
    ServiceUnavailable,
    /// The client has reached a rate limit. It tries again more slowly.
    SlowDown,
}

impl S3Error {
    /// An error with a message, which clients show to their users.
    pub fn new(code: ErrorCode, message: impl Into<Cow<'static, str>>) -> Self {
        Self { code, message: message.into(), object_bytes: None, retry_after: None }
    }

    /// Creates the error for an unsatisfiable range in a file of `object_bytes` bytes. The response includes that size, which the AWS
    /// Common Runtime uses to detect empty files.
    pub fn invalid_range(object_bytes: u64) -> Self {
        let message = format!("the range lies outside the file, which has {object_bytes} bytes");
        Self { object_bytes: Some(object_bytes), ..Self::new(ErrorCode::InvalidRange, message) }
    }

    /// Sets the `Retry-After` header of the error response.
    #[must_use]
    pub fn with_retry_after(self, retry_after: Option<HeaderValue>) -> Self {
        Self { retry_after, ..self }
    }

    /// Converts the error to an XML response. The HTTP server omits the body for `HEAD` requests.
    pub fn into_response(self) -> Response<String> {
        let mut xml = XmlDocument::new("Error", "");
        xml.field("Code", &format!("{:?}", self.code));
        xml.field("Message", &self.message.replace(char::is_control, " "));
        if let Some(bytes) = self.object_bytes {
            xml.field("ActualObjectSize", &bytes.to_string());
        }
        let mut response = xml.into_response();
        *response.status_mut() = self.code.status();
        let range = self.object_bytes.and_then(|bytes| format!("bytes */{bytes}").try_into().ok());
        response.headers_mut().extend(range.map(|range| (CONTENT_RANGE, range)));
        response.headers_mut().extend(self.retry_after.map(|value| (RETRY_AFTER, value)));
        if self.code == ErrorCode::MethodNotAllowed {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        }
        response
    }

    pub(crate) fn invalid_argument(message: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorCode::InvalidArgument, message)
    }
}

impl ErrorCode {
    fn status(self) -> StatusCode {
        match self {
            Self::AccessDenied
            | Self::InvalidAccessKeyId
            | Self::SignatureDoesNotMatch
            | Self::RequestTimeTooSkewed => StatusCode::FORBIDDEN,
            Self::AuthorizationHeaderMalformed
            | Self::AuthorizationQueryParametersError
            | Self::InvalidArgument
            | Self::InvalidRequest
            | Self::InvalidURI
            | Self::KeyTooLongError => StatusCode::BAD_REQUEST,
            Self::NoSuchBucket | Self::NoSuchKey | Self::ObjectLockConfigurationNotFoundError => {
                StatusCode::NOT_FOUND
            }
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::PreconditionFailed => StatusCode::PRECONDITION_FAILED,
            Self::InvalidRange | Self::InvalidPartNumber => StatusCode::RANGE_NOT_SATISFIABLE,
            Self::NotImplemented => StatusCode::NOT_IMPLEMENTED,
            Self::ServiceUnavailable | Self::SlowDown => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}
