//! Publishes committed changes of the cluster in this node's feed, in commit order. Reports objects that left this node's cache
//! to the cluster.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures_util::FutureExt as _;
use straightway_artifacts::LocalMember;
use straightway_cache::{ObjectMeta, Observer as CacheObserver, Purge, Removal};
use straightway_cluster::catalogue::{Entry, Event, Scope as Purged};
use straightway_cluster::transfer::ChunkSource;
use straightway_cluster::{BoxFuture, Cluster, ObjectId, ObjectStore, Observer, RaftId};
use straightway_codec::event::{EventRef, Kind, Scope};
use straightway_proxy::MissedPurgeCause;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;

use super::answers::handle;
use super::link::CallServer;
use super::store::{CacheStore, meta_of};
use crate::boxed;
use crate::certificate::ServedCertificate;
use crate::feed::FeedObserver;
use crate::objects::CacheEvents;
use crate::objects::names::{KEEP_PREFIX, object_of_key};
use crate::storage::Storage;
use crate::validators::etag;

/// The capacity, in batches, of the queue of removed cluster objects whose local copies are still to be deleted.
const REMOVAL_QUEUE_CAPACITY: usize = 1024;

/// Connects the cluster to this node. Publishes committed changes to the live feed, applies purges, answers other members' requests, and
/// reports lost local copies.
#[derive(Debug)]
pub(crate) struct ClusterObserver {
    feed: Arc<FeedObserver>,
    cache_events: CacheEvents,
    /// Applies Raft log entries to the state outside the object catalogue: the artifact ledger and the cached origin responses.
    pub(crate) member: Arc<LocalMember>,
    call_server: CallServer,
    cluster: OnceLock<Cluster>,
    removal_tx: OnceLock<mpsc::Sender<Vec<ObjectId>>>,
    /// The cache, and the runtime on which purges and other members' queries run. The cluster's own runtime is not used, because it must
    /// stay free for network traffic.
    storage_and_runtime: OnceLock<(Storage, Handle)>,
    full_purge: Notify,
    /// True during the member's first start. A Raft snapshot received at that time is the initial state transfer, not a sign that the
    /// member fell behind and missed purges.
    pub(crate) is_first_start: AtomicBool,
}

impl ClusterObserver {
    pub(crate) fn new(
        feed: Arc<FeedObserver>,
        certificate: Option<ServedCertificate>,
    ) -> Arc<Self> {
        let member = Arc::new(LocalMember::default());
        Arc::new(Self {
            cache_events: CacheEvents::new(feed.clone()),
            feed,
            call_server: CallServer::new(member.clone(), certificate),
            member,
            cluster: OnceLock::new(),
            removal_tx: OnceLock::new(),
            storage_and_runtime: OnceLock::new(),
            full_purge: Notify::new(),
            is_first_start: false.into(),
        })
    }

    /// Attaches the opened cache, and spawns a task that deletes the local copies of objects that the cluster has removed.
    pub(crate) fn attach_storage(&self, storage: &Storage) {
        // This method is called only once, at startup, so `set` cannot fail.
        let _ = self.storage_and_runtime.set((storage.clone(), Handle::current()));
        let (removal_tx, mut removal_rx) = mpsc::channel(REMOVAL_QUEUE_CAPACITY);
        let store = CacheStore::new(storage.clone());
        if self.removal_tx.set(removal_tx).is_ok() {
            boxed::spawn(async move {
                let mut batches = Vec::new();
                while removal_rx.recv_many(&mut batches, 64).await > 0 {
                    store.forget(batches.drain(..).flatten().collect()).await;
                }
            });
        }
    }

    /// Runs `change`, such as a purge, to completion. Blocks the calling thread, which applies the Raft log.
    fn apply_blocking(&self, change: impl Future<Output = ()>) {
        if let Some((_, runtime)) = self.storage_and_runtime.get() {
            runtime.block_on(change.boxed_local());
        }
    }

    /// Waits until the whole cache is purged. Installing a Raft snapshot also ends the wait, because the snapshot may include such a purge.
    /// If either has happened since the last call, returns at once.
    pub(super) async fn wait_for_full_purge(&self) {
        self.full_purge.notified().await;
    }

    /// Stores the cluster handle. Called once the cluster has started.
    pub(crate) fn set_cluster(&self, cluster: Cluster) {
        // This method is called only once, at startup, so `set` cannot fail.
        let _ = self.cluster.set(cluster);
    }

    fn publish_event(&self, kind: Kind, entry: &Entry) {
        self.feed.publish(&EventRef { kind, key: &entry.key, ..EventRef::default() });
    }

    fn publish_stored(&self, entry: &Entry) {
        let meta = meta_of(entry);
        let etag = etag::of(&meta);
        self.feed.publish(&EventRef {
            kind: Kind::Stored,
            key: &entry.key,
            len: meta.len,
            content_type: meta.content_type.as_deref(),
            tags: &meta.tags,
            etag: Some(&etag),
            expires_ms: meta.expires_ms,
            ..EventRef::default()
        });
    }
}

