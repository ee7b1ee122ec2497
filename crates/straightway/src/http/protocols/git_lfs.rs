//! The batch API of git-lfs: one request asks where objects are, then each is a plain `GET` or `PUT`.
//!
//! A request to `POST PREFIX/objects/batch` refers to the objects stored under the keys `PREFIX/SHA256`.
use std::sync::Arc;

use http::header::{HOST, HeaderName};
use http::request::Parts;
use http::uri::Authority;
use http::{HeaderValue, Response, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::messages::{document_response, read_body};
use crate::auth::GuardedAction;
use crate::config::settings::has_host_characters;
use crate::http::authorize::authorize;
use crate::http::body::Body;
use crate::http::digest::{self, REPR_DIGEST};
use crate::http::exchange::Exchange;
use crate::http::key;
use crate::http::problem::Problem;
use crate::http::public;
use crate::http::request_body::RequestBody;
use crate::http::text::parse_sha256;

/// The path suffix of the Git LFS batch endpoint.
pub(super) const BATCH_PATH_SUFFIX: &str = "/objects/batch";
/// The path suffix of the Git LFS lock verification endpoint. The node returns 404, which tells the client that locking is not supported.
pub(super) const LOCKS_PATH_SUFFIX: &str = "/locks/verify";

const MEDIA_TYPE: &str = "application/vnd.git-lfs+json";
/// Maximum size of a batch request body. This is ample, because git-lfs requests 100 objects at a time.
const MAX_BODY_BYTES: usize = 1 << 20;
/// Maximum number of objects in a batch request.
const MAX_OBJECTS: usize = 10_000;

#[derive(Debug, Deserialize)]
struct BatchRequest {
    operation: Operation,
    #[serde(default)]
    hash_algo: Option<String>,
    objects: Vec<RequestedObject>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Operation {
    Download,
    Upload,
}

#[derive(Debug, Deserialize)]
struct RequestedObject {
    oid: String,
    size: u64,
}

/// Handles a Git LFS batch request, which asks for links to download or upload objects.
pub(super) async fn handle_batch(
    exchange: &Arc<Exchange>,
    parts: &Parts,
    body: RequestBody,
) -> Result<Response<Body>, Problem> {
    let body = read_body(exchange, body, MAX_BODY_BYTES).await?;
    let unprocessable = |detail: String| Problem::new(StatusCode::UNPROCESSABLE_ENTITY, detail);
    let batch: BatchRequest = serde_json::from_slice(&body)
        .map_err(|error| unprocessable(format!("this is no batch request of git-lfs: {error}")))?;
    if batch.objects.len() > MAX_OBJECTS {
        return Err(unprocessable(format!("send at most {MAX_OBJECTS} objects in a request")));
    }
    if batch.hash_algo.is_some_and(|algorithm| algorithm != "sha256") {
        let detail = "objects are named by their SHA-256 here; leave out hash_algo";
        return Err(Problem::new(StatusCode::CONFLICT, detail));
    }
    let link_base = LinkBase::from_request(exchange, parts)?;
    let check_permission = |action: GuardedAction<'_>| {
        authorize(exchange.node(), &parts.headers, action).map_err(|problem| {
            let challenge = HeaderValue::from_static("Basic realm=\"straightway\"");
            problem.with(HeaderName::from_static("lfs-authenticate"), challenge)
        })
    };
    if batch.operation == Operation::Upload {
        check_permission(GuardedAction::Write(&link_base.path_prefix))?;
    }
    let mut objects = Vec::with_capacity(batch.objects.len());
    for requested_object in &batch.objects {
        // Authorize each object separately. Its path is not under the batch endpoint's path, so different permissions may apply.
        if parse_sha256(&requested_object.oid).is_some() {
            check_permission(GuardedAction::Read(&format!(
                "{}{}",
                link_base.path_prefix, requested_object.oid
            )))?;
        }
        objects.push(link_base.build_entry(exchange, batch.operation, requested_object).await?);
    }
    let document = json!({ "transfer": "basic", "objects": objects, "hash_algo": "sha256" });
    Ok(document_response(StatusCode::OK, MEDIA_TYPE, document.to_string()))
}

/// The base URL for the download and upload links in a batch response.
struct LinkBase {
    /// The node's base URL as seen by the client.
    node_url: String,
    /// The path prefix to which LFS object IDs are appended. Ends with a slash.
    path_prefix: String,
}

impl LinkBase {
    fn from_request(exchange: &Exchange, parts: &Parts) -> Result<Self, Problem> {
        let host_header = parts.headers.get(HOST).and_then(|host| host.to_str().ok());
        let host = parts.uri.authority().map(Authority::as_str).or(host_header).unwrap_or_default();
        if host.is_empty() || !has_host_characters(host) {
            let detail = "the Host header is no host; send a name, and a port if needed";
            return Err(Problem::new(StatusCode::BAD_REQUEST, detail));
        }
        let scheme = if exchange.is_https() { "https" } else { "http" };
        let path = parts.uri.path().strip_suffix(BATCH_PATH_SUFFIX).unwrap_or_default();
        let node_url = public::attached_url(parts)
            .map_or_else(|| format!("{scheme}://{host}"), ToString::to_string);
        Ok(Self { node_url, path_prefix: format!("{path}/") })
    }

    /// Looks up `requested_object` and builds its entry in the batch response.
    async fn build_entry(
        &self,
        exchange: &Exchange,
        operation: Operation,
        requested_object: &RequestedObject,
    ) -> Result<Value, Problem> {
        let RequestedObject { oid, size } = requested_object;
        let error_entry = |code: u16, message: &str| json!({ "oid": oid, "size": size, "error": { "code": code, "message": message } });
        let Some(digest) = parse_sha256(oid) else {
            return Ok(error_entry(422, "the oid is no SHA-256 in lower case"));
        };
        let path = format!("{}{oid}", self.path_prefix);
        let key = key::from_target(&path, None)?;
        let stored_object = exchange.node().objects.stat(&key).await?;
        let is_stored = stored_object.is_some_and(|object| object.len == *size);
        let href = format!("{}{path}", self.node_url);
        Ok(match operation {
            Operation::Download if is_stored => {
                json!({ "oid": oid, "size": size, "actions": { "download": { "href": href } } })
            }
            Operation::Download => error_entry(404, "the object is not stored here"),
            Operation::Upload if is_stored => json!({ "oid": oid, "size": size }),
            Operation::Upload => {
                // Have the client send the object ID as `Repr-Digest`, so that the node verifies that the upload matches its ID.
                let header = json!({ (REPR_DIGEST.as_str()): digest::format(&digest) });
                // The upload action needs no `Authorization` header, because git-lfs adds its own credentials.
                json!({
                    "oid": oid,
                    "size": size,
                    "actions": { "upload": { "href": href, "header": header } },
                })
            }
        })
    }
}
