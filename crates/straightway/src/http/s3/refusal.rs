//! Converts errors from the node and the model hub into S3 errors.
use std::borrow::Cow;

use http::header::RETRY_AFTER;
use http::{HeaderMap, StatusCode};
use straightway_proxy::{DocumentError, PinError};
use straightway_s3::{ErrorCode, S3Error};

use crate::http::problem::Problem;
use crate::http::proxied;

const UNKNOWN_MODEL_MESSAGE: &str = "the hub has no such model, or it is private; check its name, or give the mirror a credentials_file";

/// Creates a `ServiceUnavailable` error, which S3 clients retry.
pub(super) fn unavailable(message: impl Into<Cow<'static, str>>) -> S3Error {
    S3Error::new(ErrorCode::ServiceUnavailable, message)
}

/// The error for a model that may exist, because the hub gives the same 401 for an unknown and for a private one.
pub(super) fn unknown_or_private_model() -> S3Error {
    S3Error::new(ErrorCode::NoSuchKey, UNKNOWN_MODEL_MESSAGE)
}

pub(super) fn from_problem(problem: Problem) -> S3Error {
    let retry_after = problem.retry_after();
    S3Error::new(code_of(problem.status()), problem.into_detail()).with_retry_after(retry_after)
}

pub(super) fn from_document_error(error: &DocumentError) -> S3Error {
    match error {
        DocumentError::Proxy(error) => from_problem(proxied::problem_from_error(error)),
        DocumentError::TooLong => S3Error::new(ErrorCode::InvalidRequest, error.to_string()),
        DocumentError::Busy => S3Error::new(ErrorCode::SlowDown, error.to_string()),
    }
}

pub(super) fn from_pin_error(error: PinError) -> S3Error {
    let code = match error {
        PinError::Full => ErrorCode::SlowDown,
        PinError::NoMajority | PinError::Conflict => ErrorCode::ServiceUnavailable,
    };
    S3Error::new(code, error.to_string())
}

/// Converts an unsuccessful response from the mirror into an S3 error. `has_login` says that the mirror has a `credentials_file`.
pub(super) fn from_response(status: StatusCode, headers: &HeaderMap, has_login: bool) -> S3Error {
    let header_text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    // Without a token, only this text marks an unknown model. Any other 401 refuses the mirror's own login.
    let is_unknown = match header_text("x-error-code") {
        Some(code) => code == "RepoNotFound",
        None => {
            !has_login
                && header_text("x-error-message")
                    .is_some_and(|text| text.starts_with("Invalid username or password"))
        }
    };
    if status == StatusCode::UNAUTHORIZED && is_unknown {
        return unknown_or_private_model();
    }
    if status == StatusCode::UNAUTHORIZED && has_login {
        return S3Error::new(
            ErrorCode::AccessDenied,
            "the hub refuses the token in the mirror's credentials_file; replace it",
        );
    }
    let message = header_text("x-error-message")
        .map_or_else(|| format!("the hub answers {status}"), str::to_owned);
    S3Error::new(code_of(status), message).with_retry_after(headers.get(RETRY_AFTER).cloned())
}

fn code_of(status: StatusCode) -> ErrorCode {
    match status.as_u16() {
        404 | 410 => ErrorCode::NoSuchKey,
        401 | 403 | 451 => ErrorCode::AccessDenied,
        400 => ErrorCode::InvalidRequest,
        412 => ErrorCode::PreconditionFailed,
        429 => ErrorCode::SlowDown,
        _ => ErrorCode::ServiceUnavailable,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_of_the_node_or_the_hub_is_passed_on() {
        let fields = HeaderMap::from_iter([(RETRY_AFTER, 7.into())]);
        let of_hub = from_response(StatusCode::TOO_MANY_REQUESTS, &fields, false);
        assert_eq!(of_hub.into_response().headers()[RETRY_AFTER], "7");
        assert_eq!(from_problem(Problem::busy("")).into_response().headers()[RETRY_AFTER], "1");
    }
}
