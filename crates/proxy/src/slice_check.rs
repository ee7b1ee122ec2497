//! Checks a sliced body against its digest, once all its slices are stored.
//!
//! The head then records until when the checked slices were stored. A slice that is evicted and fetched again is younger than that.
use std::sync::Arc;

use http::HeaderMap;
use straightway_buffer::Reason;
use straightway_cache::Object;
use straightway_caching::Stored;

use crate::collapse::in_flight::Collapse;
use crate::mirrored::{VERIFIED, parsed};
use crate::proxy::Proxy;
use crate::request::ProxyRequest;
use crate::store::stored_response::StoredResponse;
use crate::store::timed::DISK_TIMEOUT;

/// Bytes that are hashed before other tasks get a turn.
const STEP_BYTES: u64 = 256 * 1024;

/// Whether a slice is one of those that were found to have the digest together.
pub(crate) fn covers(entry: &StoredResponse, slice: &Object) -> bool {
    parsed::<u64>(entry.head.headers(), &VERIFIED)
        .is_some_and(|until| slice.meta().stored_ms <= until)
}

/// Whether all slices are stored, and known to have the digest.
pub(crate) async fn is_verified(proxy: &Proxy, entry: &StoredResponse) -> bool {
    for key in entry.slice_keys(0) {
        if !matches!(proxy.store.reopen(&key).await, Ok(Some(slice)) if covers(entry, &slice.object))
        {
            return false;
        }
    }
    true
}

/// Checks the body if no slice is missing, and removes it if it is wrong. The search for a missing one begins at `offset`.
pub(crate) async fn check_if_complete(
    proxy: &Proxy,
    request: &Arc<ProxyRequest>,
    entry: &StoredResponse,
    offset: u64,
) -> Option<()> {
    let mut hasher = request.hasher(entry.head.headers(), Some(entry.len()))?;
    // Slices mostly come in order, so the next one is the likeliest to be missing.
    entry
        .slice_keys(offset)
        .chain(entry.slice_keys(0))
        .all(|key| proxy.store.may_hold(&key))
        .then_some(())?;
    // One that is still arriving ends this attempt, and makes the next.
    for key in entry.slice_keys(0) {
        proxy.store.reopen(&key).await.ok()??;
    }
    let own_key = &entry.object.meta().key;
    let Collapse::Leader(_alone) =
        proxy.in_flight.enter(&format!("{own_key}#check"), request, None, |_| true)
    else {
        return None;
    };
    let mut newest_ms = 0;
    for key in entry.slice_keys(0) {
        let slice = proxy.store.reopen(&key).await.ok()??.object;
        newest_ms = newest_ms.max(slice.meta().stored_ms);
        let mut at = 0;
        while at < slice.len() {
            let read = || slice.read(at..slice.len().min(at + STEP_BYTES), Reason::SmallRead);
            let bytes = proxy.store.disk_watch().limit(DISK_TIMEOUT, read).await.ok()?;
            hasher.update(&bytes);
            at += bytes.len() as u64;
            tokio::task::yield_now().await;
        }
    }
    let current = proxy.store.reopen(own_key).await.ok()??;
    (current.slices == entry.slices).then_some(())?;
    if hasher.matches() {
        let (head, mut fields) = (&current.head, current.head.headers().clone());
        fields.insert(VERIFIED, newest_ms.into());
        let marked = Stored::restore(
            request.policy(),
            head.status(),
            fields,
            &HeaderMap::new(),
            head.times(),
        );
        proxy.store.renew(&current, &marked).await;
    } else {
        proxy.note_wrong_digest(request);
        proxy.store.remove_sliced(entry).await;
    }
    Some(())
}
