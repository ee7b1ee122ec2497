//! Refreshes the cached files that a new version of a package index lists.
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use straightway_mirrors::{IndexedFile, Preset};
use tokio::time::timeout;

use super::{INDEX_TIMEOUT, PackageIndexes, take_text};
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{ReadFailure, StepSource, internal_request, keys};
use crate::mirror::package::index_versions::route_and_credentials;
use crate::mirror::server_handle::Stage;
use crate::request::ProxyRequest;
use crate::request::mirrored::{MirrorRequest, MirrorStep};
use crate::route::{IndexPage, LifetimeRule, MirrorRouting};

/// Concurrency limit for refreshing the files that a new index version lists.
const MAX_CONCURRENT_REFRESHES: usize = 4;

impl PackageIndexes {
    /// Refreshes the cached files that a new index version lists. Their older versions would not match the index, and so would be useless
    /// during an outage.
    pub(super) async fn refresh_listed_files(
        self: &Arc<Self>,
        client_request: &Arc<ProxyRequest>,
        preset: &'static dyn Preset,
        page: IndexPage,
    ) {
        let indexes = self.clone();
        let client_request = client_request.clone();
        let (done_sender, done_receiver) = tokio::sync::oneshot::channel::<()>();
        self.entries.bodies.background.spawn(async move {
            let paths = indexes
                .outdated_listed_files(&client_request, preset, &page)
                .await
                .ok_or_log("a new index cannot be read");
            let fetch = |path: String| indexes.fetch_listed_file(&client_request, preset, path);
            stream::iter(paths.unwrap_or_default())
                .for_each_concurrent(MAX_CONCURRENT_REFRESHES, fetch)
                .await;
            drop(done_sender);
        });
        drop(timeout(INDEX_TIMEOUT, done_receiver).await);
    }

    async fn outdated_listed_files(
        self: &Arc<Self>,
        client_request: &ProxyRequest,
        preset: &dyn Preset,
        page: &IndexPage,
    ) -> Result<Vec<String>, ReadFailure> {
        let mut index = self
            .fetch_index(
                client_request,
                route_and_credentials(client_request).1,
                page,
                LifetimeRule::Stored,
            )
            .await?;
        let document = take_text(&mut index).await?;
        let listed_files: Arc<[IndexedFile]> = preset.members(&page.path, &document).into();
        drop(document);
        let key = (route_and_credentials(client_request), &page.path);
        let previous_files = self
            .index_versions
            .members
            .get(key)
            .map_or_default(|(previous_files, _)| previous_files);
        self.index_versions.members.insert(key, listed_files.clone());
        let mut paths = Vec::new();
        for file in listed_files.iter() {
            if self.may_have_cached(client_request, &file.path) {
                paths.push(file.path.clone());
            }
            if let Some(old_file) =
                previous_files.iter().find(|old_file| old_file.path == file.path)
                && old_file != file
                && self.may_have_cached(client_request, &old_file.by_hash)
            {
                paths.push(file.by_hash.clone());
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(paths)
    }

    async fn fetch_listed_file(
        self: &Arc<Self>,
        client_request: &ProxyRequest,
        preset: &'static dyn Preset,
        path: String,
    ) {
        let target = format!("{}{path}", client_request.route.settings.path);
        if let Some(request) =
            internal_request(client_request, route_and_credentials(client_request).1, &target, "")
            && let Ok(response) =
                self.server.serve_from(Stage::Rules(StepSource::Cache), &request, preset).await
            && !response.result.served.is_from_cache()
            && let Some(mut body) = response.body.into_delivery()
        {
            while let Some(Ok(_)) = body.next().await {}
        }
    }

    /// Whether this node may have `path` cached, either publicly or for the client's credentials.
    fn may_have_cached(&self, client_request: &ProxyRequest, path: &str) -> bool {
        let uri =
            format!("{}{path}", client_request.route.settings.path).parse().unwrap_or_default();
        let MirrorRouting::Cached(located) = client_request.route.locate(&uri, "") else {
            return false;
        };
        let located = Arc::from(located);
        let personal_step = route_and_credentials(client_request)
            .1
            .map(|authorization| (MirrorStep::Name, Some(authorization.clone())));
        [(MirrorStep::Whole, None)].into_iter().chain(personal_step).any(|(step, credentials)| {
            let located = Arc::clone(&located);
            let mirror_request =
                MirrorRequest { located, step, credentials, index_entry: Arc::default() };
            self.entries.store.may_contain(&keys::key(
                &self.entries,
                client_request,
                &mirror_request,
            ))
        })
    }
}
