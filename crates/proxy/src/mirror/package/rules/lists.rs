//! Takes the refused versions off a [`VersionList`], and off the documents that must agree with it.
use bytes::Bytes;
use data_encoding::HEXLOWER;
use http::StatusCode;
use http::header::ETAG;
use straightway_mirrors::{FilteredList, Preset, Sha256, UpstreamLocation, VersionList};

use super::RuledRequest;
use crate::cache::response::{ProxyBody, ProxyResponse};
use crate::clock::now_ms;
use crate::mirror::entries::MirrorResult;
use crate::mirror::package::made_pages::{FilterOutcome, PageSource};
use crate::mirror::responses::ResponseDependencies;
use crate::request::mirrored::set_header;
use crate::route::Release;

/// A longer list stays as it is. This is room for 50,000 versions.
const MAX_LIST_BYTES: usize = 2 << 20;
/// How long the service's own derived document is reused. It is right only until the list gains a refused version.
const UNCHANGED_LIFETIME_MS: u64 = 1000;

pub(super) fn version_list(preset: &dyn Preset, place: &UpstreamLocation) -> Option<VersionList> {
    preset.family().release_rules()?.version_list(&place.path)
}

impl RuledRequest<'_> {
    /// Answers for a document that is derived from `list`, such as its checksum.
    pub(super) async fn answer_from_list(&self, list: &VersionList) -> MirrorResult {
        let outcome = async {
            let path = match &self.place.host {
                _ if self.is_dry_run() => return None,
                Some(host) => self.preset.path_on(host, &list.path),
                None => list.path.clone(),
            };
            let source = self.unfiltered(&self.request_for(&path, "")?).await.ok()?;
            // The list's own head lets the answer be reused for as long as the list is.
            let mut head = source.head.clone();
            for name in self.preset.about().kept_headers {
                head.headers_mut().remove(*name);
            }
            let bare = ProxyResponse { head, body: ProxyBody::Empty, result: source.result };
            Some((self.filter_list(list, source).await?, bare))
        };
        match outcome.await {
            Some((FilterOutcome::Unchanged, _)) | None => {
                let mut response = self.unfiltered(self.client).await?;
                if let Some(basis) = ResponseDependencies::get_mut(&mut response) {
                    basis.end_at(now_ms() + UNCHANGED_LIFETIME_MS);
                }
                Ok(response)
            }
            Some((outcome, bare)) => self.apply(&outcome, bare),
        }
    }

    /// Makes the requested document from `source`, which is the response with `list`. Returns `None` if that cannot be read. The rules
    /// refuse each file too, so the client may then get the service's document.
    pub(super) async fn filter_list(
        &self,
        list: &VersionList,
        source: ProxyResponse,
    ) -> Option<FilterOutcome> {
        if source.head.status() != StatusCode::OK {
            return None;
        }
        let append = |text: &mut Vec<u8>, chunk: &[u8]| {
            if text.len() <= MAX_LIST_BYTES {
                text.extend_from_slice(chunk);
            }
        };
        let (text, _) = PageSource::current(source)?.read(Vec::new(), append).await?;
        if text.len() > MAX_LIST_BYTES {
            return Some(FilterOutcome::Unchanged);
        }
        let mut message = String::new();
        let filtered = list.filter(&self.place.path, &text, |version| {
            let release = Release { version: Some(version), ..Release::default() };
            self.rules
                .judge(release, now_ms())
                .map_err(|refusal| message = refusal.message)
                .is_err()
        });
        Some(match filtered {
            FilteredList::Unchanged => FilterOutcome::Unchanged,
            FilteredList::Exhausted => FilterOutcome::Refused(message),
            FilteredList::Changed(mut made) => {
                let etag = format!("W/\"{}\"", HEXLOWER.encode(&Sha256::digest(made.body())[..16]));
                set_header(made.headers_mut(), ETAG, etag);
                FilterOutcome::Made(made.map(Bytes::from))
            }
        })
    }
}
