//! [`StepSource`]: selects where a mirror sends its internal requests: to the cache, to the origin, or to a dry run.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::Extensions;
use straightway_caching::Forward;

use crate::cache::response::ProxyResponse;
use crate::cache::service::HttpCache;
use crate::error::ProxyError;
use crate::mirror::pulls::{Pull, PullTable};
use crate::request::ProxyRequest;
use crate::request::mirrored::MirrorStep;

/// The response to a request to a mirror, or to one of its internal requests.
pub(crate) type MirrorResult = Result<ProxyResponse, ProxyError>;

/// Where a mirror sends the internal requests that it makes for a client. Every such request must go through this type, so that a dry run
/// (the `explain` command) never contacts an origin.
#[derive(Clone)]
pub(crate) enum StepSource {
    Cache,
    /// Fetch bodies from the origin, because the cached bodies are unreadable. The entries that map a URL to its body are still read from
    /// the cache.
    Origin,
    /// Only predict the responses, without contacting an origin or changing the cache or the statistics.
    DryRun(Arc<dyn DryRun>),
}

/// Simulates a mirror's internal requests by predicting their response heads, without contacting an origin.
pub(crate) trait DryRun: Send + Sync {
    fn get<'a>(&'a self, request: &'a ProxyRequest) -> BoxFuture<'a, MirrorResult>;

    fn pass(&self, request: &ProxyRequest) -> MirrorResult;
}

impl StepSource {
    /// Sends one of the mirror's internal requests to this source.
    pub(crate) async fn read_entry(
        self,
        cache: Arc<HttpCache>,
        request: Arc<ProxyRequest>,
    ) -> MirrorResult {
        let is_name = || {
            request
                .mirror_request
                .as_ref()
                .is_some_and(|mirror_request| matches!(mirror_request.step, MirrorStep::Name))
        };
        if !matches!(self, Self::DryRun(_))
            && let Some(checked_response) = cache.get_checked(&request, matches!(self, Self::Cache))
        {
            return checked_response.await;
        }
        match &self {
            Self::DryRun(dry_run) => dry_run.get(&request).await,
            Self::Origin if !is_name() => {
                cache.bypass(&request, Forward::Miss, Extensions::new()).await
            }
            _ => cache.get(&request, Extensions::new).await,
        }
    }

    /// Counts `pull`, unless this is a dry run.
    pub(crate) fn count_pull(
        &self,
        pulls: &PullTable,
        pull: Option<&Pull>,
        client_request: &ProxyRequest,
    ) {
        if let Some(pull) = pull
            && !matches!(self, Self::DryRun(_))
        {
            pulls.count(pull, client_request.client.address);
        }
    }

    /// Answers a request for a path that the mirror does not cache.
    pub(crate) async fn bypass(
        &self,
        cache: &Arc<HttpCache>,
        request: &Arc<ProxyRequest>,
    ) -> MirrorResult {
        match self {
            Self::DryRun(dry_run) => dry_run.pass(request),
            _ => cache.bypass(request, Forward::Bypass, Extensions::new()).await,
        }
    }
}
