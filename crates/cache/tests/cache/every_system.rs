//! Behaviour that each system provides with calls of its own. `cargo xtask test --only portable` also runs it without those of Linux.
use std::io::IoSlice;

use rustix::fd::AsFd;
use straightway_buffer::Reason;
use straightway_cache::{CacheError, IoMode, ReadPath};

use crate::support::{KIB, MIB, Scratch, body, socket_pair, to_the_end};

#[tokio::test]
async fn every_window_of_a_long_body_lies_in_the_mapping() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    cache.store("long", body(1, 3 * MIB + 5)).await.expect("stored");
    let object = cache.open("long").await.expect("opened").expect("a hit");
    let mut found = Vec::new();
    while (found.len() as u64) < object.len() {
        let window = object.window_at(found.len() as u64);
        object.prepare(window.clone()).await.expect("sound");
        let slice = object.slice(window).expect("mapped");
        assert!(cache.locate(&slice).is_some());
        found.extend_from_slice(&slice);
    }
    assert!(found == body(1, 3 * MIB + 5));
}

#[tokio::test]
async fn a_head_and_a_mapped_body_are_sent_in_order_by_either_way() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    cache.store("short", body(1, KIB)).await.expect("stored");
    let mapped =
        cache.open("short").await.expect("opened").expect("a hit").bytes().expect("mapped");
    for way in [ReadPath::Mapped, ReadPath::Sendfile] {
        let (reader, writer) = socket_pair();
        let slices = [IoSlice::new(b"head"), IoSlice::new(&mapped)];
        assert_eq!(cache.try_send(writer.as_fd(), &slices, way).expect("sent"), 4 + KIB);
        drop(writer);
        assert!(to_the_end(reader) == [b"head", &body(1, KIB)[..]].concat());
    }
}

#[tokio::test]
async fn bodies_stay_right_while_memory_is_taken_and_given_back() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    cache.store("long", body(1, 3 * MIB)).await.expect("stored");
    for bytes in [8 << 20, 0, 8 << 20] {
        cache.set_memory(bytes);
        let object = cache.open("long").await.expect("opened").expect("a hit");
        assert!(
            object.read(0..object.len(), Reason::SmallRead).await.expect("read")
                == body(1, 3 * MIB)
        );
    }
}

#[tokio::test]
async fn the_lock_lets_other_programs_read_the_file() {
    let scratch = Scratch::new();
    let _cache = scratch.cache(4 * MIB).await;
    assert_eq!(std::fs::read(scratch.path()).expect("read").len(), 4 * MIB);
}

#[tokio::test]
async fn other_systems_map_the_file_and_use_the_standard_backend() {
    if cfg!(all(target_os = "linux", not(straightway_fallback))) {
        return;
    }
    let scratch = Scratch::new();
    let refused = scratch.builder(4 * MIB).io(IoMode::IoUring).open().await;
    assert!(matches!(refused, Err(CacheError::EngineUnavailable { .. })));
    let cache = scratch.cache(4 * MIB).await;
    assert!(cache.is_zero_copy_available() && !cache.info().direct, "{:?}", cache.info());
}
