//! [`InProcessTransport`]: the transport by which a node warms itself.
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use http::header::HOST;
use http::{Extensions, HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use straightway_artifacts::Requester;
use straightway_artifacts::keep::messages::{
    ChoiceQuery, KeepRequest, KeptChoice, LeaseRequest, LeaseResponse,
};
use straightway_artifacts::warm::{
    KeepListFuture, Keeper, NodeReply, Transport, WarmError, display_path,
};
use straightway_proxy::{ClientInfo, ProxyRequest, ProxyResponse};

use crate::client::extract_error_detail;
use crate::http::command::COMMAND_HEADER;
use crate::http::problem::Problem;
use crate::http::{proxied, warming};
use crate::state::NodeState;

/// A transport for warm jobs that calls the node's proxy directly. It bypasses the check of private paths, so the caller must be allowed to
/// read all paths.
///
/// Use it only on the first network thread, because origin connections belong to the thread that opened them.
pub(crate) struct InProcessTransport {
    pub(crate) node: Arc<NodeState>,
    /// The host by which clients reach the node, with its port.
    pub(crate) host: String,
    /// The node token to send to other cluster members, which require it for private paths.
    pub(crate) token: Option<HeaderValue>,
    pub(crate) requester: Requester,
}

impl InProcessTransport {
    async fn handle(
        &self,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
    ) -> Result<NodeReply, Problem> {
        let bad_request =
            |what| Problem::new(StatusCode::BAD_REQUEST, format!("the {what} is faulty"));
        let no_route = || Problem::new(StatusCode::NOT_FOUND, "no route takes this path");
        let proxy = self.node.proxy().ok_or_else(no_route)?;
        if let Some(kind) = warming::requested_kind(&headers) {
            let path = warming::mirror_path(proxy, &self.host, kind);
            return Ok(warming::mirror_path_response(path).map(|()| stream::empty().boxed()));
        }
        if let Some((kind, url)) = warming::requested_index(&headers) {
            let location =
                warming::with_locator(&self.node, proxy, &self.host, |it| it.locate(kind, &url));
            let report = Bytes::from(serde_json::to_vec(&location).unwrap_or_default());
            return Ok(Response::new(report).map(single_chunk_stream));
        }
        let uri: Uri = path.parse().map_err(|_| bad_request("path"))?;
        let route = proxy.routes.load().choose(&self.host, uri.path()).ok().flatten().cloned();
        let route =
            route.filter(|route| !route.settings.origins.is_empty()).ok_or_else(no_route)?;
        headers.insert(HOST, self.host.parse().map_err(|_| bad_request("host"))?);
        let page_token = warming::requested_page(&headers);
        if page_token.is_some() && route.settings.bucket.is_none() {
            return Ok(warming::mirror_path_response(None).map(|()| stream::empty().boxed()));
        }
        let is_check = headers.remove(COMMAND_HEADER).is_some();
        let method = if is_check { Method::GET } else { method };
        let is_https = self.node.url.starts_with("https:");
        let client = ClientInfo { is_https, token: self.token.clone(), ..ClientInfo::default() };
        let request = Arc::new(ProxyRequest::new(route, &self.host, method, uri, headers, client));
        if let Some(page_token) = page_token {
            return Ok(Response::new(warming::list_bucket(proxy, &request, &page_token).await?)
                .map(single_chunk_stream));
        }
        if is_check {
            return Ok(Response::new(warming::check_cached(&self.node, proxy, &request).await)
                .map(single_chunk_stream));
        }
        let response = proxy.get(&request, Extensions::new).await;
        let ProxyResponse { head, body, .. } =
            response.map_err(|error| proxied::problem_from_error(&error))?;
        let node = self.node.clone();
        let path = display_path(path);
        let chunks = stream::iter(body.into_delivery()).flatten().then(move |chunk| {
            let transfer_error = |error| WarmError::IncompleteResponse {
                path: path.clone(),
                source: Box::new(error),
            };
            let chunk = if node.is_draining() {
                Err(WarmError::Stopped)
            } else {
                chunk.map_err(transfer_error)
            };
            async move {
                // Yield after each chunk, because a cached body is always ready and would otherwise starve this thread's clients.
                tokio::task::yield_now().await;
                chunk
            }
        });
        Ok(head.map(|()| chunks.boxed()))
    }
}

impl Transport for InProcessTransport {
    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        headers: HeaderMap,
    ) -> BoxFuture<'a, Result<NodeReply, WarmError>> {
        Box::pin(async move {
            if self.node.is_draining() {
                return Err(WarmError::Stopped);
            }
            let result = self.handle(method, path, headers).await;
            Ok(result.unwrap_or_else(|problem| problem.into_response().map(single_chunk_stream)))
        })
    }

    fn detail_of(&self, status: StatusCode, body: &str) -> String {
        extract_error_detail(status, body)
    }

    fn url_of(&self, path: &str) -> Option<Uri> {
        format!("{}://{}{path}", self.node.url.split(':').next()?, self.host).parse().ok()
    }

    fn path_of(&self, url: &Uri) -> Option<String> {
        let is_at_node = url.authority()?.as_str().eq_ignore_ascii_case(&self.host);
        url.path_and_query().filter(|_| is_at_node).map(ToString::to_string)
    }
}

impl Keeper for InProcessTransport {
    fn make(&self, request: KeepRequest) -> KeepListFuture<'_> {
        Box::pin(async move {
            Ok(self
                .node
                .artifacts
                .keep_maker
                .keep(request, self.token.clone(), &self.requester)
                .await?)
        })
    }

    fn end<'a>(&'a self, name: &'a str, lock: Option<&'a str>) -> KeepListFuture<'a> {
        Box::pin(async move {
            Ok(self.node.artifacts.keeps.releaser.release(name, lock, &self.requester).await?)
        })
    }

    fn lease(&self, request: LeaseRequest) -> BoxFuture<'_, Result<LeaseResponse, WarmError>> {
        Box::pin(async move {
            Ok(self.node.artifacts.keeps.client_leases.lease(request, &self.requester).await?)
        })
    }

    fn end_lease(&self, lease_id: u64) -> BoxFuture<'_, ()> {
        self.node.artifacts.keeps.client_leases.end_lease(lease_id, &self.requester)
    }

    fn choices(&self, query: ChoiceQuery) -> BoxFuture<'_, Result<Vec<KeptChoice>, WarmError>> {
        Box::pin(async move { Ok(self.node.artifacts.choices.kept_choices(query).await?) })
    }

    fn all(&self) -> KeepListFuture<'_> {
        Box::pin(async move { Ok(self.node.artifacts.keeps.status.list()) })
    }
}

fn single_chunk_stream(bytes: Bytes) -> stream::BoxStream<'static, Result<Bytes, WarmError>> {
    stream::iter([Ok(bytes)]).boxed()
}
