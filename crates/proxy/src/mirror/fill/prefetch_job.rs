//! Prefetches data that a mirror will need during an outage. An origin response triggers the work, which runs in a background task.
//!
//! | trigger | data stored |
//! |---|---|
//! | a response to a request with credentials | the anonymous response, if the repository is [public] |
//! | a file from a model hub | the commit's file list, and the branch's current commit |
//! | the manifest of an image tag | the same headers under the manifest's digest path |
mod public;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::header::CACHE_CONTROL;
use http::{HeaderMap, Method, Response, StatusCode, request};
use straightway_caching::ResponseDirectives;
use straightway_mirrors::{Digest, FreshnessClass, HubRequest, Preset};

use super::prefetcher::Prefetcher;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::{MirrorEntries, MirrorReader, NodePath, path_of, previous_version};
use crate::mirror::hub::{HubReader, is_large_file};
use crate::origin::accounts::mark_as_background;
use crate::origin::verdict::is_withdrawal;
use crate::request::mirrored::{
    DIGEST_HEADER, FORMER_VERSION_HEADER, MirrorRequest, MirrorStep, WITNESS_HEADER, parse_header,
    set_header,
};
use crate::request::{ProxyRequest, StepOrigin};
use crate::upstream::{IMMUTABLE_LIFETIME, OriginBody, OriginError};

/// A background job that prefetches related data for use during an outage. Holds the origin response headers that triggered it.
struct PrefetchJob {
    prefetcher: Arc<Prefetcher>,
    preset: &'static dyn Preset,
    /// The cache request that the service responded to.
    request: ProxyRequest,
    mirror_request: MirrorRequest,
    hub_request: Option<HubRequest>,
    status: StatusCode,
    headers: HeaderMap,
}

/// Stands in for the service, so that a derived name entry is stored in the same way as a fetched one.
#[derive(Debug)]
struct DerivedName {
    entries: Arc<MirrorEntries>,
    headers: HeaderMap,
}

impl Prefetcher {
    /// Starts background prefetches of the metadata needed to serve this resource during an outage. Call it with the head of each origin
    /// response.
    ///
    /// If the hub reports the repository as withdrawn, removes its cached metadata instead, and waits for the removal.
    pub(super) async fn prefetch_metadata(
        self: &Arc<Self>,
        request: &ProxyRequest,
        status: StatusCode,
        headers: &HeaderMap,
    ) {
        let Some((preset, mirror_request)) =
            request.preset().zip(request.mirror_request.as_deref())
        else {
            return;
        };
        let has_credentials = mirror_request.credentials.is_some();
        if matches!(mirror_request.step, MirrorStep::Body(_)) {
            return;
        }
        let hub_request = HubRequest::of(preset, &mirror_request.located.place);
        if let Some(hub_request) = hub_request
            .as_ref()
            .filter(|_| HubRequest::is_withdrawn(status, headers, has_credentials))
        {
            let reader =
                self.hub.reader(MirrorReader::for_step(&self.entries, request, mirror_request));
            let spares_kept = is_withdrawal(request, status);
            return Box::pin(reader.remove_cached_metadata(&hub_request.repository, spares_kept))
                .await;
        }
        let is_name = matches!(mirror_request.step, MirrorStep::Name) && status == StatusCode::OK;
        let should_prefetch = has_credentials && matches!(status.as_u16(), 200 | 304 | 404 | 410)
            || is_name
                && (hub_request.is_some()
                    || immutable_path(preset, mirror_request, headers).is_some());
        if !should_prefetch || ResponseDirectives::of(headers, &[]).no_store {
            return;
        }
        let path = path_of(request, mirror_request);
        let step = mirror_request.step.clone();
        let mut request = MirrorReader::for_step(&self.entries, request, mirror_request).request(
            &path,
            step,
            Method::GET,
            HeaderMap::new(),
        );
        mark_as_background(&mut request.headers);
        let prefetcher = self.clone();
        let mirror_request = mirror_request.clone();
        let headers = headers.clone();
        let running_guard =
            request.is_warming().then(|| self.mark_running(&mirror_request.located.target.key));
        let job = PrefetchJob {
            prefetcher,
            preset,
            request,
            mirror_request,
            hub_request,
            status,
            headers,
        };
        self.tasks.spawn(async move {
            job.run().await;
            drop(running_guard);
        });
    }

    /// Whether a background prefetch that the `warm` command triggered for the request's URL is still running.
    pub(crate) fn is_prefetching_for_warm(&self, request: &ProxyRequest) -> bool {
        let url = request
            .mirror_request
            .as_ref()
            .map(|mirror_request| &mirror_request.located.target.key);
        url.is_some_and(|url| self.is_running(url))
    }
}

