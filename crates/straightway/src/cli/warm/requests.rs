//! The requests of `warm`, and what their answers say about the cache.
use std::collections::BTreeSet;

use http::header::{AUTHORIZATION, LOCATION, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use straightway_caching::{CACHE_STATUS, resolve_reference};
use straightway_proxy::WARMING;

use super::error::{WarmError, shown};
use crate::cli::output::Bar;
use crate::client::{Client, Reply, detail_of};

/// Longest list or manifest.
const MAX_DOCUMENT_BYTES: usize = 64 << 20;
/// Most bytes of a refusal that are read.
const MAX_REFUSAL_BYTES: usize = 64 << 10;
const MAX_REDIRECTS: usize = 10;
const AGENT: &str = concat!("straightway/", env!("CARGO_PKG_VERSION"));

/// A file that the node is to store.
#[derive(Debug)]
pub(super) struct Wanted {
    pub(super) path: String,
    pub(super) len: Option<u64>,
    pub(super) login: Option<HeaderValue>,
    /// The request that makes the file available under a second path.
    pub(super) alias: Option<(Method, String)>,
}

/// What a request has done to the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Present,
    Fetched,
    NotStored,
}

/// A list or a manifest.
pub(super) struct Document<T> {
    pub(super) value: T,
    pub(super) headers: HeaderMap,
    pub(super) bytes: Vec<u8>,
}

/// Asks one node.
pub(super) struct Requests {
    client: Client,
    not_stored: Mutex<BTreeSet<String>>,
}

impl Wanted {
    pub(super) fn at(path: String) -> Self {
        Self { path, len: None, login: None, alias: None }
    }
}

impl Requests {
    pub(super) fn new(client: Client) -> Self {
        Self { client, not_stored: Mutex::default() }
    }

    /// The paths that were delivered but not stored.
    pub(super) fn not_stored(&self) -> BTreeSet<String> {
        self.not_stored.lock().clone()
    }

    /// Receives a file and drops its bytes. Also returns their number.
    pub(super) async fn fetch(
        &self,
        file: &Wanted,
        bar: &Bar,
    ) -> Result<(Outcome, u64), WarmError> {
        let (login, mut bytes) = (file.login.as_ref(), 0);
        let count = |chunk: &[u8]| {
            bytes += chunk.len() as u64;
            bar.advance(chunk.len() as u64);
            Ok(())
        };
        let (outcome, _) = self.receive(Method::GET, &file.path, login, count).await?;
        if let Some((method, path)) = file.alias.as_ref().filter(|_| outcome != Outcome::NotStored)
        {
            self.receive(method.clone(), path, login, |_| Ok(())).await?;
        }
        Ok((outcome, bytes))
    }

    /// Receives and parses JSON.
    pub(super) async fn document<T: DeserializeOwned>(
        &self,
        path: &str,
        login: Option<&HeaderValue>,
    ) -> Result<Document<T>, WarmError> {
        let mut bytes = Vec::new();
        let keep = |chunk: &[u8]| {
            if bytes.len() + chunk.len() > MAX_DOCUMENT_BYTES {
                let why = format!("is longer than {} MiB", MAX_DOCUMENT_BYTES >> 20);
                return Err(WarmError::unusable(path, why));
            }
            bytes.extend_from_slice(chunk);
            Ok(())
        };
        let (_, headers) = self.receive(Method::GET, path, login, keep).await?;
        let value = serde_json::from_slice(&bytes).map_err(|error| {
            let why = format!("is not the expected JSON ({error}); has the node a mirror there?");
            WarmError::unusable(path, why)
        })?;
        Ok(Document { value, headers, bytes })
    }

    /// The path that a link in the answer for `path` leads to. `None`: it leaves the node.
    pub(super) fn follow(&self, path: &str, link: &str) -> Option<String> {
        self.client.path_of(&resolve_reference(&self.client.url_of(path)?, link.as_bytes())?)
    }

