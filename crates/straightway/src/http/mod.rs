//! HTTP semantics of the data listeners (RFC 9110): what a request means for the cache.
//!
//! The modules that make decisions ([`range`], [`conditional`], [`key`], [`etag`], [`digest`], `cache_control`, `plan`, `kept`) consist of
//! pure functions. `route` and the request handlers combine them. *Does not know:* sockets, TLS, threads.
pub(crate) mod accept;
mod admission;
mod arriving;
pub(crate) mod authorize;
pub(crate) mod bazel;
pub mod body;
mod cache_control;
pub mod cache_status;
pub(crate) mod client;
pub(crate) mod command;
mod cors;
pub(crate) mod date;
mod delete;
mod described;
pub mod digest;
pub(crate) mod exchange;
mod forms;
mod forwarded;
mod get;
mod health;
pub(crate) mod host;
pub(crate) mod interim;
mod kept;
pub mod key;
mod object;
mod object_body;
mod object_headers;
mod parking;
mod plan;
mod presence;
pub mod problem;
mod protocol_rules;
mod protocols;
pub(crate) mod proxied;
mod public;
pub(crate) mod purge;
mod put;
pub(crate) mod request_body;
pub(crate) mod route;
mod route_choice;
mod s3;
mod text;
pub(crate) mod tunnel;
pub(crate) mod warming;
mod welcome;

pub use straightway_caching::range;

pub use crate::validators::{conditional, etag};
