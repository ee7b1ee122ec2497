//! `get_or_fetch` beside other callers, cancellations, failures, and changes of its key.
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{join_all, try_join_all};
use straightway_cache::{CacheError, Purge, RawDiskCache, StoreOptions};
use tokio::sync::oneshot;

use crate::support::{KIB, MIB, Scratch, body};

type Answer = Result<Bytes, CacheError>;

/// A call for the key `a/k` that is polled only when the test says so. Its fetch returns what is sent to `source`.
struct Caller {
    call: Pin<Box<dyn Future<Output = Answer> + Send>>,
    source: oneshot::Sender<io::Result<Bytes>>,
}

impl Caller {
    /// Starts a call, which is fetching or waiting afterwards. A miss of a new key reads no disk, so one poll is enough.
    fn start(cache: &RawDiskCache, fetches: &Arc<AtomicUsize>) -> Self {
        let (source, fetched) = oneshot::channel();
        let cache = cache.clone();
        let fetches = fetches.clone();
        let fetch = async move || {
            fetches.fetch_add(1, Ordering::SeqCst);
            fetched.await.expect("the source answers")
        };
        let mut call = async move { cache.get_or_fetch("a/k", fetch).await }.boxed();
        assert!(call.as_mut().now_or_never().is_none());
        Self { call, source }
    }

    async fn finish(self, fetched: io::Result<Bytes>) -> Answer {
        drop(self.source.send(fetched));
        self.call.await
    }
}

fn outage() -> io::Result<Bytes> {
    Err(io::ErrorKind::TimedOut.into())
}

fn is_outage(answer: &Answer) -> bool {
    matches!(answer, Err(CacheError::Fetch { source, .. }) if source.is::<io::Error>())
}

async fn stored(cache: &RawDiskCache) -> Option<Bytes> {
    cache.lookup("a/k").await.expect("looked up")
}

#[tokio::test]
async fn a_body_that_one_caller_finds_stored_is_not_shared_after_its_removal() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    let fetches = Arc::default();
    let [cancelled, finding, waiting] = [(); 3].map(|()| Caller::start(&cache, &fetches));
    cache.store("a/k", "stored".into()).await.expect("stored");
    drop(cancelled);
    assert_eq!(finding.finish(outage()).await.expect("found"), "stored");
    assert!(cache.remove("a/k").await.expect("removed"));
    assert_eq!(waiting.finish(Ok("new".into())).await.expect("fetched"), "new");
    assert_eq!(fetches.load(Ordering::SeqCst), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_misses_of_each_key_run_one_fetch() {
    let scratch = Scratch::new();
    let cache = scratch.cache(32 * MIB).await;
    let fetches = Arc::new(AtomicUsize::new(0));
    let tasks = (0..16).map(|_| {
        let cache = cache.clone();
        let fetches = fetches.clone();
        tokio::spawn(async move {
            for key in 0..100 {
                let fetch = async || {
                    fetches.fetch_add(1, Ordering::SeqCst);
                    tokio::task::yield_now().await;
                    Ok::<_, io::Error>(body(key, 1000))
                };
                let found = cache.get_or_fetch(&key.to_string(), fetch).await.expect("fetched");
                assert!(found == body(key, 1000));
            }
        })
    });
    try_join_all(tasks).await.expect("no task failed");
    let stats = cache.stats();
    assert_eq!((fetches.load(Ordering::SeqCst), stats.stores), (100, 100));
}

#[tokio::test]
async fn a_waiting_caller_takes_over_from_one_that_is_cancelled_fails_or_panics() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    let fetches = Arc::default();
    let [cancelled, impatient, failing, panicking, fetching, waiting] =
        [(); 6].map(|()| Caller::start(&cache, &fetches));
    drop((impatient, cancelled));
    assert!(is_outage(&failing.finish(outage()).await));
    drop(panicking.source);
    assert!(tokio::spawn(panicking.call).await.is_err());
    assert_eq!(fetching.finish(Ok("new".into())).await.expect("fetched"), "new");
    assert_eq!(waiting.finish(outage()).await.expect("shared"), "new");
    assert_eq!((fetches.load(Ordering::SeqCst), stored(&cache).await), (4, Some("new".into())));
}

#[tokio::test]
async fn a_caller_that_is_cancelled_during_its_store_costs_no_second_fetch() {
    let scratch = Scratch::new();
    let cache = scratch.cache(64 * MIB).await;
    let fetches = Arc::default();
    let [cancelled, waiting] = [(); 2].map(|()| Caller::start(&cache, &fetches));
    drop(cancelled.finish(Ok(body(1, 8 * MIB))).now_or_never());
    assert!(waiting.finish(outage()).await.expect("shared") == body(1, 8 * MIB));
    assert!(stored(&cache).await == Some(body(1, 8 * MIB)));
}

