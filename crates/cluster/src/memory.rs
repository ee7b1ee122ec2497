//! An object store in memory and an observer that does nothing, for tests and as an example of a store.
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::catalogue::Event;
use crate::ids::{ObjectId, RaftId};
use crate::node::Observer;
use crate::sha256;
use crate::store::{BoxFuture, ObjectInfo, ObjectReader, ObjectSink, ObjectStore, StoreError};

/// An [`Observer`] that ignores all events, for a member that serves no clients.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoObserver;

impl Observer for NoObserver {
    fn event(&self, _: u64, _: &Event) {}
    fn skipped(&self) {}
    fn leader(&self, _: u64, _: RaftId) {}
    fn forget(&self, _: Vec<ObjectId>) {}
}

/// A fault that a test injects into a [`MemoryStore`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fault {
    /// No fault.
    #[default]
    None,
    /// The store accepts only this many more bytes, and then reports that it is full.
    Full(u64),
    /// Each read and write takes this long.
    Slow(Duration),
    /// Reads and writes block until a different fault is set.
    Held,
    /// Reads return wrong bytes.
    Corrupt,
}

#[derive(Debug, Default)]
struct MemoryContents {
    objects: HashMap<ObjectId, (ObjectInfo, Bytes)>,
    attributes: HashMap<ObjectId, Bytes>,
    fault: Fault,
    /// Number of object writes that were abandoned before they finished.
    aborted_writes: u64,
    /// Number of reads and writes that [`Fault::Held`] has blocked.
    blocked_operations: u64,
}

impl MemoryContents {
    /// Subtracts `len` bytes from the free space that [`Fault::Full`] simulates, or fails if too little is left.
    fn take_space(&mut self, len: u64) -> Result<(), StoreError> {
        if let Fault::Full(free_bytes) = &mut self.fault {
            *free_bytes = free_bytes.checked_sub(len).ok_or(StoreError::Full { len: Some(len) })?;
        }
        Ok(())
    }
}

/// An [`ObjectStore`] in memory. Clones share it.
#[derive(Clone, Default)]
pub struct MemoryStore {
    inner: Arc<Mutex<MemoryContents>>,
    fault_changed: Arc<Notify>,
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStore").field("objects", &self.len()).finish()
    }
}

impl MemoryStore {
    /// An empty store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Injects `fault`, replacing the previous fault.
    pub fn fail(&self, fault: Fault) {
        self.inner.lock().fault = fault;
        self.fault_changed.notify_waiters();
    }

    /// Number of stored objects.
    pub fn len(&self) -> usize {
        self.inner.lock().objects.len()
    }

    /// Whether the store has no objects.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The description and body of a stored object.
    pub fn get(&self, id: ObjectId) -> Option<(ObjectInfo, Bytes)> {
        self.inner.lock().objects.get(&id).cloned()
    }

    /// Returns an object's attributes (metadata stored beside the body), or empty bytes if this store has none.
    pub fn attributes(&self, id: ObjectId) -> Bytes {
        self.inner.lock().attributes.get(&id).cloned().unwrap_or_default()
    }

    /// Replaces the attributes of an object. Empty bytes stand for no attributes.
    pub fn set_attributes(&self, id: ObjectId, attributes: Bytes) {
        self.inner.lock().attributes.insert(id, attributes);
    }

    /// Number of object writes that were abandoned before they finished.
    pub fn aborted(&self) -> u64 {
        self.inner.lock().aborted_writes
    }

    /// Returns the number of reads and writes that [`Fault::Held`] has blocked so far.
    pub fn held(&self) -> u64 {
        self.inner.lock().blocked_operations
    }

    /// Stores a complete object synchronously, bypassing injected faults. Returns `info` with the length and digest filled in.
    pub fn insert(&self, id: ObjectId, info: ObjectInfo, body: Bytes) -> ObjectInfo {
        let digest = Some(sha256::digest(&body));
        let info = ObjectInfo { len: Some(body.len() as u64), digest, ..info };
        self.inner.lock().objects.insert(id, (info.clone(), body));
        info
    }

    async fn pause(&self) {
        loop {
            let fault_changed = self.fault_changed.notified();
            let fault = {
                let mut inner = self.inner.lock();
                inner.blocked_operations += u64::from(inner.fault == Fault::Held);
                inner.fault
            };
            match fault {
                Fault::Slow(delay) => return tokio::time::sleep(delay).await,
                Fault::Held => fault_changed.await,
                _ => return,
            }
        }
    }
}

impl ObjectStore for MemoryStore {
    fn open(
        &self,
        id: ObjectId,
    ) -> BoxFuture<'_, Result<Option<Box<dyn ObjectReader>>, StoreError>> {
        Box::pin(async move {
            let object = self.get(id);
            let attributes = self.attributes(id);
            let reader = object.map(|(info, body)| MemoryReader {
                store: self.clone(),
                info,
                attributes,
                body,
            });
            Ok(reader.map(|reader| Box::new(reader) as Box<dyn ObjectReader>))
        })
    }

    fn create<'a>(
        &'a self,
        id: ObjectId,
        info: &'a ObjectInfo,
    ) -> BoxFuture<'a, Result<Box<dyn ObjectSink>, StoreError>> {
        Box::pin(async move {
            if let (Some(len), Fault::Full(free_bytes)) = (info.len, self.inner.lock().fault)
                && len > free_bytes
            {
                return Err(StoreError::Full { len: info.len });
            }
            let sink = Sink {
                store: self.clone(),
                id,
                info: info.clone(),
                attributes: Bytes::new(),
                body: BytesMut::new(),
                is_finished: false,
            };
            Ok(Box::new(sink) as Box<dyn ObjectSink>)
        })
    }

    fn forget(&self, ids: Vec<ObjectId>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut inner = self.inner.lock();
            for id in ids {
                inner.objects.remove(&id);
                inner.attributes.remove(&id);
            }
        })
    }
}

