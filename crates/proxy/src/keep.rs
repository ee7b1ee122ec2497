//! Support for keeping a path (protecting it from eviction): finds the path's cache keys, and fetches the path again.
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use http::header::{IF_MATCH, LINK};
use http::{Extensions, HeaderMap, HeaderValue, Method, StatusCode, Uri};
use straightway_mirrors::{
    Digest, FreshnessClass, HubQuery, HubRepository, HubRequest, StorageForm,
};
use thiserror::Error;

use crate::error::ProxyError;
use crate::origin::accounts::{WARM_FOR_REPAIR, mark_as_background};
use crate::origin::hidden_failures::HIDDEN_FAILURE_HEADER;
use crate::proxy::Proxy;
use crate::request::{ClientInfo, ProxyRequest, WARM_HEADER, looks_signed};
use crate::route::{LocatedResource, MirrorRouting, Route, Routes};

pub use crate::mirror::kept::TrialOutcome;
pub use crate::origin::accounts::WARM_TO_REPLACE;
pub use crate::store::error::StoreError;
pub use crate::store::kept::{Completeness, KEPT_ELSEWHERE_MARKER, StemSummary};
pub use crate::store::key_secret::KeySecret;
pub use crate::store::replica::Replica;
pub use crate::store::replica_transfer::{
    ReplicaError, ReplicaHeader, ReplicaObjectId, ReplicaSource, ReplicaStream,
};
pub use crate::store::strays::OrphanedSlices;

/// A request path whose responses are cached, and so can be kept (protected from eviction).
#[derive(Debug, Clone)]
pub struct KeepablePath {
    route: Arc<Route>,
    host: String,
    uri: Uri,
    /// The resource that the path names, if its route is a mirror.
    located: Option<Box<LocatedResource>>,
    is_background: bool,
}

/// Why a path was not fetched.
#[derive(Debug, Error)]
pub enum RefetchError {
    /// The response is an error.
    #[error("the origin answers {0}")]
    Status(StatusCode),
    /// The request got no response, or the body was interrupted.
    #[error(transparent)]
    Failed(#[from] ProxyError),
}

impl KeepablePath {
    /// Resolves a host and a path. `None` if no route stores responses for them.
    pub fn new(routes: &Routes, host: &str, path: &str) -> Option<Self> {
        let uri: Uri = path.parse().ok().filter(|_| path.starts_with('/'))?;
        let route = routes.choose(host, uri.path()).ok()??.clone();
        let located = match route.locate(&uri, "") {
            _ if route.settings.origins.is_empty() || !route.settings.cache => return None,
            MirrorRouting::Cached(located) => Some(located),
            _ if route.settings.mirror.is_some() => return None,
            _ => None,
        };
        Some(Self { route, host: host.to_owned(), uri, located, is_background: false })
    }

    /// Resolves `path` relative to a mirror's route. Returns `None` if the path is invalid or the mirror does not cache it.
    pub fn relative_to(route: &Arc<Route>, path: &str) -> Option<Self> {
        let uri: Uri = format!("{}{path}", route.settings.path).parse().ok()?;
        let MirrorRouting::Cached(located) = route.locate(&uri, "") else { return None };
        Some(Self {
            route: route.clone(),
            host: String::new(),
            uri,
            located: Some(located),
            is_background: false,
        })
    }

    /// The route that serves the path.
    pub fn route(&self) -> &Arc<Route> {
        &self.route
    }

    /// The mirror's name for the model, image or package that the path belongs to.
    pub fn repository(&self) -> Option<String> {
        Some(self.route.preset()?.subject(&self.located.as_ref()?.place)?.repository)
    }

    /// Returns the path's cache key (its stem), which is also the prefix of all derived keys, such as those of variants and slices.
    pub fn stem(&self) -> String {
        let Some(located) = &self.located else { return self.route.key(&self.host, &self.uri) };
        match located.target.key.split_once('?') {
            // Drop the query of a signed URL, because the file is stored without the signature.
            Some((url, query))
                if located.resource.form == StorageForm::File && looks_signed(query) =>
            {
                url.to_owned()
            }
            _ => located.target.key.clone(),
        }
    }

    /// Returns the content-addressed key of the path's body, or `None` if the body is not stored by digest. `digest` is required unless the
    /// path contains one.
    pub fn blob_key(&self, digest: Option<&str>) -> Option<String> {
        let located = self.located.as_ref()?;
        located.blob_key(&located.resource.digest.clone().or_else(|| digest?.parse().ok())?)
    }

    /// The stem of the body at a path that has its digest. Only bodies with a SHA-256 are shared among paths.
    pub fn body_stem(&self) -> String {
        self.blob_key(None).unwrap_or_else(|| self.stem())
    }

    /// Whether the path's response describes files, as an index or a list does.
    pub fn is_document(&self) -> bool {
        self.located
            .as_ref()
            .is_some_and(|located| matches!(located.resource.form, StorageForm::Document(_)))
    }

    /// Whether a mirror replaces the path's response when the service changes it.
    pub fn can_change(&self) -> bool {
        self.located
            .as_ref()
            .is_some_and(|located| located.resource.class == FreshnessClass::Revalidate)
    }

    /// Whether the path's route never asks the origin.
    pub fn is_offline(&self) -> bool {
        self.route.settings.offline
    }

