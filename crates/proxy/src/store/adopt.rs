//! Adds the imported slices of a striped body to those that this member has of the same body.
//!
//! A new head would discard the stored slices. They may be replicas that a keep counts on, while the import brings only this member's
//! share, and may stop before the other members have theirs.
use futures_util::StreamExt as _;
use straightway_cache::CacheError;
use straightway_caching::Policy;

use super::attributes::Slices;
use super::held::HeldSlices;
use super::responses::ResponseStore;
use super::stored_response::{SlicedBody, StoredResponse};
use super::verified::{SummedObject, stored_sum};
use crate::request::mirrored::VERIFIED;

impl ResponseStore {
    /// Moves the verified slices of `imported` under the stored head. `false`: there is no verified head of that body, and nothing was done.
    pub(super) async fn adopt_slices(&self, imported: &SlicedBody) -> Result<bool, CacheError> {
        let version_of = |body: &SlicedBody| HeldSlices::none(&body.head, body.stripes());
        let Some(entry) = self.reopen(&imported.head_key).await? else { return Ok(false) };
        let Some(stored) = entry.sliced().filter(|stored| {
            stored.head.headers().contains_key(VERIFIED)
                && version_of(stored).is_version_of(&version_of(imported))
        }) else {
            return Ok(false);
        };
        if stored.slices.number != imported.slices.number {
            for index in 0..imported.count() {
                self.copy_slice(imported, &stored, index).await?;
            }
            self.discard_slices(imported, 0..imported.count()).await;
        }
        if !stored.slices.is_striped && !self.has_each_slice(&stored) {
            let slices = Some(Slices { is_striped: true, ..stored.slices });
            self.renew(&StoredResponse { slices, ..entry }, &stored.head).await;
        }
        Ok(true)
    }

    /// Does nothing unless only `from` has the slice.
    async fn copy_slice(
        &self,
        from: &SlicedBody,
        to: &SlicedBody,
        index: u64,
    ) -> Result<(), CacheError> {
        let Some(slice) = self.open_slice(from, index).await else { return Ok(()) };
        if self.open_slice(to, index).await.is_some() {
            return Ok(());
        }
        let sum = stored_sum(&slice);
        let mut writer = self.begin_slice(&to.key(index), &to.head, slice.len()).await?;
        let whole = StoredResponse { object: slice, head: to.head.clone(), slices: None };
        let mut bytes = self.bytes_of(whole).boxed();
        while let Some(piece) = bytes.next().await {
            writer.write(&piece).await?;
        }
        if let Some(sum) = sum {
            SummedObject::RightSlice.store_sum(&mut writer, &Policy::default(), &to.head, sum);
        }
        // It fails if bytes are missing.
        writer.finish(None).await.map(drop)
    }
}
