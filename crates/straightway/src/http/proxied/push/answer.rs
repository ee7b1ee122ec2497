//! The answers to a push, in the form that clients of registries read.
use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, Response, StatusCode};
use straightway_artifacts::KeepError;
use straightway_artifacts::commands::PushedManifest;
use straightway_mirrors::Digest;
use straightway_mirrors::push::{PushError, Upload, error_document};

use crate::http::body::Body;
use crate::http::problem::Problem;

type Field = (&'static str, String);

/// An error with the code by which clients know it.
pub(super) struct Refusal {
    code: &'static str,
    problem: Problem,
}

impl Refusal {
    /// Also tells the client where `upload` goes on.
    pub(super) fn of_chunk(error: PushError, folder: &str, upload: Upload) -> Self {
        let Self { code, problem } = error.into();
        let fields = headers_of(upload_fields(folder, upload));
        Self {
            code,
            problem: fields.fold(problem, |problem, (name, value)| problem.with(name, value)),
        }
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let document = error_document(self.code, &self.problem.clone().into_detail());
        let mut response =
            self.problem.into_response::<Bytes>().map(|_| Body::from(Bytes::from(document)));
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if response.status() == StatusCode::UNAUTHORIZED {
            // They would take the realm of a `Bearer` challenge for the URL of a token service.
            let challenge = HeaderValue::from_static("Basic realm=\"straightway\"");
            response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        }
        response
    }
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        let code = match problem.status().as_u16() {
            // After a 507, Docker sends the blob four more times, and hides the message.
            507 => return Problem::new(StatusCode::FORBIDDEN, problem.into_detail()).into(),
            400 => "BLOB_UPLOAD_INVALID",
            // A client without a login sends the anonymous token, which is no mistyped one.
            401 => return Self { code: "UNAUTHORIZED", problem: Problem::basic_login_required() },
            404 => "MANIFEST_UNKNOWN",
            413 => "SIZE_INVALID",
            500.. => "UNAVAILABLE",
            _ => "DENIED",
        };
        Self { code, problem }
    }
}

impl From<PushError> for Refusal {
    fn from(error: PushError) -> Self {
        Self { code: error.code(), problem: Problem::new(error.status(), error.to_string()) }
    }
}

impl From<KeepError> for Refusal {
    fn from(error: KeepError) -> Self {
        match error {
            KeepError::Push(error) => error.into(),
            error => Problem::from(error).into(),
        }
    }
}

pub(super) fn upload(status: StatusCode, folder: &str, upload: Upload) -> Response<Body> {
    empty(status, upload_fields(folder, upload))
}

pub(super) fn blob_created(folder: &str, digest: &Digest) -> Response<Body> {
    empty(StatusCode::CREATED, created_fields(format!("{folder}blobs/"), digest.to_string()))
}

pub(super) fn manifest_created(folder: &str, manifest: PushedManifest) -> Response<Body> {
    let fields = created_fields(format!("{folder}manifests/"), manifest.digest);
    let subject = manifest.subject.map(|digest| ("oci-subject", digest));
    empty(StatusCode::CREATED, fields.into_iter().chain(subject))
}

pub(super) fn empty(status: StatusCode, fields: impl IntoIterator<Item = Field>) -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.extend(headers_of(fields));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("docker-distribution-api-version", HeaderValue::from_static("registry/2.0"));
    response
}

/// `Location` has no host, because a proxy in front of the node may have another one.
fn upload_fields(folder: &str, upload: Upload) -> [Field; 3] {
    [
        ("location", format!("{folder}blobs/uploads/{upload}")),
        ("range", upload.range()),
        ("docker-upload-uuid", upload.id()),
    ]
}

fn created_fields(folder: String, digest: String) -> [Field; 2] {
    [("location", folder + &digest), ("docker-content-digest", digest)]
}

fn headers_of(
    fields: impl IntoIterator<Item = Field>,
) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
    let fields = fields.into_iter();
    fields.filter_map(|(name, text)| {
        Some((HeaderName::from_static(name), text.into_bytes().try_into().ok()?))
    })
}
