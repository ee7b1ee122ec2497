//! Resolves user input (an object key, a path or a URL) to cache keys. The mapping depends on the routes, so the node performs it.
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use straightway_artifacts::commands::KeptNames;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::question::MAX_RESPONSE_BYTES;
use crate::client::{Client, ClientError, authority_of};
use crate::http::command::{COMMAND_HEADER, COMMAND_PREVIEW};
use crate::objects::names::is_url;

/// The response of `/api/resolve`.
#[derive(Debug, Default, Deserialize)]
struct ResolveResponse {
    keys: Vec<String>,
}

/// Rejects a URL copied from `ls` output in which parts were redacted or escaped, because it cannot match a stored key.
pub(super) fn refuse_redacted(input: &str) -> Result<(), CommandFailure> {
    if is_url(input)
        && ["=REDACTED", "//REDACTED@", "/t/REDACTED", "\\u{"]
            .iter()
            .any(|marker| input.contains(marker))
    {
        let message =
            "a part of this URL is hidden as REDACTED, or escaped; take the key from ls --json";
        return Err(CommandFailure::Error(message.into()));
    }
    Ok(())
}

/// Removes objects from the cache, and never from an origin.
#[derive(Debug)]
pub(super) struct ObjectRemover<'a> {
    client: &'a Client,
    /// The value of the [`COMMAND_HEADER`] header. It tells the node whether the path is user input to resolve, or the key of an uploaded
    /// object.
    command: &'static str,
    /// Whether the node has confirmed that it supports the [`COMMAND_HEADER`] header, and so will not forward our `DELETE` requests to an
    /// origin.
    supports_command: bool,
}

impl<'a> ObjectRemover<'a> {
    pub(super) fn new(client: &'a Client, command: &'static str) -> Self {
        Self { client, command, supports_command: false }
    }

    /// Asks the node which kept (eviction-protected) artifacts [`Self::remove`] would affect. Uses `OPTIONS`, so it is also safe on older
    /// nodes, which report no artifacts.
    pub(super) async fn preview(&mut self, name: &str) -> Result<KeptNames, CommandFailure> {
        let path = Client::key_path(name);
        if !self.supports_command {
            self.probe(name, &path).await?;
        }
        let mut headers = HeaderMap::new();
        headers.insert(COMMAND_HEADER, HeaderValue::from_static(COMMAND_PREVIEW));
        match self.client.expect_success(Method::OPTIONS, name, &path, headers, None).await {
            Ok(response) if self.supports_command && response.status == StatusCode::OK => {
                Ok(serde_json::from_str(&response.text(MAX_RESPONSE_BYTES).await)?)
            }
            // Ignore a permanent refusal of the preview, because the actual `DELETE` will report the reason.
            Err(ClientError::Refused { status, .. }) if !is_temporary(status) => {
                Ok(KeptNames::default())
            }
            Err(error) => Err(error.into()),
            Ok(_) => Ok(KeptNames::default()),
        }
    }

    /// Removes an object, and returns the kept (eviction-protected) artifacts that it belonged to. Returns `None` if the object does not
    /// exist, or if a precondition in `headers` fails.
    pub(super) async fn remove(
        &mut self,
        name: &str,
        mut headers: HeaderMap,
    ) -> Result<Option<KeptNames>, CommandFailure> {
        let path = Client::key_path(name);
        if !self.supports_command {
            self.probe(name, &path).await?;
        }
        headers.insert(COMMAND_HEADER, HeaderValue::from_static(self.command));
        match self.client.expect_success(Method::DELETE, name, &path, headers, None).await {
            Ok(response) => {
                let body = response.text(MAX_RESPONSE_BYTES).await;
                Ok(Some(serde_json::from_str(&body).unwrap_or_default()))
            }
            Err(ClientError::Refused {
                status: StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED,
                ..
            }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends `OPTIONS` to check that deleting `path` is safe. Fails if the node is an older release that might forward the `DELETE` to the
    /// origin.
    async fn probe(&mut self, name: &str, path: &str) -> Result<(), CommandFailure> {
        let mut headers = HeaderMap::new();
        headers.insert(COMMAND_HEADER, HeaderValue::from_static(self.command));
        let response = self.client.send(Method::OPTIONS, path, headers, None).await?;
        let status = response.status;
        let reason = if response.cache_status().is_some() {
            "an older node would delete this on the origin; use purge --key, or upgrade the node"
                .to_owned()
        } else if is_temporary(status) {
            format!("the node answers {status}; try again")
        } else {
            self.supports_command = response.headers.contains_key(COMMAND_HEADER);
            return Ok(());
        };
        Err(CommandFailure::Error(format!("{name:?} is not removed: {reason}").into()))
    }
}

fn is_temporary(status: StatusCode) -> bool {
    status == StatusCode::TOO_MANY_REQUESTS
        || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
}

/// Returns the cache keys that the node's routes map the user's `input` to, followed by `input` itself.
pub(super) async fn resolve_keys(
    global: &GlobalOptions,
    admin: &Client,
    input: &str,
) -> Result<Vec<String>, CommandFailure> {
    let mut keys = resolve(global, admin, "key", input).await?.keys;
    keys.retain(|key| key != input);
    keys.push(input.to_owned());
    Ok(keys)
}

/// Returns the cache key prefixes for the user's `input`: the input itself, and the prefixes that the node's routes map it to. The list is
/// sorted, and omits any prefix that a shorter prefix covers.
pub(super) async fn resolve_prefixes(
    global: &GlobalOptions,
    admin: &Client,
    input: &str,
) -> Result<Vec<String>, CommandFailure> {
    let mut prefixes = vec![input.to_owned()];
    if !input.is_empty() {
        prefixes.extend(resolve(global, admin, "prefix", input).await?.keys);
    }
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
    Ok(prefixes)
}

/// Sends a `GET` for `path`, and parses the response as JSON.
pub(super) async fn fetch_json<T: for<'de> Deserialize<'de>>(
    client: &Client,
    path: &str,
) -> Result<T, CommandFailure> {
    // Leave the query out of error messages, because a page cursor may contain the secret signature of a signed URL.
    let endpoint = path.split('?').next().unwrap_or(path);
    let response =
        client.expect_success(Method::GET, endpoint, path, HeaderMap::new(), None).await?;
    let text = response.text(256 << 20).await;
    Ok(serde_json::from_str(&text)?)
}

async fn resolve(
    global: &GlobalOptions,
    admin: &Client,
    parameter: &str,
    input: &str,
) -> Result<ResolveResponse, CommandFailure> {
    refuse_redacted(input)?;
    let host = authority_of(&global.url).unwrap_or_default();
    let [host, input] =
        [host.as_str(), input].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
    let path = format!("/api/resolve?host={host}&{parameter}={input}");
    match admin.expect_success(Method::GET, "/api/resolve", &path, HeaderMap::new(), None).await {
        Ok(response) => Ok(serde_json::from_str(&response.text(1 << 20).await)?),
        // An older node has no `/api/resolve`, so there are no additional keys.
        Err(ClientError::Refused { status: StatusCode::NOT_FOUND, .. }) => {
            Ok(ResolveResponse::default())
        }
        Err(error) => Err(error.into()),
    }
}
