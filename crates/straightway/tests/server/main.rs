//! A node in this process, asked over real connections.
//!
//! One binary for all of them, because each binary links the whole program.
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "a test stops at the first surprise")]
mod admin;
mod build_caches;
mod conditions;
mod dashboard;
mod decisions;
mod drain;
mod failures;
mod feed;
mod feed_client;
mod feed_peers;
mod feed_requests;
mod flatten_is_zero;
mod http2;
mod http2_frames;
mod kept_headers;
mod limits;
mod objects;
mod ranges;
mod rights;
#[path = "../support/mod.rs"]
mod support;
mod targets;
mod tls;
mod tunnel;
mod web;
mod webdav;
mod websocket;
