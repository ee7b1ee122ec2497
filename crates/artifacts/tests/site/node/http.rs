//! The data listener: requests of clients, of `warm` and of other members.
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::header::{CONTENT_LENGTH, HOST};
use http::request::Parts;
use http::{Extensions, HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use serde_json::json;
use straightway_artifacts::lock::IndexLocator;
use straightway_buffer::Reason;
use straightway_proxy::explain::{CHECK_COMMAND, EXPLAIN_HEADER};
use straightway_proxy::{
    ClientInfo, HotBody, HotHit, MEMBER_AUTH_HEADER, ProxyBody, ProxyError, ProxyRequest,
    ProxyResponse, UploadedNames,
};
use tokio::net::TcpListener;

use super::routes::NODE_HOST;
use super::start::{MemberSettings, Node};
use crate::world::catalog::Repository;

pub(super) type Body = BoxStream<'static, Result<Bytes, ProxyError>>;

impl Node {
    /// The path of the route that mirrors this kind.
    pub(super) fn mirror_path(&self, kind: &str) -> Option<String> {
        let routes = self.proxy.routes.load();
        let preset = straightway_mirrors::find_preset(kind)?;
        let mut mirrors = routes.iter().filter(|route| route.preset() == Some(preset));
        let route = mirrors.find(|route| route.settings.stricter_mirrors.is_empty())?;
        Some(route.settings.path.clone())
    }

    /// As [`Repository::at_node`], for a route that may have moved.
    pub(super) fn path_for(&self, repository: Repository, path: &str) -> String {
        match self.mirror_path(repository.kind()).filter(|_| repository != Repository::Image) {
            Some(prefix) => format!("{}{path}", prefix.trim_end_matches('/')),
            None => repository.at_node(path),
        }
    }

    /// `None`: no route takes the request.
    pub(super) fn proxy_request(&self, mut parts: Parts) -> Option<Arc<ProxyRequest>> {
        let is_member = parts.headers.remove(MEMBER_AUTH_HEADER).is_some();
        let host = parts.headers.entry(HOST).or_insert(HeaderValue::from_static(NODE_HOST));
        let host = host.to_str().ok()?.to_owned();
        let route = self.proxy.routes.load().choose(&host, parts.uri.path()).ok()??.clone();
        let public_url = parts.extensions.remove();
        let client = ClientInfo { is_member, public_url, ..ClientInfo::default() };
        Some(Arc::new(ProxyRequest::new(
            route,
            &host,
            parts.method,
            parts.uri,
            parts.headers,
            client,
        )))
    }

    pub(super) async fn get(&self, request: &Arc<ProxyRequest>) -> Response<Body> {
        respond(self.proxy.get(request, Extensions::new).await)
    }

    /// Passes on an upload as the program does if the route reserves no name. `name` is the package that its body names.
    pub(crate) async fn upload(&self, request: Request<Bytes>, name: Option<&str>) -> u16 {
        let (parts, body) = request.into_parts();
        let request = self.proxy_request(parts).expect("a route");
        let body = Full::new(body).map_err(Into::into).boxed_unsync();
        let mut extensions = Extensions::new();
        extensions.insert(UploadedNames(name.map(str::to_owned).into_iter().collect()));
        respond(self.proxy.forward(&request, body, extensions).await).status().as_u16()
    }

    /// Reports whether the response to `request` is stored.
    pub(super) async fn check(&self, request: &Arc<ProxyRequest>) -> Response<Body> {
        let mut report = Box::pin(self.proxy.check_stored(request)).await;
        report.members = self.link.as_ref().map_or(0, |link| link.members().len() as u64);
        Response::new(stream::iter([Ok(json!(report).to_string().into())]).boxed())
    }

    /// Answers the `question` of `warm` at which mirror the node serves the index of a lock.
    pub(super) async fn locate_index(&self, question: &str) -> Response<Body> {
        let (kind, url) = question.split_once(' ').expect("a kind and a URL");
        let kind = straightway_mirrors::find_preset(kind).expect("a preset");
        let mut location = IndexLocator {
            routes: &self.proxy.routes.load(),
            host: NODE_HOST,
            public_url: None,
            is_own_name: &|_| false,
        }
        .locate(kind, &percent_decode_str(url).decode_utf8_lossy());
        location.takes_records = self.artifacts.keeps.takes_records(kind).await;
        Response::new(stream::iter([Ok(json!(location).to_string().into())]).boxed())
    }

    /// Asks as the program does: the answers that the thread remembers first. `None`: no route takes the request.
    pub(super) async fn get_as_client(&self, parts: Parts) -> Option<Response<Body>> {
        let hit = self.proxy.find_hot(&parts, false);
        let request = self.proxy_request(parts)?;
        let Some((HotHit { status, fields, body, .. }, of_mirror)) = hit else {
            return Some(self.get(&request).await);
        };
        let body = match body {
            HotBody::Generated(bytes) => stream::iter([Ok(bytes)]).boxed(),
            HotBody::Stored(object, range) => {
                let stored = self.proxy.stored_body(
                    request,
                    of_mirror.as_deref(),
                    object.clone(),
                    range.clone(),
                );
                match stored {
                    Some(stored) => stream::iter(stored.resume_after(0)).flatten().boxed(),
                    None => {
                        stream::once(async move { object.read(range, Reason::SmallRead).await })
                            .map_err(|_| ProxyError::NotStored)
                            .boxed()
                    }
                }
            }
        };
        let mut response = Response::new(body);
        (*response.status_mut(), *response.headers_mut()) = (status, fields);
        Some(response)
    }

    /// Answers the other members until the process ends.
    pub(super) async fn serve(self: Arc<Self>, listener: TcpListener, cluster: MemberSettings) {
        while let Ok((stream, _)) = listener.accept().await {
            // Without the second setting, a long run fills the table of ports with closed connections.
            drop(stream.set_nodelay(true).and(stream.set_zero_linger()));
            let node = self.clone();
            let cluster = cluster.clone();
            tokio::spawn(async move {
                let service = service_fn(|request| async {
                    let response = node.answer_member(request, &cluster).await?;
                    io::Result::Ok(response.map(|body| StreamBody::new(body.map_ok(Frame::data))))
                });
                drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service).await);
            });
        }
    }

    /// An error closes the connection.
    async fn answer_member(
        &self,
        request: Request<Incoming>,
        cluster: &MemberSettings,
    ) -> io::Result<Response<Body>> {
        let (mut parts, body) = request.into_parts();
        let sender = parts
            .headers
            .get(MEMBER_AUTH_HEADER)
            .and_then(|proof| proof.to_str().ok()?.parse().ok());
        if cluster.network.drops_requests.load(Ordering::Relaxed)
            || !sender.is_some_and(|sender| cluster.log.connects(sender, cluster.id))
        {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        let is_check =
            parts.headers.get(EXPLAIN_HEADER.0).is_some_and(|command| command == CHECK_COMMAND);
        if is_check {
            parts.headers.remove(EXPLAIN_HEADER.0);
            parts.method = Method::GET;
        }
        let is_read = matches!(parts.method, Method::GET | Method::HEAD);
        let Some(request) = self.proxy_request(parts) else {
            return Ok(status(StatusCode::NOT_FOUND));
        };
        if is_check {
            return Ok(self.check(&request).await);
        }
        let applied = self.proxy.applied_index_header();
        let mut response =
            if is_read {
                self.get(&request).await
            } else {
                let is_damaged = cluster.network.damages_uploads.load(Ordering::Relaxed);
                let body = body.map_frame(move |frame| {
                    if is_damaged { frame.map_data(with_flipped_bit) } else { frame }
                });
                let body = body.map_err(Into::into).boxed_unsync();
                respond(self.proxy.forward(&request, body, Extensions::new()).await)
            };
        response.headers_mut().extend(applied);
        Ok(response)
    }
}