impl Observer for ClusterObserver {
    fn event(&self, _index: u64, event: &Event) {
        match event {
            Event::Stored(entry)
            | Event::Removed(entry)
            | Event::Expired(entry)
            | Event::Evicted(entry)
                if entry.key.starts_with(KEEP_PREFIX) => {}
            Event::Stored(entry) => self.publish_stored(entry),
            Event::Removed(entry) => self.publish_event(Kind::Removed, entry),
            Event::Expired(entry) => self.publish_event(Kind::Expired, entry),
            Event::Evicted(entry) => self.publish_event(Kind::Evicted, entry),
            Event::Purged { scope, value, .. } => {
                let scope = match scope {
                    Purged::Key => Scope::Key,
                    Purged::Prefix => Scope::Prefix,
                    Purged::Tag => Scope::Tag,
                    Purged::All => Scope::All,
                };
                self.feed.publish_purge(value, scope);
                if scope == Scope::All {
                    self.full_purge.notify_one();
                }
            }
            Event::Joined(member) | Event::Changed(member) | Event::Left(member) => {
                self.feed.publish(&EventRef {
                    kind: Kind::Member,
                    key: &member.id.to_string(),
                    ..EventRef::default()
                });
            }
        }
    }

    fn purging(&self, index: u64, scope: Purged, value: &str) {
        self.apply_blocking(self.member.purge(index, &purge_of(scope, value)));
    }

    fn attached(&self, index: u64, attachment: &[u8]) {
        self.apply_blocking(self.member.apply_entry(index, attachment));
    }

    fn purging_softly(&self, index: u64, scope: Purged, value: &str) {
        self.apply_blocking(self.member.purge_softly(index, &purge_of(scope, value)));
    }

    fn keeps<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move { self.member.invalidate_fetches_and_check_cached(key) })
    }

    fn answer<'a>(&'a self, request: &'a [u8]) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            if let Some(reply) = self.call_server.reply(request).await {
                return reply.map_err(|error| error.0);
            }
            let request = serde_json::from_slice(request)
                .map_err(|_| "it does not know the question; upgrade it")?;
            let (storage, runtime) = self.storage_and_runtime.get().ok_or("it is starting")?;
            // Use a `JoinSet`, so that the task is aborted if this future is dropped.
            let mut task = JoinSet::new();
            task.spawn_on(handle(request, storage.clone(), self.member.proxy()).boxed(), runtime);
            task.join_next().await.and_then(Result::ok).ok_or("it is being stopped")?
        })
    }

    fn open_unlogged(&self, request: Vec<u8>) -> BoxFuture<'_, Option<Box<dyn ChunkSource>>> {
        Box::pin(async move {
            let result = self.call_server.open_pull(&request).await;
            result.inspect_err(|error| tracing::debug!(%error, "this member refuses a pull")).ok()
        })
    }

    fn skipping(&self, index: u64) {
        let is_first_start = self.is_first_start.load(Ordering::Acquire);
        let reason =
            if is_first_start { MissedPurgeCause::OtherCache } else { MissedPurgeCause::Snapshot };
        self.apply_blocking(self.member.skip_entries(index, reason));
        self.full_purge.notify_one();
    }

    fn skipped(&self) {
        self.feed.publish(&EventRef { kind: Kind::Gap, ..EventRef::default() });
    }

    fn leader(&self, term: u64, leader: RaftId) {
        tracing::info!(leader, term, "the cluster has a leader");
        let key = leader.to_string();
        self.feed.publish(&EventRef { kind: Kind::Leader, key: &key, ..EventRef::default() });
    }

    fn forget(&self, objects: Vec<ObjectId>) {
        let Some(queue) = self.removal_tx.get() else { return };
        if let Err(error) = queue.try_send(objects) {
            // Dropping the batch is safe. The objects are no longer served, and the periodic sweep will delete their local copies.
            tracing::debug!(%error, "removed objects stay in the cache until the next sweep");
        }
    }
}

impl CacheObserver for ClusterObserver {
    fn stored(&self, key: &str, meta: &ObjectMeta) {
        if object_of_key(key).is_none() {
            self.cache_events.stored(key, meta);
        }
    }

    fn removed(&self, key: &str, reason: Removal) {
        let Some(object) = object_of_key(key) else {
            return self.cache_events.removed(key, reason);
        };
        // Do not report a record of kept content as lost, because this node rewrites it from its local state.
        let is_record = || {
            self.storage_and_runtime
                .get()
                .is_some_and(|(storage, _)| storage.responses().is_kept(key))
        };
        if reason != Removal::Removed
            && !is_record()
            && let Some(cluster) = self.cluster.get()
        {
            match reason {
                Removal::Corrupt => cluster.damaged(object),
                _ => cluster.lost(object),
            }
        }
    }

    fn purged(&self, target: &Purge) {
        self.cache_events.purged(target);
    }
}

fn purge_of(scope: Purged, value: &str) -> Purge {
    match scope {
        Purged::Key => Purge::Key(value.to_owned()),
        Purged::Prefix => Purge::Prefix(value.to_owned()),
        Purged::Tag => Purge::Tag(value.to_owned()),
        Purged::All => Purge::All,
    }
}
