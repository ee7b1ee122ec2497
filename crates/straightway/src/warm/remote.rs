//! The HTTP transport of the `warm` command, for a node's data listener and admin API.
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::{DeserializeOwned, IgnoredAny};
use straightway_artifacts::keep::messages::{
    ChoiceQuery, ChoiceRequest, KeepRequest, KeptChoice, LeaseRequest, LeaseResponse,
};
use straightway_artifacts::warm::{
    KeepListFuture, Keeper, NodeReply, Transport, WarmError, display_path,
};

use crate::client::{Client, ClientError, extract_error_detail};

const KEEPS_ENDPOINT: &str = "/api/keeps";
const LEASES_ENDPOINT: &str = "/api/leases";
/// Maximum size of an admin API response that is read.
const MAX_RESPONSE_BYTES: usize = 128 << 20;

/// The transport by which the `warm` command reaches a listener of a node over HTTP.
pub(crate) struct HttpTransport(pub(crate) Client);

impl HttpTransport {
    /// Reports to the admin API which model files the user selected, so that a deliberately partial model counts as complete.
    pub(crate) async fn report_choice(&self, choice: &ChoiceRequest) -> Result<(), ClientError> {
        let headers =
            HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]);
        let body = Full::from(serde_json::to_vec(choice).unwrap_or_default())
            .map_err(|never| match never {});
        let path = "/api/choices";
        self.0
            .expect_success(Method::POST, path, path, headers, Some(body.boxed_unsync()))
            .await
            .map(drop)
    }
}

impl Transport for HttpTransport {
    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        headers: HeaderMap,
    ) -> BoxFuture<'a, Result<NodeReply, WarmError>> {
        Box::pin(async move {
            let response = self.0.send(method, path, headers, None).await;
            let mut response = response.map_err(|error| to_warm_error(path, error))?;
            let mut head = Response::new(());
            *head.status_mut() = response.status;
            *head.headers_mut() = std::mem::take(&mut response.headers);
            let chunks =
                stream::unfold((response, path.to_owned()), |(mut response, path)| async move {
                    let chunk = response.chunk().await?;
                    Some((chunk.map_err(|error| to_warm_error(&path, error)), (response, path)))
                });
            Ok(head.map(|()| chunks.boxed()))
        })
    }

    fn detail_of(&self, status: StatusCode, body: &str) -> String {
        extract_error_detail(status, body)
    }

    fn has_node_token(&self) -> bool {
        self.0.has_token()
    }

    fn url_of(&self, path: &str) -> Option<Uri> {
        self.0.url_of(path)
    }

    fn path_of(&self, url: &Uri) -> Option<String> {
        self.0.path_of(url)
    }
}

impl Keeper for HttpTransport {
    fn make(&self, request: KeepRequest) -> KeepListFuture<'_> {
        let body = serde_json::to_vec(&request).unwrap_or_default();
        Box::pin(request_json(&self.0, Method::POST, KEEPS_ENDPOINT.to_owned(), Some(body.into())))
    }

    fn end<'a>(&'a self, name: &'a str, lock: Option<&'a str>) -> KeepListFuture<'a> {
        let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
        let lock = lock.map_or_default(|lock| format!("&lock={}", encode(lock)));
        Box::pin(request_json(
            &self.0,
            Method::DELETE,
            format!("{KEEPS_ENDPOINT}?name={}{lock}", encode(name)),
            None,
        ))
    }

    fn lease(&self, request: LeaseRequest) -> BoxFuture<'_, Result<LeaseResponse, WarmError>> {
        let body = serde_json::to_vec(&request).unwrap_or_default();
        Box::pin(request_json(&self.0, Method::POST, LEASES_ENDPOINT.to_owned(), Some(body.into())))
    }

    fn end_lease(&self, lease_id: u64) -> BoxFuture<'_, ()> {
        Box::pin(
            request_json::<IgnoredAny>(
                &self.0,
                Method::DELETE,
                format!("{LEASES_ENDPOINT}?lease={lease_id}"),
                None,
            )
            .map(drop),
        )
    }

    fn choices(&self, query: ChoiceQuery) -> BoxFuture<'_, Result<Vec<KeptChoice>, WarmError>> {
        let [name, host, path] = [&query.name, &query.host, &query.path]
            .map(|text| utf8_percent_encode(text, NON_ALPHANUMERIC));
        let target = format!("/api/choices?name={name}&host={host}&path={path}");
        Box::pin(request_json(&self.0, Method::GET, target, None).map(|result| match result {
            // A node of an earlier release takes only `POST` there.
            Err(WarmError::AdminUnreachable(cause))
                if matches!(cause.downcast_ref(), Some(ClientError::Refused { .. })) =>
            {
                Ok(Vec::new())
            }
            result => result,
        }))
    }

    fn all(&self) -> KeepListFuture<'_> {
        Box::pin(request_json(&self.0, Method::GET, KEEPS_ENDPOINT.to_owned(), None))
    }
}

async fn request_json<T: DeserializeOwned>(
    admin: &Client,
    method: Method,
    path: String,
    body: Option<Bytes>,
) -> Result<T, WarmError> {
    let content_type = HeaderValue::from_static("application/json");
    let headers: HeaderMap = body.iter().map(|_| (CONTENT_TYPE, content_type.clone())).collect();
    let body = body.map(|body| Full::new(body).map_err(|never| match never {}).boxed_unsync());
    let resource = path.split('?').next().unwrap_or_default();
    let response = admin.expect_success(method, resource, &path, headers, body).await;
    let response = response.map_err(|error| match error {
        ClientError::Refused { status: StatusCode::INSUFFICIENT_STORAGE, detail, .. } => {
            WarmError::NoSpace(detail)
        }
        ClientError::Refused { status: StatusCode::BAD_REQUEST, detail, .. } => {
            WarmError::NotKeepable(detail)
        }
        ClientError::Refused { status, .. } if !matches!(status.as_u16(), 404 | 405) => {
            WarmError::KeepRequestFailed(error.into())
        }
        ClientError::Refused { .. } | ClientError::Connect { .. } => {
            WarmError::AdminUnreachable(error.into())
        }
        error => WarmError::KeepRequestFailed(error.into()),
    })?;
    let parse_result = serde_json::from_str(&response.text(MAX_RESPONSE_BYTES).await);
    parse_result.map_err(|error| WarmError::AdminUnreachable(error.into()))
}

fn to_warm_error(path: &str, source: ClientError) -> WarmError {
    match source {
        ClientError::Connect { .. } | ClientError::Tls { .. } => {
            WarmError::NodeUnreachable(source.into())
        }
        source => WarmError::IncompleteResponse { path: display_path(path), source: source.into() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use straightway_artifacts::warm::WarmTarget;

    fn target(text: &str) -> Result<WarmTarget, String> {
        WarmTarget::read(
            text,
            &HttpTransport(Client::new("node:80", None, None).expect("a client")),
        )
    }

    #[test]
    fn only_the_node_is_asked() {
        for (text, path) in [
            ("/a b/ö%20?x=1#part", "/a%20b/%C3%B6%20?x=1"),
            ("HTTP://Node/a:b?x", "/a:b?x"),
            ("http://node:80?x", "/?x"),
        ] {
            assert_eq!(target(text), Ok(WarmTarget::Path(path.to_owned())));
        }
        for text in [
            "http://other/a?s3cret",
            "http://node:81/a",
            "https://node/a",
            "http://me:s3cret@node/a",
            "ftp://me:s3cret@node/a",
            "other:a",
            "a/b",
            "",
        ] {
            assert!(!target(text).expect_err(text).contains("s3cret"), "{text}");
        }
    }
}
