//! What a typed name stands for: one of the node's own objects, or behind a route a path, a URL or a key. The node knows its routes,
//! so it is asked.
use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;

use super::failure::Failure;
use super::global::Global;
use super::listeners;
use crate::client::{Client, ClientError, authority_of};
use crate::http::delete::AS_DELETE;

/// How long a command that needs only the data listener waits for the admin listener, which a firewall may hide.
const PATIENCE: Duration = Duration::from_secs(3);

/// The answer of `/api/resolve`.
#[derive(Debug, Default, Deserialize)]
struct Resolved {
    keys: Vec<String>,
    request: Option<Request>,
    #[serde(default)]
    is_unreachable: bool,
}

#[derive(Debug, Deserialize)]
struct Request {
    host: String,
    target: String,
}

/// The request to the data listener for a name.
#[derive(Debug)]
pub(super) struct Located {
    pub(super) client: Client,
    pub(super) target: String,
    /// Whether the name may be the key of a response that no request leads to.
    pub(super) is_orphan: bool,
    /// Whether it is, and a route would take `target` for one of its paths.
    pub(super) is_unreachable: bool,
}

impl Located {
    /// Without an answer of the admin listener, the name is taken for the key of one of the node's own objects.
    pub(super) async fn find(global: &Global, client: &Client, name: &str) -> Self {
        let target = Client::key_path(name);
        // Such a name has the same request with and without a route.
        let is_plain = !name.starts_with('/') && target.strip_prefix('/') == Some(name);
        let asking = async {
            let admin = listeners::admin_to_read(global, None).await.ok()?;
            resolve(global, &admin, "key", name).await.ok()
        };
        let answer = if is_plain {
            None
        } else {
            tokio::time::timeout(PATIENCE, asking).await.unwrap_or_default()
        };
        let Resolved { keys, request, is_unreachable } = answer.unwrap_or_default();
        let is_orphan = request.is_none() && !keys.is_empty();
        let (client, target) = match request {
            Some(request) => (client.clone().for_host(request.host), request.target),
            None => (client.clone(), target),
        };
        Self { client, target, is_orphan, is_unreachable }
    }

    /// Refuses to read a URL that would be sent to an unrelated origin as a path.
    pub(super) fn readable(self, name: &str) -> Result<Self, ClientError> {
        if !self.is_unreachable {
            return Ok(self);
        }
        Err(ClientError::Refused {
            method: Method::GET,
            key: name.to_owned(),
            status: StatusCode::NOT_FOUND,
            detail: "no route leads to this URL; give the path that clients use".to_owned(),
        })
    }
}

/// The key as it was typed, and the one that it stands for behind a route.
pub(super) async fn keys(
    global: &Global,
    admin: &Client,
    typed: &str,
) -> Result<Vec<String>, Failure> {
    let mut keys = resolve(global, admin, "key", typed).await?.keys;
    keys.retain(|key| key != typed);
    keys.push(typed.to_owned());
    Ok(keys)
}

/// The prefix as it was typed, and those that it stands for behind routes. They are sorted, and none begins with another.
pub(super) async fn prefixes(
    global: &Global,
    admin: &Client,
    typed: &str,
) -> Result<Vec<String>, Failure> {
    let mut prefixes = vec![typed.to_owned()];
    if !typed.is_empty() {
        prefixes.extend(resolve(global, admin, "prefix", typed).await?.keys);
    }
    prefixes.sort();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier.as_str()));
    Ok(prefixes)
}

/// Removes an object from the cache, and says whether there may have been one. It sends `PURGE`, which no node passes to an origin.
pub(super) async fn remove(
    client: &Client,
    name: &str,
    target: &str,
    mut headers: HeaderMap,
) -> Result<bool, Failure> {
    headers.insert(AS_DELETE, HeaderValue::from_static("1"));
    match client.expect_success(Method::from_bytes(b"PURGE")?, name, target, headers, None).await {
        Ok(reply) if reply.status == StatusCode::NO_CONTENT => Ok(true),
        Ok(reply) => {
            let answer: Value = serde_json::from_str(&reply.text(64 * 1024).await)?;
            Ok(answer["purged"] != 0 || answer["complete"] == false)
        }
        Err(ClientError::Refused {
            status: StatusCode::NOT_FOUND | StatusCode::PRECONDITION_FAILED,
            ..
        }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

async fn resolve(
    global: &Global,
    admin: &Client,
    kind: &str,
    typed: &str,
) -> Result<Resolved, Failure> {
    let host = authority_of(&global.url).unwrap_or_default();
    let [host, typed] =
        [host.as_str(), typed].map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
    let path = format!("/api/resolve?host={host}&{kind}={typed}");
    match admin.expect_success(Method::GET, "/api/resolve", &path, HeaderMap::new(), None).await {
        Ok(reply) => Ok(serde_json::from_str(&reply.text(1 << 20).await)?),
        // An older node.
        Err(ClientError::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(Resolved::default()),
        Err(error) => Err(error.into()),
    }
}
