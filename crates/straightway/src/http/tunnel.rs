//! WebSocket connections to an origin (RFC 6455): after the handshake the node passes bytes on without reading them.
//!
//! hyper completes the handshake and hands over the socket. The connection's own task then copies between client and origin, so the tunnel
//! counts as an open connection and ends when the node stops.
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

use http::header::{CONNECTION, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Version};
use hyper::rt::{Read, Write};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use straightway_caching::structured::members;
use tokio::io::copy_bidirectional;

use super::body::Body;
use super::exchange::{Exchange, ExchangePhase};
use crate::counters::DisconnectReason;

const WEBSOCKET: HeaderValue = HeaderValue::from_static("websocket");

/// Whether the request is a WebSocket upgrade. Other upgrades are not tunnelled, because an `h2c` tunnel would let requests bypass the
/// node's routing and access rules.
pub(super) fn is_websocket_upgrade(parts: &Parts) -> bool {
    let has_token = |header_name, token: &HeaderValue| {
        let lines = parts.headers.get_all(header_name).iter();
        lines
            .flat_map(|line| members(line.as_bytes()))
            .any(|member| member.eq_ignore_ascii_case(token.as_bytes()))
    };
    // Check `OnUpgrade` first. hyper sets it only for an `Upgrade` header, so ordinary requests skip the header scans below.
    parts.extensions.get::<OnUpgrade>().is_some()
        && parts.method == Method::GET
        && parts.version == Version::HTTP_11
        && has_token(UPGRADE, &WEBSOCKET)
        && has_token(CONNECTION, &HeaderValue::from_static("upgrade"))
}

/// Adds the hop-by-hop headers of a WebSocket handshake: `Connection` and `Upgrade`.
pub(super) fn add_upgrade_headers(headers: &mut HeaderMap) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, WEBSOCKET);
}

/// If the origin responded with 101, turns the connection into a tunnel once `response` has been sent.
pub(super) fn open(exchange: &Arc<Exchange>, response: &mut Response<Body>) {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        add_upgrade_headers(response.headers_mut());
        exchange.tunnel_to(hyper::upgrade::on(response));
    }
}

/// Copies bytes between the client and the origin until both have finished, a timeout expires or the node drains. Returns the reason if the
/// node cut the connection off.
pub(crate) async fn run(
    exchange: &Exchange,
    client: impl Read + Write + Unpin,
    origin: OnUpgrade,
) -> Option<DisconnectReason> {
    exchange.set_phase(ExchangePhase::Tunnelling);
    let mut copy_future = pin!(async {
        let mut origin = TokioIo::new(origin.await.map_err(std::io::Error::other)?);
        copy_bidirectional(&mut TokioIo::new(client), &mut origin).await
    });
    let cut_reason = poll_fn(|cx| {
        if exchange.disconnect_reason().is_some() || exchange.node().is_draining() {
            return Poll::Ready(exchange.disconnect_reason());
        }
        copy_future.as_mut().poll(cx).map(|result| {
            if let Err(error) = result {
                tracing::debug!(%error, "a tunnel ended early");
            }
            None
        })
    })
    .await;
    exchange.set_phase(ExchangePhase::Idle);
    cut_reason
}
