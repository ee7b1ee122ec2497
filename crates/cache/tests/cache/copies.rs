//! Operations for copies of data that can be fetched again: new descriptions for stored bodies, expired objects that
//! stay, and bodies that are read while they arrive.
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use straightway_buffer::Reason;
use straightway_cache::{CacheError, IoMode, ManualClock, Purge, StoreOptions};

use crate::support::{KIB, MIB, Scratch, body};

#[tokio::test]
async fn a_renewed_object_keeps_its_body_and_outlives_its_lifetime() {
    let scratch = Scratch::new();
    let clock = Arc::new(ManualClock::new(1_000_000));
    let open = || scratch.builder(32 * MIB).clock(clock.clone()).open();
    let cache = open().await.expect("opened");
    let minute = || StoreOptions { ttl: Some(Duration::from_mins(1)), ..StoreOptions::default() };
    for (key, len) in [("small", 3 * KIB), ("large", 5 * MIB)] {
        let mut writer = cache.writer(key, None, minute()).await.expect("a writer");
        writer.keep_when_expired();
        writer.set_attributes(Bytes::from_static(b"first")).expect("short");
        writer.write(&body(7, len)).await.expect("written");
        writer.finish(None).await.expect("stored");
    }
    cache.store_with("gone", body(1, 100), minute()).await.expect("stored");
    let used = cache.stats().bytes;
    clock.advance(60_000);
    for (key, len) in [("small", 3 * KIB), ("large", 5 * MIB)] {
        assert!(cache.open(key).await.expect("opened").is_none(), "{key} has expired");
        let expired = cache.open_expired(key).await.expect("opened").expect("it is kept");
        assert_eq!(expired.attributes(), "first");
        let ttl = Some(Duration::from_hours(1));
        cache.renew(&expired, Bytes::from_static(b"second"), ttl).await.expect("renewed");
        let again = cache.renew(&expired, Bytes::new(), None).await;
        assert!(matches!(again, Err(CacheError::PreconditionFailed { .. })), "{again:?}");
        let fresh = cache.open(key).await.expect("opened").expect("a hit");
        assert_eq!(
            (fresh.attributes(), fresh.meta().stored_ms),
            (&Bytes::from("second"), 1_000_000)
        );
        assert!(cache.lookup(key).await.expect("read") == Some(body(7, len)));
    }
    assert!(
        cache.open_expired("gone").await.expect("opened").is_none(),
        "its writer did not keep it"
    );
    assert!(cache.stats().bytes < used + 64 * KIB as u64, "no body was written again");
    cache.close().await.expect("closed");
    drop(cache);
    let cache = open().await.expect("opened");
    assert!(cache.lookup("large").await.expect("read") == Some(body(7, 5 * MIB)));
    assert_eq!(cache.purge(Purge::All).await.expect("purged").objects, 2);
    assert!(cache.open_expired("large").await.expect("opened").is_none(), "a purge is final");
}

#[tokio::test]
async fn a_body_is_read_while_it_is_being_written() {
    let scratch = Scratch::new();
    let cache = scratch.cache(64 * MIB).await;
    let bytes = body(3, 9 * MIB + 5);
    let mut writer = cache.writer("k", None, StoreOptions::default()).await.expect("a writer");
    let following = writer.follow();
    let reader = tokio::spawn(async move {
        let mut seen = Vec::new();
        while let Some(more) = following.read(seen.len() as u64).await.expect("read") {
            seen.extend_from_slice(&more);
        }
        seen
    });
    let copies = writer.follow();
    let copier = tokio::spawn(async move {
        let mut seen = Vec::new();
        while let Some(more) = copies.copy(seen.len() as u64, 70_000).await.expect("read") {
            assert!(more.len() <= 70_000);
            seen.extend_from_slice(&more);
        }
        seen
    });
    for chunk in bytes.chunks(300 * KIB) {
        writer.write(chunk).await.expect("written");
        tokio::task::yield_now().await;
    }
    assert!(!cache.contains("k").await.expect("looked up"), "it is not stored yet");
    writer.finish(None).await.expect("stored");
    assert!(reader.await.expect("no panic") == bytes);
    assert!(copier.await.expect("no panic") == bytes);

    let mut writer = cache.writer("k", None, StoreOptions::default()).await.expect("a writer");
    let following = writer.follow();
    writer.write(&bytes[..3 * MIB]).await.expect("written");
    drop(writer);
    let first = following.read(0).await.expect("written bytes").expect("some");
    assert!(bytes.starts_with(&first));
    let mut at = first.len() as u64;
    let ended = loop {
        match following.read(at).await {
            Ok(Some(more)) => at += more.len() as u64,
            other => break other,
        }
    };
    assert!(matches!(ended, Err(CacheError::Closed)), "{ended:?}");
}

