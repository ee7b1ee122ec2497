//! [`EarlyBodies`]: lets one `GET` both resolve a cold layer and bring its bytes.
//!
//! A layer's path has its digest, so the node knows beforehand that it lacks the body. The response's head becomes the name entry, and the
//! open response waits here for the request of the body. It is closed when its last client has gone.
use std::sync::{Arc, Weak};

use http::HeaderMap;
use http::StatusCode;
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::bounded_table::BoundedTable;
use crate::ranges::content_range;
use crate::request::mirrored::parse_header;
use crate::upstream::FollowedResponse;

const MAX_BODIES: usize = 1024;
/// The range with which some clients ask for a whole layer.
pub(super) const WHOLE_RANGE: &str = "bytes=0-";

/// The state of one body. It is locked while its `GET` awaits the response.
#[derive(Debug, Default)]
pub(super) enum EarlyBody {
    #[default]
    Wanted,
    Open(Box<FollowedResponse>),
    /// The cache has begun to fetch the body.
    Taken,
}

/// The missing bodies that clients are about to request, by their cache keys.
#[derive(Debug, Default)]
pub(super) struct EarlyBodies(BoundedTable<Weak<Mutex<EarlyBody>>, MAX_BODIES>);

impl EarlyBodies {
    /// Announces that a client will request all of a body, until the result is dropped.
    pub(super) fn announce(&self, key: &str) -> Arc<Mutex<EarlyBody>> {
        self.0.share(key, Mutex::default)
    }

    /// Reserves the right to fetch an announced body. Returns `None` if another request fetches it.
    pub(super) fn claim(&self, key: &str) -> Option<OwnedMutexGuard<EarlyBody>> {
        let body = self.0.get(key)?.0.upgrade()?.try_lock_owned().ok()?;
        matches!(*body, EarlyBody::Wanted).then_some(body)
    }

    /// Takes the open response of a body, if it answers a request with `request_headers`.
    pub(super) async fn take(
        &self,
        key: &str,
        request_headers: &HeaderMap,
    ) -> Option<FollowedResponse> {
        let body = self.0.get(key)?.0.upgrade()?;
        let state = std::mem::replace(&mut *body.lock().await, EarlyBody::Taken);
        let EarlyBody::Open(mut followed) = state else { return None };
        let Some(range) = request_headers.get(RANGE) else { return Some(*followed) };
        let response = &mut followed.response;
        if response.headers().get(ACCEPT_RANGES).is_some_and(|unit| unit == "bytes")
            && let Some(len @ 1..) = parse_header::<u64>(response.headers(), &CONTENT_LENGTH)
        {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            response.headers_mut().insert(CONTENT_RANGE, content_range(&(0..len), len));
        }
        (range == WHOLE_RANGE).then_some(*followed)
    }
}
