//! Fetches of objects from other members.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use straightway_cluster::catalogue::Entry;
use straightway_cluster::memory::Fault;
use straightway_cluster::transfer::TransferStats;
use straightway_cluster::{Arriving, ClusterError, Fetched, ObjectId, ObjectStore, StoreError};
use straightway_testing::{skips_long_test, until};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::support::{Node, all_of, begin, on_two_of_three, reader};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_object_passes_through_a_full_store() {
    let len = 3_000_000;
    let (nodes, entry) = on_two_of_three(len).await;
    let other = &nodes[2];
    other.store.fail(Fault::Full(0));
    let (first, second) = tokio::join!(other.cluster.fetch(&entry), other.cluster.fetch(&entry));
    for fetched in [first, second] {
        let Fetched::Arriving(mut arriving) = fetched.expect("begun") else {
            panic!("there is no room for it")
        };
        let mut found = 0;
        while let Some(chunk) = arriving.next().await {
            found += chunk.expect("bytes").len();
        }
        if found < len {
            // A reader whose fetch failed continues with a passage.
            assert!(!arriving.stored().await);
            let rest = u64::try_from(found).unwrap()..entry.len;
            let mut rest = other.cluster.fetch_range(&entry, rest).expect("begun");
            while let Some(chunk) = rest.next().await {
                found += chunk.expect("bytes").len();
            }
        }
        assert_eq!(found, len);
    }
    // Readers pass on before their failed fetch has ended, and the next reader must not join that.
    assert!(!reader(other, &entry).await.stored().await);
    assert!(other.store.get(entry.object).is_none());
    // With room it is kept, and a range of an object without holders is refused before any byte is sent.
    other.store.fail(Fault::None);
    let mut arriving = begin(other, &entry).await;
    assert!(arriving.stored().await, "whether or not it is read");
    assert!(other.store.get(entry.object).is_some());
    let gone = Entry { object: ObjectId { serial: 1, ..entry.object }, ..(*entry).clone() };
    let mut nothing = other.cluster.fetch_range(&Arc::new(gone), 0..10).expect("begun");
    assert!(matches!(nothing.next().await, Some(Err(ClusterError::Refused { .. }))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_reader_does_not_wait_for_the_first_ones_bytes_to_be_stored() {
    if skips_long_test() {
        return;
    }
    let len = 9_000_000;
    let (nodes, entry) = on_two_of_three(len).await;
    let other = &nodes[2];
    other.store.fail(Fault::Held);
    let mut first = reader(other, &entry).await;
    // The first stands still, while the second has all bytes and a third begins.
    assert!(all_of(&mut reader(other, &entry).await).await.expect("bytes") == vec![7; len]);
    let mut third = reader(other, &entry).await;
    let begun = third.next().await.expect("some").expect("bytes");
    assert_eq!(other.store.len(), 0);
    // Once the object is stored, the rest is read from the store.
    other.store.fail(Fault::None);
    assert!(first.stored().await);
    let rest = all_of(&mut third).await.expect("bytes");
    assert!(begun.len() + rest.len() < len, "{}", rest.len());
    assert!(third.stored().await);
    assert!(other.store.get(entry.object).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_with_other_bytes_is_passed_over() {
    let len = 300_000;
    let (nodes, entry) = on_two_of_three(len).await;
    let holds = |at: &usize| nodes[*at].store.get(entry.object).is_some();
    let (holders, others): (Vec<_>, Vec<_>) = (0..3).partition(holds);
    assert_eq!((holders.len(), others.len()), (2, 1));
    let other = &nodes[others[0]];
    let right = vec![7; len];
    // Both, because either may be nearer.
    for &wrong in &holders {
        let store = &nodes[wrong].store;
        let (info, body) = store.get(entry.object).expect("held");
        store.insert(entry.object, info.clone(), Bytes::from(vec![8; len]));
        let mut range = other.cluster.fetch_range(&entry, 0..entry.len).expect("begun");
        assert!(all_of(&mut range).await.expect("bytes") == right);
        let mut whole = begin(other, &entry).await;
        assert!(whole_of(other, &entry, &mut whole).await.expect("bytes") == right);
        assert!(whole.stored().await);
        other.store.forget(vec![entry.object]).await;
        store.insert(entry.object, info, body);
        // A holder that announces the right digest and sends other bytes is detected before the end.
        store.fail(Fault::Corrupt);
        let mut whole = begin(other, &entry).await;
        match whole_of(other, &entry, &mut whole).await {
            Ok(found) => assert!(found == right),
            Err(error) => {
                assert!(matches!(error, ClusterError::Store(StoreError::Digest)), "{error}");
            }
        }
        assert!(whole.stored().await, "from the other one");
        store.fail(Fault::None);
        assert!(other.store.get(entry.object).expect("stored").1 == right);
        other.store.forget(vec![entry.object]).await;
    }
    // Without a holder of the right bytes, no reader gets any.
    for at in holders {
        let (info, _) = nodes[at].store.get(entry.object).expect("held");
        nodes[at].store.insert(entry.object, info, Bytes::from(vec![8; len]));
    }
    let mut range = other.cluster.fetch_range(&entry, 0..10).expect("begun");
    assert!(matches!(range.next().await, Some(Err(ClusterError::Refused { .. }))));
    let mut whole = begin(other, &entry).await;
    assert!(matches!(whole.next().await, Some(Err(ClusterError::Refused { .. }))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_readers_of_ranges_do_not_keep_others_from_theirs() {
    let len = 8_000_000;
    let (nodes, entry) = on_two_of_three(len).await;
    let other = &nodes[2];
    // More readers than transfers of both holders. Each reads slowly, like a distant client.
    let (hurry, _) = tokio::sync::watch::channel(false);
    let mut slow = tokio::task::JoinSet::new();
    for _ in 0..10 {
        let mut arriving = other.cluster.fetch_range(&entry, 0..entry.len).expect("begun");
        let mut hurry = hurry.subscribe();
        let cluster = other.cluster.clone();
        let entry = entry.clone();
        slow.spawn(async move {
            let mut found = 0;
            while found < entry.len {
                match arriving.next().await {
                    Some(chunk) => found += chunk.expect("bytes").len() as u64,
                    // It was disconnected because it is slow, and requests the rest.
                    None => {
                        arriving = cluster.fetch_range(&entry, found..entry.len).expect("begun");
                    }
                }
                // Pause: it reads slowly until the test changes that.
                let pause = tokio::time::sleep(Duration::from_millis(300));
                tokio::select! {
                    () = pause => {}
                    _ = hurry.wait_for(|hurry| *hurry) => {}
                }
            }
            found
        });
    }
    for _ in 0..4 {
        let mut quick = other.cluster.fetch_range(&entry, 5_000_000..6_000_000).expect("begun");
        assert_eq!(all_of(&mut quick).await.expect("its turn comes").len(), 1_000_000);
    }
    hurry.send_replace(true);
    assert_eq!(slow.join_all().await, vec![entry.len; 10]);
}

/// Three members, an object that the third lacks, and its fetch of that object, which has begun and stands still.
async fn standing_fetch() -> (Vec<Node>, Arc<Entry>, Arriving) {
    let (nodes, entry) = on_two_of_three(9_000_000).await;
    let other = &nodes[2];
    other.store.fail(Fault::Held);
    let first = reader(other, &entry).await;
    until("its bytes arrive", || other.store.held() > 0).await;
    (nodes, entry, first)
}

/// The bytes that a reader gets: those that arrive, and the rest from the store once the object is there.
async fn whole_of(
    node: &Node,
    entry: &Entry,
    arriving: &mut Arriving,
) -> Result<Vec<u8>, ClusterError> {
    let mut found = all_of(arriving).await?;
    if arriving.stored().await {
        let (_, body) = node.store.get(entry.object).expect("stored");
        found.extend_from_slice(&body[found.len()..]);
    }
    Ok(found)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_number_of_readers_that_bypass_a_stalled_fetch_is_limited() {
    /// `MAX_HEDGED_TRANSFERS` in `node/objects/fetch.rs`.
    const AT_A_TIME: usize = 64;
    if skips_long_test() {
        return;
    }
    let (nodes, entry, mut first) = standing_fetch().await;
    let other = &nodes[2];
    let passing = Arc::new(AtomicUsize::new(0));
    let released = Arc::new(AtomicBool::new(false));
    let mut readers = JoinSet::new();
    for _ in 0..AT_A_TIME + 6 {
        let mut arriving = reader(other, &entry).await;
        let passing = passing.clone();
        let released = released.clone();
        readers.spawn(async move {
            let mut went = false;
            while let Some(chunk) = arriving.next().await {
                chunk.expect("bytes");
                if !went && !released.load(Ordering::Relaxed) {
                    went = true;
                    passing.fetch_add(1, Ordering::Relaxed);
                }
                // Pause: it must not read everything before the others have begun.
                tokio::time::sleep(Duration::from_millis(300)).await;
            }
            assert!(arriving.stored().await);
            went
        });
    }
    until("the maximum number of readers bypass the fetch", || {
        passing.load(Ordering::Relaxed) == AT_A_TIME
    })
    .await;
    released.store(true, Ordering::Relaxed);
    other.store.fail(Fault::None);
    assert!(first.stored().await);
    let went = readers.join_all().await.into_iter().filter(|went| *went).count();
    assert_eq!(went, AT_A_TIME, "the others waited");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_passage_waits_for_the_fetch_if_no_other_member_has_the_bytes() {
    if skips_long_test() {
        return;
    }
    let (nodes, entry, mut first) = standing_fetch().await;
    let other = &nodes[2];
    // The first continues with its open transfer.
    let lose = async || {
        for node in &nodes {
            node.store.forget(vec![entry.object]).await;
        }
    };
    let held = nodes[0].store.get(entry.object).expect("held");
    lose().await;
    let mut second = reader(other, &entry).await;
    nothing_comes(&mut second).await;
    other.store.fail(Fault::None);
    assert!(all_of(&mut second).await.expect("no error").is_empty());
    assert!(first.stored().await && second.stored().await);
    // If the first fails, the second fails as well.
    lose().await;
    nodes[0].store.insert(entry.object, held.0, held.1);
    other.store.fail(Fault::Held);
    let before = other.store.held();
    let mut first = reader(other, &entry).await;
    until("its bytes arrive", || other.store.held() > before).await;
    lose().await;
    let mut second = reader(other, &entry).await;
    nothing_comes(&mut second).await;
    other.store.fail(Fault::Full(0));
    let came = all_of(&mut second).await;
    assert!(matches!(came, Err(ClusterError::Refused { .. })), "{came:?}");
    assert!(!first.stored().await && !second.stored().await);
}

/// Waits until a reader has requested a passage beside a fetch that stands still.
async fn nothing_comes(arriving: &mut Arriving) {
    // Longer than `HEDGE_DELAY` in `node/objects/fetch.rs`.
    let waited = timeout(Duration::from_secs(4), arriving.next()).await;
    assert!(waited.is_err(), "{waited:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_readers_of_an_object_share_one_transfer() {
    let len = 900_000;
    let (nodes, entry) = on_two_of_three(len).await;
    let other = &nodes[2];
    let mut readers: Vec<_> = Vec::new();
    other.store.fail(Fault::Held);
    for _ in 0..100 {
        readers.push(reader(other, &entry).await);
    }
    other.store.fail(Fault::None);
    // A reader that does not read, and one that leaves, delay no other.
    let mut idle = readers.pop().expect("some");
    drop(readers.pop());
    for reader in &mut readers {
        assert!(whole_of(other, &entry, reader).await.expect("bytes") == vec![7; len]);
    }
    assert!(idle.stored().await);
    let count = |of: fn(&TransferStats) -> u64| {
        nodes.iter().map(|node| of(&node.cluster.metrics().transfers)).sum::<u64>()
    };
    // The counter is updated after the last byte, which the reader may have read already.
    until("it is counted", || count(|stats| stats.sent) > 0).await;
    assert_eq!((count(|stats| stats.sent), count(|stats| stats.parts)), (1, 0));
}
