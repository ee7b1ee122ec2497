//! Treats a maintenance or login page that arrives in place of kept content as an outage.
use http::{HeaderMap, StatusCode};
use straightway_caching::ResponseDirectives;
use straightway_mirrors::{Family, FreshnessClass, StorageForm};

use super::KeptGuard;
use crate::mirror::entries::{HTML, RecordReader, is_html};
use crate::mirror::service_calls::IndexReadError;

/// Maximum number of a URL's keys that are searched for its media type.
const MAX_KEYS: usize = 32;

impl KeptGuard<'_> {
    /// Fails if the response, with these headers to be stored, is a web page that would hide or replace kept content. A client with a
    /// login gets the page, because a gateway revokes a login in that way.
    pub(crate) async fn refuse_web_page(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> Result<(), IndexReadError> {
        if status != StatusCode::OK
            || is_html(headers) != Some(true)
            || self.mirror_request.credentials.is_some()
        {
            return Ok(());
        }
        let is_unexpected = match self.mirror_request.form() {
            StorageForm::Document(_) => !self.mirror_request.resource().accept.contains(HTML),
            // `examine_file` allows storing only if a digest will tell the file from a page.
            _ => ResponseDirectives::of(headers, &[]).no_store,
        };
        if is_unexpected && Box::pin(self.is_kept_with_other_type()).await {
            return Err(IndexReadError::Outage(StatusCode::BAD_GATEWAY, HeaderMap::new()));
        }
        Ok(())
    }

    /// Some servers label all files as HTML, so the stored responses show whether this one does. A hub never does.
    async fn is_kept_with_other_type(&self) -> bool {
        if let Some(hub_request) = self.hub_request
            && self.reader.is_kept_commit(hub_request).await
        {
            return true;
        }
        // A branch or a later page of a list may lead to a kept commit without naming it.
        if self.request.family() == Some(Family::Hub)
            && let Some(records) =
                RecordReader::load(*self.reader, &self.mirror_request.located.place).await
            && records.all().iter().any(|record| record.is_kept)
        {
            return true;
        }
        let store = self.reader.entries.store.uncounted();
        let stem = self.mirror_request.key();
        if !store.is_kept_anywhere(stem) {
            return false;
        }
        // An immutable file misses no update, so it may also lack a media type.
        let is_immutable = self.mirror_request.class() == FreshnessClass::Immutable;
        let other_keys = store.sorted_keys(&format!("{stem}#"), MAX_KEYS).await;
        for key in [stem.to_owned()].into_iter().chain(other_keys) {
            if let Ok(Some(stored)) = store.reopen(&key).await
                && stored.head.status() == StatusCode::OK
                && is_html(stored.head.headers()).map_or(is_immutable, |is_page| !is_page)
            {
                return true;
            }
        }
        false
    }
}
