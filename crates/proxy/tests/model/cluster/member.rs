//! What the program does for the proxy of a member: it applies the purges of the log, and answers the other members.
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::header::{CONTENT_LENGTH, CONTENT_RANGE};
use http::{Extensions, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use straightway_proxy::{
    ClientInfo, MEMBER_AUTH_HEADER, ProxyBody, ProxyError, ProxyRequest, ProxyResponse,
};
use tokio::net::{TcpListener, TcpStream};

use super::log::Log;
use crate::clients::{HOST, Node};
use crate::tally::Situation;

type Body = UnsyncBoxBody<Bytes, ProxyError>;

#[derive(Clone)]
struct Member {
    node: Arc<Node>,
    log: Arc<Log>,
    number: usize,
}

/// Starts the tasks of the member with this number.
pub(crate) fn start(node: &Arc<Node>, number: usize, listener: TcpListener) {
    let member = Member { node: node.clone(), log: node.log.clone().expect("a cluster"), number };
    tokio::spawn(member.clone().apply());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(member.clone().serve(stream));
        }
    });
}

impl Member {
    async fn apply(self) {
        let Node { proxy, store, recorder, .. } = &*self.node;
        loop {
            let (index, what, is_soft) = self.log.next_for(self.number).await;
            proxy.note_purge(index, &what);
            if !is_soft || store.purge_softly(&what).await.is_err() {
                store.purge(&what).await;
            }
            proxy.note_purge(index, &what);
            self.log.note_applied(self.number);
            recorder.tick();
        }
    }

    async fn serve(self, stream: TcpStream) {
        stream.set_nodelay(true).expect("a socket");
        // Without this, a long run fills the table of ports with closed connections.
        stream.set_zero_linger().expect("a socket");
        let mut severed = self.log.severed.subscribe();
        let service = service_fn(|request| self.answer(request));
        tokio::select! {
            _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service) => {}
            _ = severed.changed() => {}
        }
    }

    async fn answer(&self, request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
        let Node { proxy, route, recorder, .. } = &*self.node;
        recorder.tick();
        if self.log.is_behind_others(self.number) {
            recorder.note(Situation::LaggingOwner);
        }
        let mut parts = request.into_parts().0;
        let is_member = parts.headers.remove(MEMBER_AUTH_HEADER).is_some();
        let field = |name| parts.headers.get(name).and_then(|value| value.to_str().ok());
        let client = ClientInfo {
            address: field("x-forwarded-for").and_then(|address| address.parse().ok()),
            is_https: field("x-forwarded-proto") == Some("https"),
            is_member,
            ..ClientInfo::default()
        };
        let request =
            ProxyRequest::new(route.clone(), HOST, parts.method, parts.uri, parts.headers, client);
        let applied = proxy.applied_index_header();
        let answer = proxy.get(&Arc::new(request), Extensions::new).await;
        recorder.tick();
        let Ok(ProxyResponse { mut head, body, .. }) = answer else {
            let mut failure = Response::new(Body::default());
            *failure.status_mut() = StatusCode::BAD_GATEWAY;
            return Ok(failure);
        };
        let fields = head.headers_mut();
        fields.extend(applied);
        if let ProxyBody::Unsatisfiable(len) = body {
            fields
                .insert(CONTENT_RANGE, format!("bytes */{len}").try_into().expect("a field value"));
        }
        let Some(delivery) = body.into_delivery() else {
            return Ok(head.map(|()| Body::default()));
        };
        if let Some(len) = delivery.content_length() {
            fields.insert(CONTENT_LENGTH, len.into());
        }
        let recorder = recorder.clone();
        let frames = delivery.inspect(move |_| _ = recorder.tick()).map_ok(Frame::data);
        Ok(head.map(|()| StreamBody::new(frames).boxed_unsync()))
    }
}
