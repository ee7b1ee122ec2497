//! Publishes committed changes of the cluster in this node's feed, in commit order. Reports objects that left this node's cache
//! to the cluster.
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use straightway_artifacts::keep::{KEEP_QUESTION, Keeps};
use straightway_cache::{ObjectMeta, Observer as CacheObserver, Purge, Removal};
use straightway_cluster::catalogue::{Entry, Event, Scope as Purged};
use straightway_cluster::transfer::ChunkSource;
use straightway_cluster::{BoxFuture, Cluster, ObjectId, ObjectStore, Observer, RaftId};
use straightway_codec::event::{EventRef, Kind, Scope};
use straightway_proxy::{
    CERTIFICATE_QUESTION, MissedPurges, Proxy, REVOKE_QUESTION, ResponseStore, STRIPE_QUESTION,
};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;

use super::answers::answer;
use super::store::{CacheStore, meta_of};
use crate::certificate::ServedCertificate;
use crate::feed::FeedObserver;
use crate::objects::CacheEvents;
use crate::objects::names::{KEEP_PREFIX, object_of_key};
use crate::storage::Storage;
use crate::validators::etag;

/// Most batches of removed objects in the queue.
const FORGET_QUEUE: usize = 1024;

/// Observes both the cluster and the cache.
#[derive(Debug)]
pub(crate) struct ClusterObserver {
    feed: Arc<FeedObserver>,
    cache_events: CacheEvents,
    certificate: Option<ServedCertificate>,
    cluster: OnceLock<Cluster>,
    forget: OnceLock<mpsc::Sender<Vec<ObjectId>>>,
    /// The responses of origins, of which the catalogue does not know, and the runtime that purges them.
    responses: OnceLock<(ResponseStore, Handle)>,
    origins: OnceLock<Arc<Proxy>>,
    /// The cache, and the runtime that answers questions about it. That of the cluster must stay free for its connections.
    answering: OnceLock<(Storage, Handle)>,
    keeps: OnceLock<Weak<Keeps>>,
    emptied: Notify,
    /// Set during the first start of a member, whose first snapshot hides nothing that was meant for its cache.
    pub(crate) is_new: AtomicBool,
}