/// Spares short pieces, so that the digest of a small file does not end an import before its weights.
fn with_flipped_bit(piece: Bytes) -> Bytes {
    let mut piece = Vec::from(piece);
    if let Some(byte) = piece.get_mut(1000) {
        *byte ^= 1;
    }
    piece.into()
}

pub(super) fn status(status: StatusCode) -> Response<Body> {
    let mut response = Response::new(stream::empty().boxed());
    *response.status_mut() = status;
    response
}

fn respond(answer: Result<ProxyResponse, ProxyError>) -> Response<Body> {
    if matches!(answer, Err(ProxyError::NoMajority)) {
        return status(StatusCode::SERVICE_UNAVAILABLE);
    }
    let Ok(ProxyResponse { mut head, body, .. }) = answer else {
        return status(StatusCode::GATEWAY_TIMEOUT);
    };
    if matches!(body, ProxyBody::Unsatisfiable(_)) {
        return status(StatusCode::RANGE_NOT_SATISFIABLE);
    }
    let delivery = body.into_delivery();
    if let Some(len) = delivery.as_ref().and_then(straightway_proxy::Delivery::content_length) {
        head.headers_mut().insert(CONTENT_LENGTH, len.into());
    }
    head.map(|()| stream::iter(delivery).flatten().boxed())
}
