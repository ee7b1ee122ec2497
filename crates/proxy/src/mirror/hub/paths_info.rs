//! Handles the hub's `paths-info` endpoint. During an outage, the response is built from the commit's stored file list.
use std::sync::Arc;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_ENCODING};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use straightway_mirrors::{HubRequest, UpstreamLocation};
use tokio::time::timeout;

use super::reader::Hub;
use crate::cache::response::ProxyResponse;
use crate::logged::LoggedResult as _;
use crate::mirror::entries::fields::is_outage;
use crate::mirror::entries::{MirrorReader, MirrorResult, StepSource};
use crate::mirror::lookup::SUBSTITUTE_DELAY;
use crate::mirror::responses::to_stale_response;
use crate::mirror::service_calls::to_request_body;
use crate::origin::verdict::is_withdrawal;
use crate::request::ProxyRequest;
use crate::upstream::quota::counted_status;
use crate::upstream::{OriginError, RequestBody, StatusClass};

/// Maximum length of a request body that is buffered for a retry. Longer bodies are forwarded without a fallback.
const MAX_BODY_BYTES: u64 = 256 << 10;

impl Hub {
    /// Forwards a read-only `POST`, such as `paths-info`, to the hub. A request whose body is small enough to buffer has two fallbacks. If
    /// the hub refuses the credentials, the request is retried anonymously. If the hub is slow or failing, the request is answered from the
    /// stored file list.
    pub(crate) async fn query_with_fallback(
        &self,
        request: &Arc<ProxyRequest>,
        body: RequestBody,
    ) -> MirrorResult {
        let is_short = body.size_hint().exact().is_some_and(|len| len <= MAX_BODY_BYTES);
        if !is_short || request.headers.contains_key(CONTENT_ENCODING) {
            return self.calls.query(request, body).await;
        }
        let body = timeout(request.route.settings.response_timeout, body.collect()).await;
        let body = body.map_err(|elapsed| OriginError::Request(elapsed.into()))?;
        let body = body.map_err(OriginError::Request)?.to_bytes();
        let response = self.query_or_use_stored_list(request, &body).await?;
        if StatusClass::from_status(response.head.status()) != StatusClass::Denied
            || !request.headers.contains_key(AUTHORIZATION)
        {
            return Ok(response);
        }
        let mut headers = request.headers.clone();
        let uri = request.original.path_and_query.clone().into();
        headers.remove(AUTHORIZATION);
        let route = request.route.clone();
        let host = request.client_url().0;
        let client = request.client.clone();
        let anonymous_request =
            Arc::new(ProxyRequest::new(route, host, request.method.clone(), uri, headers, client));
        let public_response = self
            .query_or_use_stored_list(&anonymous_request, &body)
            .await
            .ok_or_log("an anonymous paths-info request has failed");
        Ok(public_response
            .filter(|public_response| public_response.head.status().is_success())
            .unwrap_or(response))
    }

    async fn query_or_use_stored_list(
        &self,
        request: &Arc<ProxyRequest>,
        body: &Bytes,
    ) -> MirrorResult {
        let request_body = to_request_body(body.clone());
        let delayed_fallback = async {
            tokio::time::sleep(SUBSTITUTE_DELAY).await;
            self.stored_paths_info(request, body, false).await
        };
        let result = tokio::select! {
            biased;
            result = self.calls.query(request, request_body) => result,
            Some(stored_response) = delayed_fallback => return Ok(stored_response),
        };
        let status = result.as_ref().map(|response| response.head.status());
        let only_kept = match status.map(|status| counted_status(request.preset(), status)) {
            Ok(status)
                if is_withdrawal(request, status) && self.calls.entries.store.has_keeps() =>
            {
                true
            }
            Ok(status) if !is_outage(status) => return result,
            _ => false,
        };
        self.stored_paths_info(request, body, only_kept).await.map_or(result, Ok)
    }

    async fn stored_paths_info(
        &self,
        client_request: &ProxyRequest,
        body: &[u8],
        only_kept: bool,
    ) -> Option<ProxyResponse> {
        let path = client_request
            .original
            .path_and_query
            .path()
            .strip_prefix(&client_request.route.settings.path)?;
        let location = UpstreamLocation { host: None, path: path.to_owned(), query: None };
        let hub_request = HubRequest::of(client_request.preset()?, &location)?.with_body(body)?;
        let credentials = client_request.headers.get(AUTHORIZATION);
        let reader = self.reader(MirrorReader::at_origin(
            &self.calls.entries,
            client_request,
            credentials,
            &StepSource::Cache,
        ));
        if only_kept && !reader.is_kept_commit(&hub_request).await {
            return None;
        }
        match reader.answer_from_list(&hub_request).await {
            Some(response) => Some(to_stale_response(client_request, response)),
            None => Box::pin(reader.redirect_of_alias(&hub_request)).await,
        }
    }
}