    /// Whether the path names a file by a branch or a tag.
    pub fn is_by_branch_or_tag(&self) -> bool {
        let resource = self.located.as_ref().map(|located| &located.resource);
        resource.is_some_and(|resource| {
            resource.form == StorageForm::Blob && resource.class == FreshnessClass::Revalidate
        })
    }

    /// Returns the related paths, such as indexes and file lists, that clients need in order to use this path without the origin. The node
    /// stores them automatically. `content` summarizes the responses cached for this path.
    pub fn companions(&self, content: &StemSummary) -> Vec<String> {
        let (Some(located), Some(mirror)) = (&self.located, &self.route.settings.mirror) else {
            return Vec::new();
        };
        let preset = mirror.preset;
        let location = &located.place;
        let lookups = preset.family().index_paths(&location.path);
        let index_paths = lookups.into_iter().map(|lookup| lookup.path);
        let digest = content.digest.as_ref().and_then(|digest| digest.parse::<Digest>().ok());
        let mut paths = Vec::from_iter(
            digest.as_ref().and_then(|digest| preset.lasting_path(&location.path, digest)),
        );
        if let Some(hub_request) = HubRequest::of(preset, location) {
            paths.extend(hub_request.repository.pointer_paths(&hub_request.revision));
            let commit = hub_request.commit().or(content.commit.as_deref());
            paths.extend(commit.map(|commit| hub_request.repository.list_path(commit)));
            // The body of a file with only a Xet hash is stored under its commit.
            if let (Some(commit), HubQuery::File(file)) = (commit, &hub_request.question)
                && digest.as_ref().is_some_and(|digest| !digest.is_verifiable())
            {
                paths.push(format!("{}{commit}/{file}", hub_request.repository.files_path()));
            }
        }
        paths.extend(next_page(located, content));
        let on_host = |path: String| match &location.host {
            Some(host) => preset.path_on(host, &path),
            None => path,
        };
        let all_paths = index_paths.chain(paths.into_iter().map(on_host));
        all_paths.map(|path| format!("{}{path}", self.route.settings.path)).collect()
    }

    /// Finds out what a client gets for the path while the origin is down. Outside a mirror, that depends on the client's headers.
    pub fn try_without_service<'a>(&'a self, proxy: &'a Proxy) -> BoxFuture<'a, TrialOutcome> {
        Box::pin(async move {
            let Some(located) = &self.located else { return TrialOutcome::MayNeedLogin };
            proxy
                .mirrors
                .trials
                .try_without_service(&self.route, &self.uri, located, &self.stem())
                .await
        })
    }

    /// Makes [`Self::refetch`] fail with the status 429 instead of using the clients' share of a quota.
    #[must_use]
    pub fn in_background(self) -> Self {
        Self { is_background: true, ..self }
    }

    /// Fetches the path into the cache again, without client credentials. `part` selects whether to fetch the body or only the headers.
    /// `blob_key`, if set, is a content-addressed key, and only the body with that digest is accepted.
    ///
    /// # Errors
    /// Fails if no member has the response and the origin fails or rejects the request.
    pub fn refetch<'a>(
        self,
        proxy: &'a Proxy,
        part: Completeness,
        blob_key: Option<&'a str>,
    ) -> BoxFuture<'a, Result<(), RefetchError>> {
        Box::pin(async move {
            let mut headers = HeaderMap::new();
            headers.insert(WARM_HEADER, HeaderValue::from_static(WARM_FOR_REPAIR));
            if self.is_background {
                mark_as_background(&mut headers);
            }
            let digest_hex = blob_key.and_then(|key| key.rsplit(':').next());
            let etag =
                digest_hex.and_then(|digest_hex| format!("\"{digest_hex}\"").try_into().ok());
            headers.extend(etag.map(|etag| (IF_MATCH, etag)));
            let method = if part == Completeness::Name { Method::HEAD } else { Method::GET };
            let client = ClientInfo::default();
            let request =
                ProxyRequest::new(self.route, &self.host, method, self.uri, headers, client);
            let response = proxy.get(&Arc::new(request), Extensions::new).await?;
            if response.head.status().as_u16() >= 400 {
                return Err(RefetchError::Status(response.head.status()));
            }
            let hidden_failure = response.head.headers().get(HIDDEN_FAILURE_HEADER);
            let is_over_quota =
                hidden_failure.is_some_and(|value| value.as_bytes().starts_with(b"429 "));
            if let Some(mut body) = response.body.into_delivery() {
                while let Some(bytes) = body.next().await {
                    bytes?;
                    tokio::task::coop::consume_budget().await;
                }
            }
            if self.is_background && is_over_quota {
                return Err(RefetchError::Status(StatusCode::TOO_MANY_REQUESTS));
            }
            Ok(())
        })
    }
}

/// Returns the path of the next page of a model hub's file list, from the `Link` header in `content`. The current page's path is parsed
/// here, because the usual parser for hub requests recognizes only the first page.
fn next_page(located: &LocatedResource, content: &StemSummary) -> Option<String> {
    let (repository_path, commit) =
        located.place.path.strip_prefix("api/")?.rsplit_once("/tree/")?;
    let repository = HubRepository::from_name(
        repository_path.strip_prefix("models/").unwrap_or(repository_path),
    );
    let headers = HeaderMap::from_iter([(LINK, content.link.as_ref()?.try_into().ok()?)]);
    repository.next_page(commit, &headers)
}
