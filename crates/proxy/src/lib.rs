#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod arriving;
pub mod boxed;
mod bump;
pub mod clock;
mod collapse;
mod error;
mod forward;
mod get;
pub mod hex;
mod hot;
pub mod media_type;
mod peers;
mod proxy;
mod purge;
mod request;
pub mod route;
mod served;
mod slice;
mod store;
#[cfg(test)]
mod tests;
mod upstream;

pub use arriving::{Arriving, Finding, InCache, Next, Rest, Source};
pub use bump::bump;
pub use collapse::shared_body::SharedBody;
pub use error::ObjectError;
pub use peers::FROM_MEMBER;
pub use proxy::Proxy;
pub use purge::{purge_all_responses, purge_responses};
pub use request::{CacheResult, OriginalTarget, ProxyError, ProxyRequest, ProxyResponse};
pub use route::{Route, Routes, reading};
pub use served::Served;
pub use slice::read::Unread;
pub use store::attributes::is_response;
pub use store::responses::now;
pub use store::stored_response::StoredResponse;
pub use upstream::counters::{
    ORIGIN_BOUNDS_US, OriginCounter, OriginCounters, OriginFault, OriginStats,
};
pub use upstream::{
    ForwardedFor, Handshake, OriginBody, OriginClient, OriginError, remove_unreliable, tls_config,
};
