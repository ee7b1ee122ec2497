//! Prevents `put` and `sync` from writing to keys that a route would forward to an origin.
use std::sync::atomic::{AtomicBool, Ordering};

use http::{HeaderMap, HeaderValue, Method, StatusCode};

use super::failure::CommandFailure;
use crate::client::{Client, ClientError};
use crate::http::command::{
    COMMAND_HEADER, COMMAND_UPLOADED, PUT_DESTINATION_HEADER, ROUTED_KEY_MESSAGE, TO_ORIGIN,
};

/// Checks that keys refer to objects stored directly on the node, and not to paths that a route forwards to an origin.
#[derive(Debug)]
pub(super) struct OwnKeyChecker<'a> {
    client: &'a Client,
    /// Whether the node is known to reject keys that match a route, which makes the client-side check unnecessary.
    node_checks_keys: AtomicBool,
}

impl<'a> OwnKeyChecker<'a> {
    pub(super) fn new(client: &'a Client) -> Self {
        Self { client, node_checks_keys: AtomicBool::new(false) }
    }

    /// Fails if `key` matches a route to an origin. Skips the check if the node is known to reject such keys itself.
    pub(super) async fn check(&self, key: &str) -> Result<(), CommandFailure> {
        if self.node_checks_keys.load(Ordering::Relaxed) {
            return Ok(());
        }
        let path = Client::key_path(key);
        let mut headers = HeaderMap::new();
        headers.insert(COMMAND_HEADER, HeaderValue::from_static(COMMAND_UPLOADED));
        let mut response = self.client.send(Method::OPTIONS, &path, headers, None).await?;
        if response.headers.contains_key(COMMAND_HEADER)
            && !response.headers.contains_key(PUT_DESTINATION_HEADER)
        {
            // An older node does not report where a `PUT` would go. Send a plain `OPTIONS` instead, and see whether the node forwards it to
            // an origin.
            response = self.client.send(Method::OPTIONS, &path, HeaderMap::new(), None).await?;
        }
        let status = response.status;
        let put_destination = response.header(PUT_DESTINATION_HEADER);
        if response.cache_status().is_some() || put_destination == Some(TO_ORIGIN) {
            return Err(routed_key_error(key));
        }
        if status == StatusCode::TOO_MANY_REQUESTS
            || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
        {
            return Err(ClientError::Refused {
                method: Method::OPTIONS,
                key: key.to_owned(),
                status,
                detail: "the file is not stored; try again".to_owned(),
            }
            .into());
        }
        self.node_checks_keys.fetch_or(put_destination.is_some(), Ordering::Relaxed);
        Ok(())
    }
}

/// Builds the error for a key that matches a route to an origin.
pub(super) fn routed_key_error(key: &str) -> CommandFailure {
    CommandFailure::Error(format!("{key:?} is not stored: {ROUTED_KEY_MESSAGE}").into())
}