impl ClusterObserver {
    pub(crate) fn new(
        feed: Arc<FeedObserver>,
        certificate: Option<ServedCertificate>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cache_events: CacheEvents::new(feed.clone()),
            feed,
            certificate,
            cluster: OnceLock::new(),
            forget: OnceLock::new(),
            responses: OnceLock::new(),
            origins: OnceLock::new(),
            answering: OnceLock::new(),
            keeps: OnceLock::new(),
            emptied: Notify::new(),
            is_new: false.into(),
        })
    }

    /// Called once the cache is open. From then on, objects that the cluster no longer serves are removed from it.
    pub(crate) fn open(&self, storage: &Storage) {
        // Set once, at the start.
        let _ = self.answering.set((storage.clone(), Handle::current()));
        let (sender, mut objects) = mpsc::channel(FORGET_QUEUE);
        let store = CacheStore::new(storage.clone());
        if self.forget.set(sender).is_ok() {
            tokio::spawn(async move {
                let mut some = Vec::new();
                while objects.recv_many(&mut some, 64).await > 0 {
                    store.forget(some.drain(..).flatten().collect()).await;
                }
            });
        }
    }

    /// The cache holds responses of origins: purges of the cluster hold for them too.
    pub(crate) fn keeps_responses(&self, storage: &Storage) {
        // Set once, at the start; so is the next.
        let _ = self.responses.set((storage.responses().clone(), Handle::current()));
    }

    /// Called if the node has origins.
    pub(crate) fn asks_origins(&self, origins: &Arc<Proxy>) {
        let _ = self.origins.set(origins.clone());
    }

    /// Called once the keeps are read.
    pub(crate) fn answers_keeps(&self, keeps: Weak<Keeps>) {
        let _ = self.keeps.set(keeps);
    }

    /// Applies a purge to the stored responses with `change`, and to those in flight.
    fn change_responses(&self, index: u64, what: &Purge, change: impl AsyncFnOnce(&ResponseStore)) {
        // Also called after the purge, because a request to the origin may have started from a response that was found in between.
        let outdate = || {
            if let Some(origins) = self.origins.get() {
                origins.note_purge(index, what);
            }
        };
        outdate();
        if let Some((responses, runtime)) = self.responses.get() {
            runtime.block_on(change(responses));
        }
        outdate();
    }

    /// Returns once everything has been purged, or a snapshot may have hidden such a purge, since the last call.
    pub(super) async fn emptied(&self) {
        self.emptied.notified().await;
    }

    /// Called once the cluster runs.
    pub(crate) fn joined(&self, cluster: Cluster) {
        // Set once, at the start.
        let _ = self.cluster.set(cluster);
    }

    fn about(&self, kind: Kind, entry: &Entry) {
        self.feed.tell(&EventRef { kind, key: &entry.key, ..EventRef::default() });
    }

    fn stored_entry(&self, entry: &Entry) {
        let meta = meta_of(entry);
        let etag = etag::of(&meta);
        self.feed.tell(&EventRef {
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
            Event::Stored(entry) => self.stored_entry(entry),
            Event::Removed(entry) => self.about(Kind::Removed, entry),
            Event::Expired(entry) => self.about(Kind::Expired, entry),
            Event::Evicted(entry) => self.about(Kind::Evicted, entry),
            Event::Purged { scope, value, .. } => {
                let scope = match scope {
                    Purged::Key => Scope::Key,
                    Purged::Prefix => Scope::Prefix,
                    Purged::Tag => Scope::Tag,
                    Purged::All => Scope::All,
                };
                self.feed.tell_purge(value, scope);
            }
            Event::Joined(member) | Event::Changed(member) | Event::Left(member) => {
                self.feed.tell(&EventRef {
                    kind: Kind::Member,
                    key: &member.id.to_string(),
                    ..EventRef::default()
                });
            }
        }
    }

    fn purging(&self, index: u64, scope: Purged, value: &str) {
        let what = purge_of(scope, value);
        self.change_responses(index, &what, async |responses| responses.purge(&what).await);
        if what == Purge::All {
            self.emptied.notify_one();
        }
    }

    fn purging_softly(&self, index: u64, scope: Purged, value: &str) {
        let what = purge_of(scope, value);
        self.change_responses(index, &what, async |responses| {
            if let Err(error) = responses.purge_softly(&what).await {
                tracing::warn!(%error, "a soft purge cannot be recorded in the data folder, so its responses are removed");
                responses.purge(&what).await;
            }
        });
    }

    fn keeps<'a>(&'a self, key: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            // A member asks because the key is outdated. A relayed request is in flight only once its response is here, which must not be stored.
            if let Some(origins) = self.origins.get() {
                origins.note_purge(0, &Purge::Key(key.to_owned()));
            }
            // In this order: a response is stored before the question for it ends.
            if self.origins.get().is_some_and(|origins| origins.is_asking_for(key)) {
                return true;
            }
            self.responses.get().is_some_and(|(responses, _)| responses.may_hold(key))
        })
    }

    fn answer<'a>(&'a self, question: &'a [u8]) -> BoxFuture<'a, Result<Bytes, String>> {
        Box::pin(async move {
            if let Some(question) = question.strip_prefix(KEEP_QUESTION) {
                let keeps = self.keeps.get().and_then(Weak::upgrade);
                let (keeps, (_, runtime)) =
                    keeps.zip(self.answering.get()).ok_or("it is starting")?;
                let answer = runtime.spawn(keeps.answer(question.to_vec())).await;
                return answer.map_err(|_| "it is being stopped")?;
            }
            if let Some(keys) = question.strip_prefix(REVOKE_QUESTION) {
                let (proxy, (_, runtime)) =
                    self.origins.get().zip(self.answering.get()).ok_or("it has no routes")?;
                drop(runtime.spawn(proxy.clone().revoke(keys.to_vec())).await);
                return Ok(Bytes::new());
            }
            if question == CERTIFICATE_QUESTION {
                let leaf = self.certificate.as_ref().and_then(ServedCertificate::leaf);
                return leaf.ok_or_else(|| "it has no TLS".to_owned());
            }
            if let Some(answer) =
                self.origins.get().and_then(|own| own.answer_for_mirrors(question))
            {
                return Ok(answer.into());
            }
            if question == STRIPE_QUESTION {
                return Ok(self.origins.get().ok_or("it has no routes")?.stripe_offer().into());
            }
            let question = serde_json::from_slice(question)
                .map_err(|_| "it does not know the question; upgrade it")?;
            let (storage, runtime) = self.answering.get().ok_or("it is starting")?;
            // Dropping the set ends the work.
            let mut task = JoinSet::new();
            task.spawn_on(answer(question, storage.clone(), self.origins.get().cloned()), runtime);
            task.join_next().await.and_then(Result::ok).ok_or("it is being stopped")?
        })
    }

    fn open_unlogged(&self, question: Vec<u8>) -> BoxFuture<'_, Option<Box<dyn ChunkSource>>> {
        Box::pin(async move {
            let opening = self.keeps.get()?.upgrade()?.open_bulk(question);
            self.answering.get()?.1.spawn(opening).await.ok()?
        })
    }

    fn skipping(&self, index: u64) {
        let is_new = self.is_new.load(Ordering::Acquire);
        let why = if is_new { MissedPurges::OtherCache } else { MissedPurges::Snapshot };
        self.change_responses(index, &Purge::All, async |responses| {
            responses.skip_purges(why).await;
        });
        self.emptied.notify_one();
    }

    fn skipped(&self) {
        self.feed.tell(&EventRef { kind: Kind::Gap, ..EventRef::default() });
    }

    fn leader(&self, term: u64, leader: RaftId) {
        tracing::info!(leader, term, "the cluster has a leader");
        let key = leader.to_string();
        self.feed.tell(&EventRef { kind: Kind::Leader, key: &key, ..EventRef::default() });
    }

    fn forget(&self, objects: Vec<ObjectId>) {
        let Some(queue) = self.forget.get() else { return };
        if let Err(error) = queue.try_send(objects) {
            // They are no longer served, and the sweep will remove them.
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

    fn removed(&self, key: &str, why: Removal) {
        let Some(object) = object_of_key(key) else {
            return self.cache_events.removed(key, why);
        };
        // The record of a keep is written again from the keep itself.
        let is_record =
            || self.answering.get().is_some_and(|(own, _)| own.responses().is_kept(key));
        if why != Removal::Removed
            && !is_record()
            && let Some(cluster) = self.cluster.get()
        {
            match why {
                Removal::Corrupt => cluster.damaged(object),
                _ => cluster.lost(object),
            }
        }
    }

    fn purged(&self, what: &Purge) {
        self.cache_events.purged(what);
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
