//! Lets clients follow a service that may replace a kept file, as with the asset of a release.
//!
//! The kept bytes stay under the URL, for outages and bundles. Other bytes are found by the service's `ETag`, and are cached
//! [outside the keep](crate::key::BESIDE_KEPT_MARK). No stored name entry points to them, so each client's request asks the service.
use futures_util::FutureExt as _;
use http::StatusCode;
use http::header::ETAG;
use straightway_mirrors::{FreshnessClass, StorageForm};

use super::resource::ResourceLookup;
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::RecordReader;
use crate::reason::Reason;
use crate::request::mirrored::MirrorStep;

impl ResourceLookup<'_> {
    /// Whether the request is for such a file. A command's request is not, because a keep or a repair needs the bytes under the URL.
    pub(super) async fn follows_beside_kept(&self) -> bool {
        let Self { client_request: client, mirror_request, .. } = self;
        if mirror_request.class() != FreshnessClass::Revalidate
            || mirror_request.form() != StorageForm::File
            || client.preset().is_none_or(|preset| preset.family().plain_files().is_none())
            || !self.entries.store.is_kept_anywhere(mirror_request.key())
            || client.is_offline()
            || client.is_warming()
        {
            return false;
        }
        let place = &mirror_request.located.place;
        let records = RecordReader::load(self.reader(), place).boxed().await;
        records.is_some_and(|records| records.kept_file(place).is_some())
    }

    /// Returns the name entry of the service's bytes, or the kept response if that is fresh or the service fails. `None` if the kept
    /// response has to be revalidated as usual.
    pub(super) async fn resolve_beside_kept(&self) -> Option<(MirrorStep, ProxyResponse)> {
        let whole_request = || self.mirror_request.clone();
        let fresh = self.find_stored(whole_request(), false).await;
        if let Some(fresh) = fresh.ok_or_log("a stored response cannot be read")? {
            return Some((MirrorStep::Whole, fresh));
        }
        let current = self.read_entry_or_stale(MirrorStep::Name, Some(whole_request())).await;
        let (_, name) = current.ok_or_log("the service does not describe a kept file")?;
        if name.result.reason == Some(Reason::OriginError) {
            return self.find_last_good(Some(&MirrorStep::Whole), None).await;
        }
        let etag = name.head.headers().get(ETAG)?;
        let kept = self.reader().get_stored(&self.node_path(), MirrorStep::Whole).await;
        let is_other = name.head.status() == StatusCode::OK
            && kept.is_none_or(|kept| kept.head.headers().get(ETAG) != Some(etag));
        is_other.then_some((MirrorStep::Name, name))
    }
}
