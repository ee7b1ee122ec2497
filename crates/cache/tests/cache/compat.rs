//! The names and signatures of the module `compat`.
use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use rustix::fd::{AsFd, AsRawFd, RawFd};
use straightway_cache::compat::{
    CacheStats, RawDiskCache, ZeroCopyConfig, ZeroCopyManager, ZeroCopyStats,
};
use straightway_cache::{CacheError, IoMode};

use crate::support::{KIB, MIB, Scratch, body, socket_pair, to_the_end};

type Outcome = Result<(), Box<dyn Error>>;

async fn open(scratch: &Scratch) -> Result<RawDiskCache, CacheError> {
    RawDiskCache::new(scratch.path(), 16 * 1024 * 1024, 4096, Duration::from_mins(10)).await
}

#[tokio::test]
async fn lookups_and_a_transfer_to_a_raw_descriptor_are_counted() -> Outcome {
    let scratch = Scratch::new();
    let cache = open(&scratch).await?;
    let data = body(1, MIB);
    cache.store("long", data.clone()).await?;
    cache.store("short", Bytes::from(vec![1; 100])).await?;
    assert!(cache.is_zero_copy_available());
    let retrieved = cache.lookup_zero_copy("long").await?.unwrap();
    assert!(retrieved == data && cache.lookup("long").await?.unwrap() == data);
    assert_eq!(cache.lookup_zero_copy("short").await?.unwrap().len(), 100);
    let mut expected = ZeroCopyStats {
        mmap_reads: 1,
        mmap_bytes: MIB as u64,
        sendfile_transfers: 0,
        sendfile_bytes: 0,
        mmap_skipped: 1,
    };
    assert_eq!(cache.zero_copy_stats().await, expected);

    let (reader, mut writer) = socket_pair();
    let received = std::thread::spawn(move || to_the_end(reader));
    let socket_fd: RawFd = writer.as_raw_fd();
    let bytes_sent = cache.sendfile_to_socket("long", socket_fd).await?;
    assert_eq!(bytes_sent, Some(MIB as u64));
    assert_eq!(cache.sendfile_to_socket("absent", socket_fd).await?, None);
    std::io::Write::write_all(&mut writer, b"still open")?;
    drop(writer);
    assert!(received.join().unwrap() == [&data[..], b"still open"].concat());

    if cache.info().sendfile {
        expected = ZeroCopyStats { sendfile_transfers: 1, sendfile_bytes: MIB as u64, ..expected };
    }
    let stats: CacheStats = cache.stats();
    assert_eq!(stats.zero_copy_stats, expected);
    assert_eq!((stats.objects, stats.misses), (2, 1));
    Ok(())
}

#[tokio::test]
async fn two_fields_configure_a_cache_when_it_opens_and_later() -> Outcome {
    assert_eq!(
        ZeroCopyConfig::default(),
        ZeroCopyConfig { mmap_threshold: 64 * 1024, enable_sendfile: true }
    );
    let scratch = Scratch::new();
    let config = ZeroCopyConfig { mmap_threshold: KIB, enable_sendfile: false };
    let cache =
        RawDiskCache::with_config(scratch.path(), 16 << 20, 4096, Duration::ZERO, config).await?;
    let manager: &ZeroCopyManager = cache.zero_copy();
    assert_eq!(manager.config(), config);
    cache.store("page", body(1, KIB)).await?;
    cache.lookup_zero_copy("page").await?;
    assert_eq!((manager.stats().mmap_reads, manager.stats().mmap_skipped), (1, 0));
    let (_reader, writer) = socket_pair();
    cache.sendfile_to_socket("page", writer.as_raw_fd()).await?;
    assert_eq!(manager.stats().sendfile_transfers, 0);

    let root = straightway_cache::RawDiskCache::from(cache.clone());
    let fixed = straightway_cache::ZeroCopyConfig { adaptive: false, ..config.into() };
    root.zero_copy().set_config(fixed);
    manager.set_config(ZeroCopyConfig { mmap_threshold: MIB, enable_sendfile: true });
    cache.lookup_zero_copy("page").await?;
    assert_eq!(manager.stats().mmap_skipped, 1);
    assert!(!root.zero_copy().config().adaptive);
    Ok(())
}

#[cfg(unix)]
#[tokio::test]
async fn a_descriptor_that_is_not_an_open_socket_is_an_error() -> Outcome {
    let scratch = Scratch::new();
    let cache = open(&scratch).await?;
    cache.store("page", body(1, KIB)).await?;
    let file = tempfile::tempfile()?;
    // A number that was just closed could be given to a socket of another test.
    let not_open = RawFd::MAX;
    for socket_fd in [-1, -100, RawFd::MIN, not_open, file.as_raw_fd()] {
        for key in ["page", "absent"] {
            let sent = cache.sendfile_to_socket(key, socket_fd).await;
            assert!(matches!(sent, Err(CacheError::Io { .. })), "{socket_fd} {sent:?}");
        }
    }
    assert!(cache.sendfile_to_socket("page", -1).await.is_err());
    assert_eq!(file.metadata()?.len(), 0);
    Ok(())
}

#[tokio::test]
async fn a_raw_descriptor_may_be_closed_once_the_transfer_has_begun() -> Outcome {
    let scratch = Scratch::new();
    let cache = open(&scratch).await?;
    cache.store("long", body(1, MIB)).await?;
    let (reader, writer) = socket_pair();
    let mut transfer = Box::pin(cache.sendfile_to_socket("long", writer.as_raw_fd()));
    assert!(futures_util::FutureExt::now_or_never(transfer.as_mut()).is_none());
    drop(writer);
    let received = std::thread::spawn(move || to_the_end(reader));
    assert_eq!(transfer.await?, Some(MIB as u64));
    assert!(received.join().unwrap() == body(1, MIB));
    Ok(())
}

#[tokio::test]
async fn every_form_of_a_socket_is_taken_in_a_spawned_task() -> Outcome {
    async fn generic(cache: &RawDiskCache, socket: impl AsFd) -> Result<Option<u64>, CacheError> {
        cache.sendfile_to_socket("page", socket).await
    }
    let scratch = Scratch::new();
    let builder = RawDiskCache::builder(scratch.path()).size(16 << 20).io(IoMode::Portable);
    let cache = RawDiskCache::from(builder.open().await?);
    cache.store("page", body(1, KIB)).await?;
    let (reader, writer) = socket_pair();
    let sending = tokio::spawn(async move {
        cache.sendfile_to_socket("page", writer.as_raw_fd()).await?;
        cache.sendfile_to_socket("page", writer.as_fd()).await?;
        cache.sendfile_to_socket("page", &writer).await?;
        generic(&cache, &writer).await?;
        cache.sendfile_to_socket("page", writer).await
    });
    sending.await??;
    assert!(to_the_end(reader) == body(1, KIB).repeat(5));
    Ok(())
}
