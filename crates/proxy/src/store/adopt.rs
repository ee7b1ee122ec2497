//! Merges imported slices into this member's existing copy of the same body.
//!
//! Replacing the stored response would discard its slices, which the cluster may need as replicas of eviction-protected content. The import
//! cannot restore them, because it brings only this member's share of the slices and may stop before other members get their shares. With
//! merging, repairing a protected body also needs space only for its missing slices.
use futures_util::StreamExt as _;
use straightway_cache::CacheError;
use straightway_caching::Policy;

use super::attributes::SliceLayout;
use super::complete::SLOW_DISK_TIMEOUT;
use super::held::HeldSlices;
use super::responses::ResponseStore;
use super::stored_response::{SlicedBody, StoredResponse};
use super::verified::{SummedObject, is_slice_verified, rebuild_head, stored_sum};
use crate::request::mirrored::IMPORTED_HEADER;

impl ResponseStore {
    /// Merges an import into a cached response that has the same body, by moving the verified slices of `imported` to that response.
    /// Returns `false` and changes nothing if there is no such response. If a move fails, the remaining imported slices are discarded. The
    /// caller must hold the key's lock.
    pub(super) async fn adopt_slices(
        &self,
        policy: &Policy,
        imported: &SlicedBody,
    ) -> Result<bool, CacheError> {
        let Some((entry, stored)) = self.find_same_body(imported).await? else { return Ok(false) };
        // Replication may already have stored a response that refers to the imported slices. In that case there is nothing to move.
        if stored.slices.number != imported.slices.number {
            let mut outcome = Ok(());
            for index in
                (0..imported.slice_count()).filter(|index| self.has_slice(imported, *index))
            {
                if outcome.is_ok() && !self.has_intact_slice(&stored, index).await {
                    outcome = self.copy_slice(imported, &stored, index).await;
                }
                self.discard_slices(imported, [index]).await;
            }
            outcome?;
        }
        // Check that no slice is missing. The cache may have evicted an imported slice while it also held a stored copy.
        if !imported.slices.is_striped && !self.has_each_slice(&stored) {
            return Err(CacheError::NoSpace { len: imported.len });
        }
        let is_striped =
            stored.slices.is_striped || imported.slices.is_striped && !self.has_each_slice(&stored);
        let slices = Some(SliceLayout { is_striped, ..stored.slices });
        let mark = imported.head.headers().get(IMPORTED_HEADER);
        if slices != entry.slices || mark != stored.head.headers().get(IMPORTED_HEADER) {
            let head = rebuild_head(
                policy,
                &stored.head,
                mark.map(|mark| (IMPORTED_HEADER, mark.clone())),
            );
            self.renew(&StoredResponse { slices, ..entry }, &head).await;
            if self.head_of(&stored).await?.is_none_or(|entry| entry.slices != slices) {
                return Err(CacheError::PreconditionFailed { key: stored.head_key.to_string() });
            }
        }
        Ok(true)
    }

    /// Whether an import can skip slice `index`, because a verified copy is already stored and protected from eviction. Skipping matters
    /// because the space reserved for the body may not fit the slice twice.
    pub(super) async fn has_same_slice(&self, imported: &SlicedBody, index: u64) -> bool {
        let Ok(Some((_, stored))) = self.find_same_body(imported).await else { return false };
        self.is_kept(&stored.head_key) && self.has_intact_slice(&stored, index).await
    }

    async fn find_same_body(
        &self,
        imported: &SlicedBody,
    ) -> Result<Option<(StoredResponse, SlicedBody)>, CacheError> {
        let version_of = |body: &SlicedBody| HeldSlices::empty(&body.head, body.stripe_layout());
        let is_same =
            |stored: &SlicedBody| version_of(stored).is_same_version(&version_of(imported));
        let Some(entry) = self.reopen_unless_transient(&imported.head_key).await? else {
            return Ok(None);
        };
        Ok(entry.sliced_body().filter(is_same).map(|stored| (entry, stored)))
    }

    /// Whether another task has taken over the incomplete `body`. That is the case if all its slices are now stored locally, or if its
    /// layout was changed to spread it across members.
    pub(super) async fn is_adopted(&self, body: &SlicedBody) -> bool {
        let is_changed = |entry: StoredResponse| entry.slices != Some(body.slices);
        self.has_each_slice(body)
            || self.head_of(body).await.is_ok_and(|head| head.is_some_and(is_changed))
    }

    /// Whether slice `index` was verified against the digest and still passes the cache's checksums.
    async fn has_intact_slice(&self, body: &SlicedBody, index: u64) -> bool {
        let Some(slice) = self.open_slice(body, index).await else { return false };
        let verify = || slice.prepare(0..slice.len());
        is_slice_verified(body, &slice)
            && self.disk_watch().limit(SLOW_DISK_TIMEOUT, verify).await.is_ok()
    }

    async fn copy_slice(
        &self,
        from: &SlicedBody,
        to: &SlicedBody,
        index: u64,
    ) -> Result<(), CacheError> {
        let unreadable = || CacheError::Corrupt { key: from.slice_key(index) };
        let slice = self.try_open_slice(from, index).await?.ok_or_else(unreadable)?;
        let sum = stored_sum(&slice);
        let writer = self.begin_slice(&to.slice_key(index), &to.head, slice.len()).await?;
        let mut writer = writer.with_timeout(SLOW_DISK_TIMEOUT);
        let whole = StoredResponse { object: slice, head: to.head.clone(), slices: None };
        let mut bytes = self.stream_body(whole).boxed();
        while let Some(piece) = bytes.next().await {
            writer.write(&piece).await?;
        }
        if let Some(sum) = sum {
            SummedObject::RightSlice.store_sum(&mut writer, &Policy::default(), &to.head, sum);
        }
        // `finish` fails if fewer bytes than expected were written, so an incomplete copy is never stored.
        writer.finish(None).await.map(drop)
    }
}
