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
use super::held::SliceSet;
use super::responses::ResponseStore;
use super::stored_response::{SlicedBody, StoredResponse};
use super::verified::{ChecksumScope, is_slice_verified, rebuild_head, stored_checksum};
use crate::logged::LoggedResult as _;
use crate::request::mirrored::IMPORTED_HEADER;

impl ResponseStore {
    /// Merges an import into a cached response that has the same body, by moving the verified slices of `imported_body` to that response.
    /// Returns `false` and changes nothing if there is no such response. If a move fails, the remaining imported slices are discarded. The
    /// caller must hold the key's lock.
    pub(super) async fn adopt_slices(
        &self,
        policy: &Policy,
        imported_body: &SlicedBody,
    ) -> Result<bool, CacheError> {
        let Some((entry, stored_body)) = self.find_same_body(imported_body).await? else {
            return Ok(false);
        };
        // Replication may already have stored a response that refers to the imported slices. In that case there is nothing to move.
        if stored_body.slices.body_id != imported_body.slices.body_id {
            let mut outcome = Ok(());
            for index in (0..imported_body.slice_count())
                .filter(|index| self.has_slice(imported_body, *index))
            {
                if outcome.is_ok() && !self.has_intact_slice(&stored_body, index).await {
                    outcome = self.copy_slice(imported_body, &stored_body, index).await;
                }
                self.discard_slices(imported_body, [index]).await;
            }
            outcome?;
        }
        // Check that no slice is missing. The cache may have evicted an imported slice while it also held a stored copy.
        if !imported_body.slices.is_striped && !self.has_all_slices(&stored_body) {
            return Err(CacheError::NoSpace { len: imported_body.len });
        }
        let is_striped = stored_body.slices.is_striped
            || imported_body.slices.is_striped && !self.has_all_slices(&stored_body);
        let slices = Some(SliceLayout { is_striped, ..stored_body.slices });
        let imported_header = imported_body.head.headers().get(IMPORTED_HEADER);
        if slices != entry.slices
            || imported_header != stored_body.head.headers().get(IMPORTED_HEADER)
        {
            let head = rebuild_head(
                policy,
                &stored_body.head,
                imported_header.map(|imported_header| (IMPORTED_HEADER, imported_header.clone())),
            );
            self.update_head(&StoredResponse { slices, ..entry }, &head).await;
            if self.head_of(&stored_body).await?.is_none_or(|entry| entry.slices != slices) {
                return Err(CacheError::PreconditionFailed {
                    key: stored_body.head_key.to_string(),
                });
            }
        }
        Ok(true)
    }

    /// Whether an import can skip slice `index`, because a verified copy is already stored and protected from eviction. Skipping matters
    /// because the space reserved for the body may not fit the slice twice.
    pub(super) async fn has_same_slice(&self, imported_body: &SlicedBody, index: u64) -> bool {
        let Some((_, stored_body)) = self
            .find_same_body(imported_body)
            .await
            .ok_or_log("the stored copy of an import cannot be read")
            .flatten()
        else {
            return false;
        };
        self.is_kept(&stored_body.head_key) && self.has_intact_slice(&stored_body, index).await
    }

    async fn find_same_body(
        &self,
        imported_body: &SlicedBody,
    ) -> Result<Option<(StoredResponse, SlicedBody)>, CacheError> {
        let version_of = |body: &SlicedBody| SliceSet::empty(&body.head, body.stripe_layout());
        let is_same = |stored_body: &SlicedBody| {
            version_of(stored_body).is_same_version(&version_of(imported_body))
        };
        let Some(entry) = self.reopen_unless_transient(&imported_body.head_key).await? else {
            return Ok(None);
        };
        Ok(entry.sliced_body().filter(is_same).map(|stored_body| (entry, stored_body)))
    }

    /// Whether another task has taken over the incomplete `body`. That is the case if all its slices are now stored locally, or if its
    /// layout was changed to spread it across members.
    pub(super) async fn is_adopted(&self, body: &SlicedBody) -> bool {
        let is_changed = |entry: StoredResponse| entry.slices != Some(body.slices);
        self.has_all_slices(body)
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
        source: &SlicedBody,
        destination: &SlicedBody,
        index: u64,
    ) -> Result<(), CacheError> {
        let unreadable = || CacheError::Corrupt { key: source.slice_key(index) };
        let slice = self.try_open_slice(source, index).await?.ok_or_else(unreadable)?;
        let sum = stored_checksum(&slice);
        let writer =
            self.begin_slice(&destination.slice_key(index), &destination.head, slice.len()).await?;
        let mut writer = writer.with_timeout(SLOW_DISK_TIMEOUT);
        let entry = StoredResponse { object: slice, head: destination.head.clone(), slices: None };
        let mut chunks = self.stream_body(entry).boxed();
        while let Some(chunk) = chunks.next().await {
            writer.write(&chunk).await?;
        }
        if let Some(sum) = sum {
            ChecksumScope::VerifiedSlice.store_checksum(
                &mut writer,
                &Policy::default(),
                &destination.head,
                sum,
            );
        }
        // `finish` fails if fewer bytes than expected were written, so an incomplete copy is never stored.
        writer.finish(None).await.map(drop)
    }
}
