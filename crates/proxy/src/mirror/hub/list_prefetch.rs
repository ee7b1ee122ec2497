//! Prefetches the file list and the branch of a hub's commit, which answer for its files during an outage.
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join;
use straightway_mirrors::HubRequest;

use super::documents::OnMissingPage;
use super::list_table::ListEnd;
use super::reader::HubReader;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{MAX_PREFETCH_BYTES, read_body};
use crate::request::mirrored::MirrorStep;

/// How long to wait before retrying a file list that exceeded the size limit.
const OVERSIZED_LIST_RETRY_DELAY: Duration = Duration::from_hours(1);
/// A long list is worth its requests once clients have asked for more than this many of its files.
const FILES_BEFORE_LONG_LIST: usize = 8;

impl HubReader<'_> {
    /// Prefetches the file list and the branch information for the requested file's commit. Returns false if the list is not available.
    pub(crate) async fn prefetch_file_list(
        self,
        root: &str,
        hub_request: &HubRequest,
        commit: &str,
    ) -> bool {
        let hub = self.hub;
        let lifetime = self.client_request.policy().default_lifetime.unwrap_or_default();
        let repository =
            (self.client_request.route_path(), root, hub_request.repository.api_path());
        // Include the purge count in the key, so that the list is fetched again after a purge that may have removed it.
        let purge_count = self.entries.in_flight.purge_count();
        let key = (repository, self.credentials, commit, purge_count);
        let branch_prefetch =
            hub.list_prefetches.run_once(("pointer", &key, &hub_request.revision), async {
                self.prefetch_branch_info(hub_request, commit).await;
                (true, lifetime)
            });
        let key = &key;
        let fetch_list = |extent| {
            hub.list_prefetches.run_once(
                ("list", key, extent == OnMissingPage::Fetch),
                async move {
                    let _permit = hub.fetch_permits.acquire().await;
                    let end = self.read_list(&hub_request.repository, commit, extent).await.end;
                    if end != ListEnd::TooLong {
                        return (end == ListEnd::Complete, lifetime);
                    }
                    hub.long_lists.get_or_renew(key, |_, _| true);
                    (true, OVERSIZED_LIST_RETRY_DELAY)
                },
            )
        };
        let list_prefetch = async {
            let is_available = fetch_list(OnMissingPage::Fetch).await;
            // `warm` fetches its list itself.
            if !self.client_request.is_warming()
                && let Some((file_count, _)) = hub.long_lists.get(key)
                && file_count.fetch_add(1, Ordering::Relaxed) >= FILES_BEFORE_LONG_LIST
            {
                fetch_list(OnMissingPage::FetchMore).await;
            }
            is_available
        };
        join(Box::pin(branch_prefetch), Box::pin(list_prefetch)).await.1
    }

    /// Prefetches the hub document that says which commit a branch points to. `file_request` is a request for a file on that branch. `commit`
    /// is the commit that the hub reported in its response.
    ///
    /// If `file_request` names a commit instead of a branch, the default branch is used. In that case a cached document is never refreshed,
    /// because the new document could point to a newer commit whose files the node lacks.
    async fn prefetch_branch_info(self, file_request: &HubRequest, commit: &str) {
        let names_commit = file_request.commit().is_some();
        let revision = if names_commit { HubRequest::MAIN } else { &file_request.revision };
        let branch_request = HubRequest { revision: revision.to_owned(), ..file_request.clone() };
        if self
            .resolve_stored_revision(&branch_request)
            .await
            .is_some_and(|(_, cached_commit)| names_commit || cached_commit == commit)
        {
            return;
        }
        if let Some(path) = file_request
            .repository
            .pointer_paths(revision)
            .first()
            .and_then(|path| self.locate(path))
            && let Some(response) = self
                .fetch(&path, MirrorStep::Whole)
                .await
                .ok_or_log("a path of a mirror cannot be fetched")
        {
            let _ = read_body(response, MAX_PREFETCH_BYTES, |_| ()).await;
        }
    }
}
