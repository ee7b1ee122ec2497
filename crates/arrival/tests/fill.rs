//! One transfer, and its readers.
#![allow(clippy::expect_used, reason = "a test that cannot go on says so")]
use std::future::poll_fn;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use straightway_arrival::{
    Copying, Next, Publisher, Reader, Sink, Unfilled, Upstream, Written, fill,
};
use tokio::sync::mpsc;

const CHUNK: usize = 256 * 1024;

/// Sends what a test gives it, and ends when the test drops its sender.
struct Scripted<const HAS_DIGEST: bool>(mpsc::Receiver<Result<Bytes, &'static str>>);

impl<const HAS_DIGEST: bool> Upstream for Scripted<HAS_DIGEST> {
    type Error = &'static str;
    const HAS_DIGEST: bool = HAS_DIGEST;

    async fn next(&mut self, _at: u64) -> Result<Option<Bytes>, &'static str> {
        self.0.recv().await.transpose()
    }

    fn is_verified(&self) -> bool {
        !HAS_DIGEST
    }
}

/// A store with room for some bytes.
#[derive(Debug, Clone)]
struct Memory {
    bytes: Arc<Mutex<Vec<u8>>>,
    room: usize,
    is_right: bool,
}

impl Memory {
    fn with_room(room: usize) -> Self {
        Self { bytes: Arc::default(), room, is_right: true }
    }
}

impl Sink for Memory {
    type Error = &'static str;

    async fn write(&mut self, chunk: &Bytes) -> Result<(), &'static str> {
        let mut bytes = self.bytes.lock();
        if bytes.len() + chunk.len() > self.room {
            return Err("full");
        }
        bytes.extend_from_slice(chunk);
        Ok(())
    }

    async fn finish(self) -> Result<(), &'static str> {
        if self.is_right { Ok(()) } else { Err("other bytes") }
    }
}

impl Written for Memory {
    fn copy(&self, at: u64, max_len: usize) -> Copying {
        let at = usize::try_from(at).expect("small");
        let piece = Bytes::copy_from_slice(&self.bytes.lock()[at..at + max_len]);
        Box::pin(async move { Some(piece) })
    }
}

fn chunk(number: u8) -> Bytes {
    vec![number; CHUNK].into()
}

/// Reads until `len` bytes are there, or there are no more.
async fn read(reader: &mut Reader, len: usize) -> (Vec<u8>, Option<Next>) {
    let mut found = Vec::new();
    while found.len() < len {
        match poll_fn(|cx| reader.poll_next(cx)).await {
            Next::Bytes(bytes) => found.extend_from_slice(&bytes),
            other => return (found, Some(other)),
        }
    }
    (found, None)
}

#[tokio::test]
async fn each_reader_has_its_own_pace() {
    let (sender, upstream) = mpsc::channel(1);
    let publisher = Publisher::default();
    let store = Memory::with_room(usize::MAX);
    publisher.read_along(Some(Arc::new(store.clone())));
    let arrival = publisher.arrival().clone();
    let mut quick = arrival.reader(0, None);
    let mut slow = arrival.reader(0, None);
    let mut part = arrival.reader(3, Some(CHUNK as u64 + 3));
    let filling = tokio::spawn(async move {
        fill(&publisher, &mut Scripted::<false>(upstream), store).await.expect("stored");
    });
    let body: Vec<u8> = (0..12).flat_map(|number| vec![number; CHUNK]).collect();
    for number in 0..12 {
        sender.send(Ok(chunk(number))).await.expect("taken without waiting for readers");
        // A reader that leaves does not end the transfer.
        drop(arrival.reader(0, None));
        assert!(read(&mut quick, CHUNK).await.0 == chunk(number));
    }
    // Most of this is not in memory any more.
    assert!(read(&mut slow, body.len()).await.0 == body);
    assert!(read(&mut part, CHUNK).await.0 == body[3..CHUNK + 3]);
    assert!(matches!(read(&mut part, 1).await.1, Some(Next::End)));
    let mut late = arrival.reader(0, None);
    assert!(!arrival.has_ended());
    drop(sender);
    filling.await.expect("no panic");
    for reader in [&mut quick, &mut slow] {
        assert!(matches!(read(reader, 1).await.1, Some(Next::End)));
    }
    assert!(matches!(read(&mut late, 1).await.1, Some(Next::Elsewhere)));
    assert!(arrival.is_stored().await);
}

#[tokio::test]
async fn a_slow_reader_can_finish_although_the_store_has_no_body_in_the_end() {
    let (sender, upstream) = mpsc::channel(12);
    let publisher = Publisher::default();
    let store = Memory { is_right: false, ..Memory::with_room(usize::MAX) };
    publisher.read_along(Some(Arc::new(store.clone())));
    let mut slow = publisher.arrival().reader(0, None);
    assert!(!slow.stay(), "the rest is still to come");
    for number in 0..12 {
        sender.send(Ok(chunk(number))).await.expect("there is room");
    }
    drop(sender);
    let filled = fill(&publisher, &mut Scripted::<false>(upstream), store).await;
    assert!(matches!(filled, Err(Unfilled::Store("other bytes"))));
    assert!(matches!(read(&mut slow, 1).await.1, Some(Next::Elsewhere)));
    assert!(slow.stay());
    let body: Vec<u8> = (0..12).flat_map(|number| vec![number; CHUNK]).collect();
    let (found, end) = read(&mut slow, usize::MAX).await;
    assert!(found == body && matches!(end, Some(Next::End)), "{end:?}");
}