#[derive(Debug)]
struct MemoryReader {
    store: MemoryStore,
    info: ObjectInfo,
    attributes: Bytes,
    body: Bytes,
}

impl ObjectReader for MemoryReader {
    fn info(&self) -> &ObjectInfo {
        &self.info
    }

    fn attributes(&self) -> Bytes {
        self.attributes.clone()
    }

    fn read(&self, offset: u64, max_len: usize) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        Box::pin(async move {
            self.store.pause().await;
            let start = usize::try_from(offset).unwrap_or(usize::MAX).min(self.body.len());
            let end = start.saturating_add(max_len).min(self.body.len());
            let chunk = self.body.slice(start..end);
            if self.store.inner.lock().fault == Fault::Corrupt {
                return Ok(chunk.iter().map(|byte| byte ^ 0x40).collect());
            }
            Ok(chunk)
        })
    }
}

#[derive(Debug)]
struct Sink {
    store: MemoryStore,
    id: ObjectId,
    info: ObjectInfo,
    attributes: Bytes,
    body: BytesMut,
    is_finished: bool,
}

impl Drop for Sink {
    fn drop(&mut self) {
        if !self.is_finished {
            self.store.inner.lock().aborted_writes += 1;
        }
    }
}

impl ObjectSink for Sink {
    fn write(&mut self, chunk: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        Box::pin(async move {
            self.store.pause().await;
            self.store.inner.lock().take_space(chunk.len() as u64)?;
            self.body.extend_from_slice(&chunk);
            Ok(())
        })
    }

    fn set_attributes(&mut self, attributes: Bytes) -> Result<(), StoreError> {
        self.attributes = attributes;
        Ok(())
    }

    fn finish(
        mut self: Box<Self>,
        digest: Option<[u8; 32]>,
    ) -> BoxFuture<'static, Result<[u8; 32], StoreError>> {
        Box::pin(async move {
            let actual_digest: [u8; 32] = sha256::digest(&self.body);
            let expected_digest = digest.or(self.info.digest);
            let has_wrong_len = self.info.len.is_some_and(|len| len != self.body.len() as u64);
            if has_wrong_len
                || expected_digest.is_some_and(|expected_digest| expected_digest != actual_digest)
            {
                return Err(StoreError::Digest);
            }
            self.is_finished = true;
            let info = std::mem::take(&mut self.info);
            let body = std::mem::take(&mut self.body);
            self.store.set_attributes(self.id, std::mem::take(&mut self.attributes));
            self.store.insert(self.id, info, body.freeze());
            Ok(actual_digest)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: ObjectId = ObjectId { node: 1, serial: 1 };

    async fn store(
        store: &MemoryStore,
        info: &ObjectInfo,
        body: &[u8],
    ) -> Result<[u8; 32], StoreError> {
        let mut sink = store.create(ID, info).await?;
        for piece in body.chunks(3) {
            sink.write(Bytes::copy_from_slice(piece)).await?;
        }
        sink.finish(None).await
    }

    #[tokio::test]
    async fn objects_are_written_read_and_deleted() {
        let memory = MemoryStore::new();
        let digest = store(&memory, &ObjectInfo::default(), b"straightway").await.expect("stored");
        let reader = memory.open(ID).await.expect("no fault").expect("there");
        assert_eq!((reader.info().len, reader.info().digest), (Some(11), Some(digest)));
        assert_eq!(&reader.read(8, 100).await.expect("read")[..], b"way");
        assert!(reader.read(11, 1).await.expect("the end").is_empty());
        assert!(memory.get(ID).is_some());
        memory.forget(vec![ID]).await;
        assert!(memory.open(ID).await.expect("no fault").is_none());
    }

    #[tokio::test]
    async fn injected_faults_take_effect() {
        let memory = MemoryStore::new();
        memory.fail(Fault::Full(7));
        let full = store(&memory, &ObjectInfo::default(), b"straightway").await;
        assert!(matches!(full, Err(StoreError::Full { .. })), "{full:?}");
        assert_eq!((memory.len(), memory.aborted()), (0, 1));
        let info = ObjectInfo { len: Some(8), ..ObjectInfo::default() };
        assert!(matches!(memory.create(ID, &info).await, Err(StoreError::Full { len: Some(8) })));
        memory.fail(Fault::None);
        let short = store(&memory, &info, b"short").await;
        assert!(matches!(short, Err(StoreError::Digest)), "{short:?}");
        store(&memory, &ObjectInfo::default(), b"straightway").await.expect("stored");
        memory.fail(Fault::Corrupt);
        let reader = memory.open(ID).await.expect("opened").expect("there");
        assert_ne!(&reader.read(0, 100).await.expect("read")[..], b"straightway");
    }
}
