//! [`FoundDisk`]: a disk that is open and not in use yet.
use std::io;
use std::sync::Arc;

use super::policy::DiskPolicy;
use super::purges::PendingPurges;
use super::roster::{DiskProgress, Roster};
use super::set::DiskSlot;
use crate::config::CacheBuilder;
use crate::error::CacheError;

pub(super) struct FoundDisk {
    pub(super) slot: DiskSlot,
    pub(super) roster: Option<Roster>,
    /// The numbers in the [`DiskPolicy::sequence_keeps`], if one of them is readable.
    pub(super) sequence: Option<DiskProgress>,
    pub(super) builder: CacheBuilder,
}

impl FoundDisk {
    pub(super) async fn open(
        builder: CacheBuilder,
        purges: &Arc<PendingPurges>,
        policy: DiskPolicy,
        is_one_of_several: bool,
    ) -> Result<Self, CacheError> {
        let path = builder.path.clone();
        // Fail if the device is missing. Opening its path would create a regular file under `/dev`, which is backed by memory.
        if is_one_of_several
            && path.starts_with("/dev")
            && !path.starts_with("/dev/shm")
            && !path.exists()
        {
            let source = io::ErrorKind::NotFound.into();
            return Err(CacheError::Io { what: "opening the device", path, source });
        }
        let (observer, source) = purges.wrap_observer(builder.observer.clone());
        let cache = (policy.open)(builder.clone().observer(observer)).await?;
        let shared_cache = cache.clone();
        let read_result = tokio::task::spawn_blocking(move || Roster::read(&shared_cache)).await;
        let roster = read_result.map_err(|_| CacheError::Closed)??;
        let mut slot = DiskSlot::new(cache, source);
        slot.id = roster.as_ref().and_then(|roster| roster.disk_id).unwrap_or(slot.seed);
        let sequence = if is_one_of_several { read_sequence(&slot, policy).await } else { None };
        Ok(Self { slot, roster, sequence, builder })
    }

    pub(super) fn stamp(&self) -> DiskProgress {
        self.roster.as_ref().map_or_default(|roster| roster.stamp)
    }

    pub(super) fn has_objects(&self) -> bool {
        self.slot.cache.stats().objects > 0
    }

    pub(super) fn has_keeps(&self) -> bool {
        self.slot.cache.kept_bytes() > 0
    }

    /// Whether this disk's membership list has the disk `id` as a current or former member.
    pub(super) fn has_in_roster(&self, id: u64) -> bool {
        self.roster.as_ref().is_some_and(|roster| roster.has_or_had_member(id))
    }

    /// Checks that a disk from another cache may be erased. Fails if the disk has objects protected from eviction, or if
    /// [`CacheBuilder::format`] is not enabled.
    pub(super) fn check_erasable(&self) -> Result<(), CacheError> {
        let path = self.builder.path.clone();
        if self.slot.cache.protects_objects() {
            let reason = format!(
                "{} has kept files, and has been used without the other disks or is a copy of one; leave out either it or the others. \
                 To erase all that it keeps, delete the file or zero the first MiB of the device",
                path.display()
            );
            return Err(CacheError::KeepsAtStake { reason });
        }
        if self.builder.format { Ok(()) } else { Err(CacheError::OtherCache { path }) }
    }

    /// Reformats and reopens the disk, which erases its objects and gives it a new ID.
    pub(super) async fn reformat(
        self,
        purges: &Arc<PendingPurges>,
        policy: DiskPolicy,
    ) -> Result<Self, CacheError> {
        let Self { slot, builder, .. } = self;
        let path = builder.path.display();
        let stats = slot.cache.stats();
        tracing::warn!(%path, objects = stats.objects, bytes = stats.bytes, "the disk is emptied, because the node has run without it and it keeps nothing");
        let mut builder = builder.size(slot.cache.engine().disk.layout.size);
        builder.erase = true;
        slot.cache.close().await?;
        drop(slot);
        Self::open(builder, purges, policy, true).await
    }
}

async fn read_sequence(slot: &DiskSlot, policy: DiskPolicy) -> Option<DiskProgress> {
    let [first, second] = (policy.sequence_keeps)()
        .map(|name| async move { (policy.sequence_of)(&slot.cache.read_keep(&name).await.ok()??) });
    let confirmed = second.await;
    Some(DiskProgress { reached: first.await.max(confirmed)?, confirmed: confirmed.unwrap_or(0) })
}