#[tokio::test]
async fn shared_and_copied_chunks_make_one_body_in_any_order() {
    /// Lengths of the chunks, and how each one is written.
    #[derive(Clone, Copy, Debug)]
    enum Chunk {
        Aligned(usize),
        Unaligned(usize),
        Borrowed(usize),
    }
    use Chunk::{Aligned, Borrowed, Unaligned};
    const WHOLE: usize = 64 * KIB;
    let bodies: [&[Chunk]; 9] = [
        &[Aligned(0)],
        &[Aligned(100)],
        &[Aligned(WHOLE)],
        &[Aligned(WHOLE), Aligned(8 * KIB)],
        // The checksums begin in the last block of the body, and end in the next one.
        &[Aligned(WHOLE), Aligned(WHOLE - 3)],
        &[Aligned(3 * MIB + 5000)],
        &[Aligned(5000), Aligned(WHOLE), Borrowed(WHOLE - 5000), Aligned(WHOLE + 1)],
        &[Unaligned(WHOLE), Aligned(4 * KIB), Borrowed(1)],
        &[Borrowed(4 * KIB), Aligned(4 * KIB), Aligned(0)],
    ];
    for io in [IoMode::Auto, IoMode::Standard, IoMode::Portable] {
        let scratch = Scratch::new();
        let cache = scratch.builder(64 * MIB).io(io).open().await.expect("opened");
        for (seed, chunks) in (0..).zip(bodies) {
            let key = format!("{chunks:?}");
            let mut writer =
                cache.writer(&key, None, StoreOptions::default()).await.expect("a writer");
            let mut all = Vec::new();
            for chunk in chunks {
                let (Aligned(len) | Unaligned(len) | Borrowed(len)) = *chunk;
                let mut buffer = cache.buffers().acquire(len + 1).expect("a buffer");
                buffer.set_headroom(usize::from(matches!(chunk, Unaligned(_)))).expect("fits");
                buffer.fill_from(&body(seed + all.len() as u64, len), Reason::Ingest);
                all.extend_from_slice(&buffer);
                match chunk {
                    Borrowed(_) => writer.write(&buffer).await.expect("written"),
                    _ => writer.write_shared(buffer.freeze()).await.expect("written"),
                }
            }
            writer.finish(None).await.expect("stored");
            assert!(
                cache.lookup(&key).await.expect("read") == Some(all.into()),
                "{key} with {io:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_body_of_known_length_is_copied_into_long_buffers_from_pieces_of_any_length() {
    let scratch = Scratch::new();
    // Large, because each part takes two short buffers, and a small cache has short parts.
    let cache = scratch.cache(1024 * MIB).await;
    let all = body(3, 3 * MIB + 5000);
    // Each fourth piece is shared, so it may come between two chunks of a long buffer.
    for (step, shares) in [(1000, false), (100_000, false), (64 * KIB, true), (48 * KIB, true)] {
        let len = Some(all.len() as u64);
        let pool = cache.buffers();
        let mut writer = cache.writer("k", len, StoreOptions::default()).await.expect("a writer");
        let acquired = || pool.stats().hits + pool.stats().allocations;
        let before = acquired();
        for (number, piece) in all.chunks(step).enumerate() {
            if shares && number % 4 == 1 {
                let mut buffer = pool.acquire(piece.len()).expect("a buffer");
                buffer.fill_from(piece, Reason::Ingest);
                writer.write_shared(buffer.freeze()).await.expect("written");
            } else {
                writer.write(piece).await.expect("written");
            }
        }
        let short = acquired() - before;
        assert!(shares || short < 16, "{short} short buffers for 49 chunks");
        writer.finish(None).await.expect("stored");
        assert!(cache.lookup("k").await.expect("read").as_ref() == Some(&all), "{step}");
    }
}

#[tokio::test]
async fn a_shared_chunk_beyond_the_announced_length_is_refused() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    let mut writer = cache.writer("k", Some(99), StoreOptions::default()).await.expect("a writer");
    let mut buffer = cache.buffers().acquire(100).expect("a buffer");
    buffer.set_len(100).expect("fits");
    let written = writer.write_shared(buffer.freeze()).await;
    assert!(matches!(written, Err(CacheError::LengthMismatch { actual: 100, .. })), "{written:?}");
}

#[tokio::test]
async fn a_body_gets_a_long_buffer_if_it_is_sure_to_fill_it() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    assert!(cache.large_buffer(256 * 1024 - 1).expect("no error").is_none());
    let buffer = cache.large_buffer(256 * 1024).expect("no error").expect("a buffer");
    assert_eq!((buffer.capacity(), buffer.as_ptr().addr() % 4096), (256 * KIB, 0));
}
