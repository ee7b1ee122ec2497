//! [`Transport`]: the way to the node, and its form for the command.
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use http::{HeaderMap, Method, Response, Uri};

use super::error::WarmError;
use crate::client::Client;

/// A response of the node, whose body may still be on its way.
pub(crate) type NodeReply = Response<BoxStream<'static, Result<Bytes, WarmError>>>;

/// Takes requests to the data listener of one node.
pub(crate) trait Transport: Send + Sync {
    /// Returns when the head of the response is here.
    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        headers: HeaderMap,
    ) -> BoxFuture<'a, Result<NodeReply, WarmError>>;

    /// The URL of a path at the node.
    fn url_of(&self, path: &str) -> Option<Uri>;

    /// The path and query of a URL, if that is at the node.
    fn path_of(&self, url: &Uri) -> Option<String>;
}

impl Transport for Client {
    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        headers: HeaderMap,
    ) -> BoxFuture<'a, Result<NodeReply, WarmError>> {
        Box::pin(async move {
            let reply = Client::send(self, method, path, headers, None).await;
            let mut reply = reply.map_err(|error| WarmError::of_client(path, error))?;
            let mut head = Response::new(());
            *head.status_mut() = reply.status;
            *head.headers_mut() = std::mem::take(&mut reply.headers);
            let chunks = stream::unfold((reply, path.to_owned()), |(mut reply, path)| async move {
                let chunk = reply.chunk().await?;
                Some((chunk.map_err(|error| WarmError::of_client(&path, error)), (reply, path)))
            });
            Ok(head.map(|()| chunks.boxed()))
        })
    }

    fn url_of(&self, path: &str) -> Option<Uri> {
        Client::url_of(self, path)
    }

    fn path_of(&self, url: &Uri) -> Option<String> {
        Client::path_of(self, url)
    }
}
