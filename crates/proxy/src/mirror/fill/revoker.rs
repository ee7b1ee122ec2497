//! [`Revoker`]: ends the access to stored entries when the service refuses a login or withdraws the content.
use std::time::Instant;

use http::Response;
use straightway_caching::ResponseDirectives;
use straightway_mirrors::{Family, HubRepository, HubRequest};

use super::fetch::OriginResult;
use crate::mirror::entries::{MirrorReader, RecordReader, keys, path_of};
use crate::mirror::hub::HubReader;
use crate::mirror::lookup::{request_for_other_format, unrewritten_request};
use crate::mirror::package::revoke_package_access;
use crate::mirror::service_calls::RevocationDetector;
use crate::origin::verdict::{ResponseVerdict, is_withdrawal};
use crate::records::Revocation;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::upstream::OriginBody;
use crate::upstream::refusal::refusal_in;

/// Judges the service's answer to one request of the cache.
#[derive(Clone, Copy)]
pub(super) struct Revoker<'a> {
    pub(super) reader: HubReader<'a>,
    pub(super) denials: &'a RevocationDetector,
    pub(super) mirror_request: &'a MirrorRequest,
}

impl Revoker<'_> {
    /// Ends the access to what is stored, if `result` refuses the login or has withdrawn the content.
    pub(super) async fn judge(&self, sent_at: Instant, mut result: OriginResult) -> OriginResult {
        let Self { reader, mirror_request, .. } = *self;
        let MirrorReader { entries, client_request: request, .. } = *reader;
        let store = &entries.store;
        if mirror_request.is_private()
            && store.has_keeps()
            && let Ok(response) = &mut result
        {
            Box::pin(self.denials.detect_revocation(&entries.cache, request, sent_at, response))
                .await;
        }
        let head = result.as_ref().map(|response| (response.status(), response.extensions()));
        let is_refused = ResponseVerdict::classify(request, head) == ResponseVerdict::Withdrawn;
        let may_be_login_page = |response: &Response<OriginBody>| {
            response.status().is_success()
                && ResponseDirectives::of(response.headers(), &[]).no_store
        };
        let ends_proof = mirror_request.is_private()
            && (is_refused || result.as_ref().is_ok_and(may_be_login_page));
        // The rules of a centre refuse versions, and not logins.
        let is_by_rule = result.as_ref().is_ok_and(|response| refusal_in(response).is_some());
        if is_refused && mirror_request.is_private() && !is_by_rule {
            let status = head.ok().map(|(status, _)| status);
            Box::pin(revoke_package_access(*reader, mirror_request, status)).await;
        }
        if is_refused {
            let is_withdrawn = head.is_ok_and(|(status, _)| is_withdrawal(request, status));
            if !(is_withdrawn && store.is_kept_anywhere(request.key())) {
                Box::pin(self.invalidate_other_formats()).await;
            }
            if mirror_request.is_private() {
                Box::pin(self.revoke_cached_access()).await;
            }
        }
        if ends_proof {
            Box::pin(self.revoke_in_former_scope()).await;
        }
        result
    }

    /// Invalidates a document's other cached formats after the service has refused the request. These formats are fallbacks for outages, so
    /// the refused client could otherwise read the document again during the next outage.
    async fn invalidate_other_formats(&self) {
        let Self { reader, mirror_request, .. } = *self;
        let MirrorReader { entries, client_request: request, .. } = *reader;
        for other_request in [
            request_for_other_format(request, mirror_request),
            unrewritten_request(request, mirror_request),
        ]
        .into_iter()
        .flatten()
        {
            entries
                .cache
                .invalidate_stale(
                    &keys::key(entries, request, &other_request),
                    request.is_private(),
                )
                .await;
        }
    }

    /// Revokes all formats of a kept resource that a login has fetched before its route got or lost its credentials.
    async fn revoke_in_former_scope(&self) {
        let Self { reader, mirror_request, .. } = *self;
        let MirrorReader { entries, client_request: request, .. } = *reader;
        if !entries.store.is_kept_anywhere(request.key()) {
            return;
        }
        let formats = [
            Some(mirror_request.clone()),
            request_for_other_format(request, mirror_request),
            unrewritten_request(request, mirror_request),
        ];
        let ends = formats
            .iter()
            .flatten()
            .flat_map(|format| keys::key_suffixes(keys::KeyScope::Former, entries, request, format))
            .collect();
        let prefixes = vec![format!("{}#", mirror_request.key())];
        entries.cache.revoke(Revocation { prefixes, ends, hub_root: None }).await;
    }

    /// Revokes a user's access to a cached repository after the upstream service has rejected the user's credentials. Without this, the
    /// user would regain access during an outage. If the service later deleted the repository, the user could even read its
    /// eviction-protected files indefinitely.
    async fn revoke_cached_access(&self) {
        let Self { reader, mirror_request, .. } = *self;
        let MirrorReader { entries, client_request: request, .. } = *reader;
        let Some(preset) = request.preset() else { return };
        let located = &mirror_request.located;
        let folders = match (
            HubRequest::of(preset, &located.place),
            preset.repository(&located.place.path),
        ) {
            (Some(HubRequest { repository, .. }), _) => {
                // An absent member or disk may have the only keys that are spelled as in a record.
                let records = reader.records(&repository).await;
                let recorded = records
                    .iter()
                    .flat_map(RecordReader::all)
                    .map(|record| HubRepository::from_name(&record.artifact.repository));
                recorded.chain([repository]).map(|name| name.files_path()).collect()
            }
            // Revoke only the image's manifests and blobs. The folder of the image `app` may also contain `app/worker`, which has its own
            // access rights.
            (None, Some(image)) if preset.family() == Family::Image => {
                vec![format!("{image}manifests/"), format!("{image}blobs/")]
            }
            (None, Some(repository)) => vec![repository.to_owned()],
            (None, None) => return,
        };
        let prefixes = folders.iter().map(|folder| format!("{}{folder}", located.root)).collect();
        let ends = reader.key_suffixes(&path_of(request, mirror_request), MirrorStep::Name);
        let hub_root = (preset.family() == Family::Hub).then(|| located.root.clone());
        entries.cache.revoke(Revocation { prefixes, ends, hub_root }).await;
    }
}
