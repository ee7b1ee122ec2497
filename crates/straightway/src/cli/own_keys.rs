//! Keeps `put` and `sync` to the node's own objects, because behind a route their requests would reach an origin.
use std::sync::atomic::{AtomicBool, Ordering};

use http::{HeaderMap, HeaderValue, Method, StatusCode};

use super::failure::Failure;
use crate::client::Client;
use crate::http::command::{ALL_TO_CACHE, COMMAND, OWN, PUT_GOES, TO_ORIGIN};

/// Asks the node whether keys are those of its own objects.
#[derive(Debug)]
pub(super) struct OwnKeys<'a> {
    client: &'a Client,
    /// Whether the node has said that it has no routes.
    are_all: AtomicBool,
}

impl<'a> OwnKeys<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self { client, are_all: AtomicBool::new(false) }
    }

    /// Fails if a route takes the path of this key.
    pub(super) async fn check(&self, key: &str) -> Result<(), Failure> {
        if self.are_all.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (path, mut headers) = (Client::key_path(key), HeaderMap::new());
        headers.insert(COMMAND, HeaderValue::from_static(OWN));
        let mut reply = self.client.send(Method::OPTIONS, &path, headers, None).await?;
        if reply.headers.contains_key(COMMAND) && !reply.headers.contains_key(PUT_GOES) {
            // An older node shows a route only by passing a request on.
            reply = self.client.send(Method::OPTIONS, &path, HeaderMap::new(), None).await?;
        }
        let (status, put_goes) = (reply.status, reply.header(PUT_GOES));
        let why = if reply.cache_status().is_some() || put_goes == Some(TO_ORIGIN) {
            "a route takes this path, so the file would be sent to the origin; choose a key outside the routes".to_owned()
        } else if status == StatusCode::TOO_MANY_REQUESTS
            || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
        {
            format!("the node answers {status}; try again")
        } else {
            self.are_all.fetch_or(put_goes == Some(ALL_TO_CACHE), Ordering::Relaxed);
            return Ok(());
        };
        Err(Failure::Error(format!("{key:?} is not stored: {why}").into()))
    }
}
