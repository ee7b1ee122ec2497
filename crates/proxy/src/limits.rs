//! Warns of a route's limits that the cache cannot honour.
use crate::route::Routes;
use crate::store::responses::ResponseStore;

pub(crate) fn warn_of_limits(routes: &Routes, store: &ResponseStore) {
    let configured_bytes = routes.largest_max_object();
    let max_storable_bytes = store.max_storable_bytes();
    if configured_bytes > max_storable_bytes {
        tracing::warn!(
            "max_object of a route is {} MiB, but the cache can hold objects of at most {} MiB; lower it, or raise --size",
            configured_bytes.div_ceil(1 << 20),
            max_storable_bytes >> 20,
        );
    }
}