impl PrefetchJob {
    async fn run(self) {
        let reader = self.reader();
        let has_credentials = self.mirror_request.credentials.is_some();
        let is_name =
            matches!(self.mirror_request.step, MirrorStep::Name) && self.status == StatusCode::OK;
        if is_name {
            self.cache_under_digest().await;
        }
        // For a public repository, fetch the file list anonymously, so that one copy serves all clients. A small public file may be the
        // README of a gated model, whose anonymous list has no digests.
        let is_public = has_credentials
            && (is_name && self.share_if_public_repository().boxed().await
                || Box::pin(self.is_public()).await && is_large_file(&self.headers));
        if is_name && !(is_public && Box::pin(self.prefetch_file_list(reader.anonymous())).await) {
            Box::pin(self.prefetch_file_list(reader)).await;
        }
    }

    fn reader(&self) -> HubReader<'_> {
        let Prefetcher { entries, hub, .. } = &*self.prefetcher;
        hub.reader(MirrorReader::for_step(entries, &self.request, &self.mirror_request))
    }

    /// How long the result of a background request is remembered.
    fn lifetime(&self) -> Duration {
        self.request.policy().default_lifetime.unwrap_or_default()
    }

    /// After an image manifest was fetched by tag, caches the same response headers under the manifest's digest URL. The new entry applies
    /// to the same credentials as the original.
    async fn cache_under_digest(&self) {
        let reader = self.reader();
        let path = immutable_path(self.preset, &self.mirror_request, &self.headers);
        let Some(path) = path.and_then(|path| reader.locate(&path)) else { return };
        let mut headers = self.headers.clone();
        // Drop the embedded headers of the tag's previous version, because they describe a different digest.
        headers.remove(FORMER_VERSION_HEADER);
        if reader.credentials.is_none() {
            set_header(
                &mut headers,
                CACHE_CONTROL,
                format!("max-age={}, immutable", IMMUTABLE_LIFETIME.as_secs()),
            );
        }
        store_name(*reader, path, headers, HeaderMap::new()).await;
    }

    /// Returns false if the request is not for a hub's file, or its commit's list is not available.
    async fn prefetch_file_list(&self, reader: HubReader<'_>) -> bool {
        match self.hub_request.as_ref().zip(HubRequest::commit_of(&self.headers)) {
            Some((request, commit)) => {
                reader.prefetch_file_list(&self.mirror_request.located.root, request, commit).await
            }
            None => false,
        }
    }

    /// Returns a key that identifies the repository. If the preset finds no repository in the path, each URL counts as its own repository.
    fn repository_key(&self) -> (&str, &str, String) {
        let located = &self.mirror_request.located;
        let preset_repository =
            || self.preset.repository(&located.place.path).unwrap_or(&located.place.path);
        let name = self.hub_request.as_ref().map_or_else(
            || preset_repository().to_owned(),
            |hub_request| hub_request.repository.api_path(),
        );
        (self.request.route_path(), &located.root, name)
    }
}

/// Stores `name` as the name entry of `reader` for `path`. `directives` may force that although a fresh entry exists.
async fn store_name(
    reader: MirrorReader<'_>,
    path: NodePath,
    name: HeaderMap,
    directives: HeaderMap,
) {
    let request = reader.request(&path, MirrorStep::Name, Method::GET, directives);
    let Some(mirror_request) = request.mirror_request.as_deref().cloned() else { return };
    let step = (
        mirror_request,
        Arc::new(DerivedName { entries: reader.entries.clone(), headers: name }) as _,
    );
    let request = request.for_mirror(
        path.path_and_query,
        request.target.clone(),
        step,
        Method::GET,
        request.headers.clone(),
    );
    reader.send(request).await.ok_or_log("a derived name entry cannot be stored");
}

/// Returns the immutable, digest-addressed path for a mutable resource such as an image tag. Returns `None` unless the service itself
/// stated the digest.
fn immutable_path(
    preset: &dyn Preset,
    mirror_request: &MirrorRequest,
    headers: &HeaderMap,
) -> Option<String> {
    let located = &mirror_request.located;
    // Exclude URLs with a query. The query may hold the secret that granted access, and the digest path would not require that secret.
    let is_eligible = located.resource.class == FreshnessClass::Revalidate
        && located.place.query.is_none()
        && !headers.contains_key(WITNESS_HEADER);
    let digest: Digest = is_eligible.then(|| parse_header(headers, &DIGEST_HEADER))??;
    preset.lasting_path(&located.place.path, &digest)
}

impl StepOrigin for DerivedName {
    fn make_entry(
        self: Arc<Self>,
        request: &ProxyRequest,
        _outgoing: request::Parts,
    ) -> BoxFuture<'_, Result<Response<OriginBody>, OriginError>> {
        Box::pin(async move {
            Ok(previous_version::name_response(&self.entries, request, self.headers.clone()).await)
        })
    }
}
