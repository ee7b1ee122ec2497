//! Handles the hub's `paths-info` endpoint. During an outage, the response is built from the commit's stored file list.
use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_ENCODING};
use http_body::Body as _;
use http_body_util::{BodyExt as _, Full};
use straightway_mirrors::{HubRequest, Place};
use tokio::time::timeout;

use super::fields::is_outage;
use super::reader::OwnReader;
use super::service::MirrorService;
use super::steps::StepSource;
use super::visit::known::to_stale_response;
use super::visit::substitutes::SUBSTITUTE_DELAY;
use crate::cache::response::ProxyResponse;
use crate::error::ProxyError;
use crate::origin::verdict::is_withdrawal;
use crate::request::ProxyRequest;
use crate::upstream::{OriginError, RequestBody, StatusClass};

/// Maximum length of a request body that is buffered for a retry. Longer bodies are forwarded without a fallback.
const MAX_BODY_BYTES: u64 = 256 << 10;

type Answer = Result<ProxyResponse, ProxyError>;

impl MirrorService {
    /// Forwards a read-only `POST`, such as `paths-info`, to the hub. A request whose body is small enough to buffer has two fallbacks. If
    /// the hub refuses the credentials, the request is retried anonymously. If the hub is slow or failing, the request is answered from the
    /// stored file list.
    pub(crate) async fn query_with_fallback(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        body: RequestBody,
    ) -> Answer {
        let is_short = body.size_hint().exact().is_some_and(|len| len <= MAX_BODY_BYTES);
        if !is_short || request.headers.contains_key(CONTENT_ENCODING) {
            return self.query(request, body).await;
        }
        let body = timeout(request.route.settings.response_timeout, body.collect()).await;
        let body = body.map_err(|late| OriginError::Request(late.into()))?;
        let body = body.map_err(OriginError::Request)?.to_bytes();
        let answer = self.query_or_use_stored_list(request, &body).await?;
        if StatusClass::from_status(answer.head.status()) != StatusClass::Denied
            || !request.headers.contains_key(AUTHORIZATION)
        {
            return Ok(answer);
        }
        let mut fields = request.headers.clone();
        let uri = request.original.path_and_query.clone().into();
        fields.remove(AUTHORIZATION);
        let route = request.route.clone();
        let host = request.client_url().0;
        let client = request.client.clone();
        let anonymous =
            Arc::new(ProxyRequest::new(route, host, request.method.clone(), uri, fields, client));
        let public = self.query_or_use_stored_list(&anonymous, &body).await.ok();
        Ok(public.filter(|public| public.head.status().is_success()).unwrap_or(answer))
    }

    async fn query_or_use_stored_list(
        self: &Arc<Self>,
        request: &Arc<ProxyRequest>,
        body: &Bytes,
    ) -> Answer {
        let sent = Full::new(body.clone()).map_err(|never| match never {}).boxed_unsync();
        let late = async {
            tokio::time::sleep(SUBSTITUTE_DELAY).await;
            self.stored_paths_info(request, body, false).await
        };
        let answer = tokio::select! {
            biased;
            answer = self.query(request, sent) => answer,
            Some(known) = late => return Ok(known),
        };
        let only_kept = match answer.as_ref().map(|response| response.head.status()) {
            Ok(status) if is_withdrawal(request, status) && self.store.has_keeps() => true,
            Ok(status) if !is_outage(status) => return answer,
            _ => false,
        };
        self.stored_paths_info(request, body, only_kept).await.map_or(answer, Ok)
    }

    async fn stored_paths_info(
        self: &Arc<Self>,
        client: &ProxyRequest,
        body: &[u8],
        only_kept: bool,
    ) -> Option<ProxyResponse> {
        let path =
            client.original.path_and_query.path().strip_prefix(&client.route.settings.path)?;
        let place = Place { host: None, path: path.to_owned(), query: None };
        let asked = HubRequest::of(client.preset()?, &place)?.with_body(body)?;
        let credentials = client.headers.get(AUTHORIZATION);
        let reader = OwnReader {
            mirrors: self,
            client,
            host: None,
            credentials,
            source: &StepSource::Cache,
        };
        if only_kept && !reader.is_kept_commit(&asked).await {
            return None;
        }
        match reader.answer_from_list(&asked).await {
            Some(listed) => Some(to_stale_response(client, listed)),
            None => Box::pin(reader.redirect_of_alias(&asked)).await,
        }
    }
}