#[tokio::test]
async fn an_outage_costs_each_caller_two_fetches_at_most_and_is_not_cached() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    let fetches = Arc::default();
    let callers = [(); 16].map(|()| Caller::start(&cache, &fetches));
    let answers = join_all(callers.map(|caller| caller.finish(outage()))).await;
    assert!(answers.iter().all(is_outage), "{answers:?}");
    assert_eq!(fetches.load(Ordering::SeqCst), 2);
    assert!(!cache.may_contain("a/k"), "the flight has ended");
    let later = Caller::start(&cache, &fetches).finish(Ok("new".into())).await;
    assert_eq!(later.expect("fetched"), "new");
}

#[tokio::test]
async fn callers_that_keep_coming_during_an_outage_do_not_all_wait_for_the_first() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    let fetches = Arc::default();
    let mut fetching = Caller::start(&cache, &fetches);
    for turn in 1..20 {
        let mut next = Caller::start(&cache, &fetches);
        if fetches.load(Ordering::SeqCst) > turn {
            return;
        }
        assert!(is_outage(&fetching.finish(outage()).await));
        assert!(next.call.as_mut().now_or_never().is_none());
        fetching = next;
    }
    panic!("one flight lasts as long as the outage, so no later purge is ever retired");
}

#[tokio::test]
async fn a_body_that_cannot_be_stored_reaches_all_its_callers_and_no_later_one() {
    let scratch = Scratch::new();
    let cache = scratch.builder(16 * MIB).max_object(KIB as u64).open().await.expect("opened");
    let fetches = Arc::default();
    let [fetching, waiting] = [(); 2].map(|()| Caller::start(&cache, &fetches));
    assert_eq!(fetching.finish(Ok(body(1, 2 * KIB))).await.expect("fetched"), body(1, 2 * KIB));
    let later = Caller::start(&cache, &fetches);
    assert_eq!(waiting.finish(outage()).await.expect("shared"), body(1, 2 * KIB));
    assert!(is_outage(&later.finish(outage()).await));
}

async fn change(cache: &RawDiskCache, kind: usize) {
    match kind {
        0 => drop(cache.remove("a/k").await.expect("removed")),
        1 => cache.discard(&["a/k".to_owned()]).await.expect("discarded"),
        2 => drop(cache.purge(Purge::Key("a/k".into())).await.expect("purged")),
        3 => drop(cache.purge(Purge::Prefix("a/".into())).await.expect("purged")),
        4 => drop(cache.purge(Purge::All).await.expect("purged")),
        _ => {
            let options = StoreOptions { ttl: Some(Duration::ZERO), ..StoreOptions::default() };
            cache.store_with("a/k", "expired".into(), options).await.expect("stored");
        }
    }
}

#[tokio::test]
async fn a_fetch_from_before_a_change_is_neither_stored_nor_given_to_later_callers() {
    for kind in 0..6 {
        let scratch = Scratch::new();
        let cache = scratch.cache(16 * MIB).await;
        let fetches = Arc::default();
        let earlier = Caller::start(&cache, &fetches);
        change(&cache, kind).await;
        let later = Caller::start(&cache, &fetches);
        assert_eq!(earlier.finish(Ok("old".into())).await.expect("fetched"), "old");
        assert_eq!(stored(&cache).await, None, "change {kind}");
        let last = Caller::start(&cache, &fetches);
        assert_eq!(later.finish(Ok("new".into())).await.expect("fetched"), "new", "change {kind}");
        assert_eq!(last.finish(outage()).await.expect("shared"), "new");
        assert_eq!(stored(&cache).await, Some("new".into()), "change {kind}");
    }
}

#[tokio::test]
async fn a_change_during_the_store_of_a_fetched_body_wins() {
    for kind in 0..6 {
        let scratch = Scratch::new();
        let cache = scratch.cache(64 * MIB).await;
        let mut call = Box::pin(Caller::start(&cache, &Arc::default()).finish(Ok(body(1, MIB))));
        let answer = call.as_mut().now_or_never();
        change(&cache, kind).await;
        if answer.is_none() {
            call.await.expect("fetched");
        }
        assert!(stored(&cache).await.is_none(), "change {kind}");
    }
}

#[tokio::test]
async fn a_store_during_a_fetch_stays_and_changes_of_other_keys_have_no_effect() {
    let scratch = Scratch::new();
    let cache = scratch.cache(16 * MIB).await;
    let fetches = Arc::default();
    let fetching = Caller::start(&cache, &fetches);
    cache.purge(Purge::Prefix("b/".into())).await.expect("purged");
    cache.remove("a/other").await.expect("removed");
    let waiting = Caller::start(&cache, &fetches);
    assert_eq!(fetches.load(Ordering::SeqCst), 1);
    cache.store("a/k", "new".into()).await.expect("stored");
    assert_eq!(fetching.finish(Ok("old".into())).await.expect("fetched"), "old");
    assert_eq!(waiting.finish(outage()).await.expect("shared"), "old");
    assert_eq!(stored(&cache).await, Some("new".into()));
}
