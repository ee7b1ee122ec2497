//! [`Transport`]: the way to the node.
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::{HeaderMap, Method, Response, StatusCode, Uri};

use super::error::WarmError;

/// How the question for the path of a mirror begins. The kind follows.
pub const WHERE_IS: &str = "mirror=";
/// The header that answers [`WHERE_IS`].
pub const MIRROR_PATH: &str = "straightway-mirror";
/// How the question for the objects below a path of a bucket begins. What the page before has named follows, percent-encoded.
pub const LIST_FROM: &str = "objects=";
/// The field by which the node marks an error of its own that another attempt may not meet.
pub const TRANSIENT: &str = "straightway-transient";

/// A response of the node, whose body may still be on its way.
pub type NodeReply = Response<BoxStream<'static, Result<Bytes, WarmError>>>;

/// Takes requests to the data listener of one node.
pub trait Transport: Send + Sync {
    /// Sends a request, and returns once the head of the response has arrived.
    fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        headers: HeaderMap,
    ) -> BoxFuture<'a, Result<NodeReply, WarmError>>;

    /// The explanation in the body of a refusal.
    fn detail_of(&self, status: StatusCode, body: &str) -> String;

    /// The URL of a path at the node.
    fn url_of(&self, path: &str) -> Option<Uri>;

    /// The path and query of a URL, if that is at the node.
    fn path_of(&self, url: &Uri) -> Option<String>;
}
