//! [`EarlyBodies`]: lets one `GET` both resolve a cold layer, a hub's file or a login's package, and bring its bytes.
//!
//! The response's head becomes the name entry, and the open response waits here for the request of the body. It is closed when its last
//! client has gone, or has not followed its `HEAD` with a `GET`.
use std::sync::{Arc, Weak};
use std::time::Duration;

use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, RANGE};
use http::{HeaderMap, StatusCode};
use straightway_mirrors::StorageForm;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::bounded_table::BoundedTable;
use crate::ranges::content_range;
use crate::request::CONDITIONAL_HEADERS;
use crate::request::mirrored::{MirrorRequest, parse_header};
use crate::upstream::FollowedResponse;

const MAX_BODIES: usize = 1024;
/// How long a login waits for the `GET` of another one, before it sends its own.
const MAX_WAIT: Duration = Duration::from_secs(4);
/// How long a response stays open after the `HEAD` that has announced it.
const TIME_FOR_GET: Duration = Duration::from_secs(1);
/// The range with which some clients ask for a whole layer.
pub(crate) const WHOLE_RANGE: &str = "bytes=0-";

/// The state of one body. It is locked while its `GET` awaits the response.
#[derive(Debug, Default)]
pub(crate) enum EarlyBody {
    #[default]
    Wanted,
    /// Only the request for the entry with `cache_key` may take the response. A mutable file has the count of purges from before its
    /// `GET`. It may not be taken after another purge, because the cache would date it after that purge.
    Open { cache_key: String, purge_count: Option<u64>, response: Box<FollowedResponse> },
    /// The cache has begun to fetch the body.
    Taken,
}

/// The bodies that clients are about to request, by their [`early_key`].
#[derive(Debug, Default)]
pub(crate) struct EarlyBodies(BoundedTable<Weak<Mutex<EarlyBody>>, MAX_BODIES>);

impl EarlyBodies {
    /// Announces that a client will request all of a body, until the result is dropped.
    pub(crate) fn announce(&self, key: &str) -> Arc<Mutex<EarlyBody>> {
        self.0.share(key, Mutex::default)
    }

    /// Leaves an announced body open for the `GET` that a client will send after its `HEAD`.
    pub(crate) fn hold_for_get(body: Arc<Mutex<EarlyBody>>) {
        if body.try_lock().is_ok_and(|body| matches!(*body, EarlyBody::Open { .. })) {
            tokio::spawn(async move {
                tokio::time::sleep(TIME_FOR_GET).await;
                drop(body);
            });
        }
    }

    /// Reserves the right to fetch an announced body. Returns `None` if another request fetches it.
    pub(crate) fn claim(&self, name_request: &MirrorRequest) -> Option<OwnedMutexGuard<EarlyBody>> {
        let body = self.0.get(early_key(name_request)?)?.0.upgrade()?.try_lock_owned().ok()?;
        matches!(*body, EarlyBody::Wanted).then_some(body)
    }

    /// Takes the open response of a body, if it answers a request for the cache key `key` with `request_headers`. `purge_count` is
    /// the count after that request has begun.
    pub(crate) async fn take(
        &self,
        body_request: &MirrorRequest,
        key: &str,
        request_headers: &HeaderMap,
        purge_count: u64,
    ) -> Option<FollowedResponse> {
        let body = self.0.get(early_key(body_request)?)?.0.upgrade()?;
        let mut state = tokio::time::timeout(MAX_WAIT, body.lock()).await.ok()?;
        if matches!(&*state, EarlyBody::Open { cache_key, .. } if cache_key != key)
            || CONDITIONAL_HEADERS.iter().any(|name| request_headers.contains_key(name))
        {
            return None;
        }
        let EarlyBody::Open { response: mut followed, purge_count: count_at_get, .. } =
            std::mem::replace(&mut *state, EarlyBody::Taken)
        else {
            return None;
        };
        if count_at_get.is_some_and(|count| count != purge_count) {
            return None;
        }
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

/// Identifies a body before its name entry exists: a layer by its cache key, and other files by their URL. An anonymous client needs no
/// name entry for a package.
pub(crate) fn early_key(request: &MirrorRequest) -> Option<String> {
    match request.form() {
        StorageForm::File => request.credentials.as_ref().map(|_| request.key().to_owned()),
        StorageForm::Blob if request.resource().digest.is_none() => Some(request.key().to_owned()),
        _ => request.blob_key(request.step.digest().or(request.resource().digest.as_ref())),
    }
}