#[tokio::test]
async fn a_body_that_cannot_be_stored_is_passed_on_to_the_slowest_reader() {
    let (sender, upstream) = mpsc::channel(1);
    let publisher = Publisher::default();
    let store = Memory::with_room(CHUNK);
    let arrival = publisher.arrival().clone();
    let mut reader = arrival.reader(0, None);
    let other = arrival.reader(0, None);
    let filling =
        tokio::spawn(
            async move { fill(&publisher, &mut Scripted::<false>(upstream), store).await },
        );
    let sending = tokio::spawn(async move {
        for number in 0..20 {
            if sender.send(Ok(chunk(number))).await.is_err() {
                return number;
            }
        }
        20
    });
    assert_eq!(read(&mut reader, 2 * CHUNK).await.0.len(), 2 * CHUNK);
    drop(other);
    for number in 2..9 {
        assert!(read(&mut reader, CHUNK).await.0 == chunk(number));
    }
    assert!(!arrival.is_stored().await);
    assert!(!reader.is_too_late());
    assert!(arrival.reader(0, None).is_too_late());
    drop(reader);
    assert!(matches!(filling.await.expect("no panic"), Err(Unfilled::Store("full"))));
    assert!(sending.await.expect("no panic") < 20, "nothing is fetched that has no reader");
}

#[tokio::test]
async fn no_reader_gets_a_whole_body_of_wrong_bytes() {
    for is_right in [true, false] {
        let (sender, upstream) = mpsc::channel(3);
        let publisher = Publisher::default();
        let store = Memory { is_right, ..Memory::with_room(usize::MAX) };
        let mut reader = publisher.arrival().reader(0, None);
        for number in 0..3 {
            sender.send(Ok(chunk(number))).await.expect("there is room");
        }
        drop(sender);
        let filled = fill(&publisher, &mut Scripted::<true>(upstream), store).await;
        assert_eq!(filled.is_ok(), is_right);
        drop(publisher);
        let (found, end) = read(&mut reader, usize::MAX).await;
        if is_right {
            assert!(matches!(end, Some(Next::End | Next::Elsewhere)), "{end:?}");
        } else {
            assert!(matches!(end, Some(Next::Broken)), "{end:?}");
            assert_eq!(found.len(), 2 * CHUNK);
        }
    }
}

#[tokio::test]
async fn readers_learn_that_a_body_broke_off_or_is_elsewhere() {
    for has_room in [true, false] {
        let (sender, upstream) = mpsc::channel(2);
        let publisher = Publisher::default();
        let mut reader = publisher.arrival().reader(0, None);
        sender.send(Ok(chunk(0))).await.expect("there is room");
        sender.send(Err("reset")).await.expect("there is room");
        let store = Memory::with_room(if has_room { CHUNK } else { 0 });
        let filled = fill(&publisher, &mut Scripted::<true>(upstream), store).await;
        match filled {
            Err(Unfilled::Upstream("reset")) if has_room => drop(publisher),
            Err(Unfilled::Store("full")) if !has_room => publisher.leave(false),
            other => panic!("{other:?}"),
        }
        let (found, end) = read(&mut reader, usize::MAX).await;
        assert!(found.is_empty());
        let is_broken = matches!(end, Some(Next::Broken));
        assert_eq!(is_broken, has_room, "{end:?}");
        assert!(!reader.arrival().is_stored().await);
    }
}

#[tokio::test]
async fn kept_bytes_stay_in_memory_after_the_store_until_they_are_released() {
    let (sender, upstream) = mpsc::channel(12);
    let publisher = Publisher::default();
    let kept = publisher.arrival().keep();
    for number in 0..12 {
        sender.send(Ok(chunk(number))).await.expect("queued");
    }
    drop(sender);
    assert!(!kept.is_fully_buffered());
    let store = Memory::with_room(usize::MAX);
    fill(&publisher, &mut Scripted::<false>(upstream), store.clone()).await.expect("stored");
    assert!(kept.is_fully_buffered());
    let (found, end) = read(&mut publisher.arrival().reader(0, None), usize::MAX).await;
    assert!(found == *store.bytes.lock() && matches!(end, Some(Next::End)));
    drop(kept);
    let mut late = publisher.arrival().reader(11 * CHUNK as u64, None);
    assert!(matches!(read(&mut late, 1).await.1, Some(Next::Elsewhere)));
}

#[tokio::test]
async fn only_a_complete_body_in_one_piece_needs_no_reader() {
    let whole = async |pieces: &[Result<Bytes, &'static str>]| {
        let publisher = Publisher::default();
        let (sender, receiver) = mpsc::channel(4);
        let _kept = publisher.arrival().keep();
        for piece in pieces {
            sender.send(piece.clone()).await.expect("room");
        }
        drop(sender);
        let store = Memory::with_room(usize::MAX);
        drop(fill(&publisher, &mut Scripted::<false>(receiver), store).await);
        publisher.arrival().complete_body()
    };
    assert_eq!(whole(&[Ok(chunk(1))]).await, Some(chunk(1)));
    assert_eq!(whole(&[Ok(chunk(1)), Ok(chunk(2))]).await, None);
    assert_eq!(whole(&[Ok(chunk(1)), Err("broken")]).await, None);
}
