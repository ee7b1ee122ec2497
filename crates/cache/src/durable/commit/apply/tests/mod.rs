//! The live bytes of segments.
use std::time::Duration;

use super::*;
use crate::RawDiskCache;
use crate::durable::change::ExpectedExtent;
use crate::format::units::UNIT_BYTES;

/// If an extent were subtracted twice, its segment would count as dead although it has live objects.
#[tokio::test]
async fn an_extent_that_a_reader_dropped_first_is_subtracted_from_its_segment_once() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("cache");
    let cache = RawDiskCache::new(path, 4 << 20, 4096, Duration::ZERO).await.expect("opens");
    let engine = cache.engine();
    cache.store("stays", vec![1; 9000].into()).await.expect("stored");
    cache.store("goes", vec![2; 7000].into()).await.expect("stored");
    let description = engine.reads.peek("goes").await.expect("read").expect("stored");
    let location = engine.catalog.index.find(description.hash).expect("indexed");
    let living = || {
        let mut space = engine.catalog.segments.space.lock();
        space.map.segment_of_mut(location).map_or(0, |segment| segment.live_bytes)
    };
    let both = living();
    let extent_bytes = location.size_units() * UNIT_BYTES;
    for stored_again in [true, false] {
        // The committer has decided on the change by now, and writes its record.
        engine.catalog.drop_unusable(&description, location, Removal::Expired);
        assert_eq!(living(), both - extent_bytes);
        let hash = description.hash;
        let current = ExpectedExtent::Any;
        engine.durable.apply(
            if stored_again {
                let upload = engine.catalog.rules.begin_upload(hash);
                IndexChange::Insert {
                    description: description.clone(),
                    current,
                    upload,
                    parts_guard: None,
                    renews: false,
                }
            } else {
                IndexChange::Remove { hash, current, why: RemovalCause::Swept }
            },
            Some(location),
        );
        assert_eq!(living(), if stored_again { both } else { both - extent_bytes });
    }
}