    async fn receive(
        &self,
        method: Method,
        path: &str,
        login: Option<&HeaderValue>,
        mut take: impl FnMut(&[u8]) -> Result<(), WarmError>,
    ) -> Result<(Outcome, HeaderMap), WarmError> {
        let mut reply = self.open(method, path, login).await?;
        while let Some(chunk) = reply.chunk().await {
            take(&chunk.map_err(|error| WarmError::of_client(path, error))?)?;
        }
        let outcome = outcome(&reply.headers);
        if outcome == Outcome::NotStored {
            self.not_stored.lock().insert(shown(path));
        }
        Ok((outcome, reply.headers))
    }

    /// The successful answer for a path, after the redirects that stay at the node.
    async fn open(
        &self,
        method: Method,
        path: &str,
        mut login: Option<&HeaderValue>,
    ) -> Result<Reply, WarmError> {
        let mut at = path.to_owned();
        for _ in 0..=MAX_REDIRECTS {
            let mut headers = HeaderMap::from_iter([(USER_AGENT, HeaderValue::from_static(AGENT))]);
            headers.insert(WARMING, HeaderValue::from_static("?1"));
            // A redirect may lead to another route, whose origin must not get the login.
            headers.extend(login.take().map(|login| (AUTHORIZATION, login.clone())));
            let reply = self.client.send(method.clone(), &at, headers, None).await;
            let reply = reply.map_err(|error| WarmError::of_client(path, error))?;
            if reply.status.is_success() {
                return Ok(reply);
            }
            let Some(link) = reply.header(LOCATION).filter(|_| reply.status.is_redirection())
            else {
                return Err(refusal(path, reply).await);
            };
            at = self.follow(&at, link).ok_or_else(|| {
                let why = "redirects to another server; set follow_redirects = true in its route";
                WarmError::unusable(path, why)
            })?;
        }
        Err(WarmError::unusable(path, format!("redirects more than {MAX_REDIRECTS} times")))
    }
}

async fn refusal(path: &str, reply: Reply) -> WarmError {
    let status = reply.status;
    let of_hub = reply.header("x-error-message").map(str::to_owned);
    let of_body = detail_of(status, &reply.text(MAX_REFUSAL_BYTES).await);
    let advice = match status {
        StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
            "check the name, and the login: HF_TOKEN for a model, --login-file for an image, --token-file for a private path of the node"
        }
        StatusCode::NOT_FOUND => "check the name, and that the node has a mirror or a route for it",
        _ => "the node's log may say more",
    };
    let detail = match of_hub.unwrap_or(of_body).trim() {
        "" => advice.to_owned(),
        said if status.is_client_error() => format!("{said}; {advice}"),
        said => said.to_owned(),
    };
    WarmError::Refused { path: shown(path), status, detail }
}

/// Reads `Cache-Status` from its end. A member that only relays a response says nothing, and the entry before is its owner's.
fn outcome(headers: &HeaderMap) -> Outcome {
    let lines = headers.get_all(CACHE_STATUS).iter().filter_map(|line| line.to_str().ok());
    let entries = lines.flat_map(|line| line.split(',')).rev();
    let said = |entry: &str| {
        let has = |word: &str| entry.split(';').any(|part| part.trim() == word);
        if has("hit") || has("fwd-status=304") {
            Some(Outcome::Present)
        } else {
            (has("stored") || has("collapsed")).then_some(Outcome::Fetched)
        }
    };
    let mut own = entries.take_while(|entry| entry.trim_start().starts_with("straightway"));
    own.find_map(said).unwrap_or(Outcome::NotStored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entries_of_nodes_say_what_is_stored() {
        for (status, expected) in [
            ("straightway; hit; ttl=3", Outcome::Present),
            ("straightway; fwd=stale; fwd-status=304", Outcome::Present),
            ("cdn; hit, straightway; fwd=uri-miss; stored", Outcome::Fetched),
            ("straightway; fwd=uri-miss; stored, straightway; fwd=uri-miss", Outcome::Fetched),
            ("cdn; hit, straightway; fwd=uri-miss; collapsed=?0", Outcome::NotStored),
        ] {
            let headers = HeaderMap::from_iter([(CACHE_STATUS, HeaderValue::from_static(status))]);
            assert_eq!(outcome(&headers), expected, "{status}");
        }
    }
}
