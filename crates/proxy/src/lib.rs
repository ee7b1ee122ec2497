#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod background;
mod body_writer;
pub mod boxed;
mod bump;
pub mod clock;
mod collapse;
mod cookies;
mod delivery;
mod error;
mod fallback;
mod fetch;
mod forward;
mod get;
mod heat;
pub mod hex;
mod hot;
mod lookup;
pub mod media_type;
mod mirror;
mod mirrored;
mod outages;
mod pass;
mod peers;
mod plan;
mod proxy;
pub mod ranges;
mod reason;
mod redact;
mod relay;
mod request;
mod respond;
mod response;
pub mod route;
mod served;
mod sharing;
mod slice;
mod slice_check;
mod store;
mod too_large;
mod transfer;
mod upstream;
pub mod usage;

pub use bump::bump;
pub use delivery::stream::Delivery;
pub use error::ProxyError;
pub use hot::HotHit;
pub use peers::FROM_MEMBER;
pub use proxy::Proxy;
pub use reason::Reason;
pub use redact::redacted;
pub use request::{ClientInfo, ProxyRequest};
pub use response::{CacheResult, ProxyBody, ProxyResponse, StoredBody};
pub use route::{Route, Routes, reading};
pub use served::Served;
pub use store::attributes::is_response;
pub use store::purge::may_cover_responses;
pub use store::responses::ResponseStore;
pub use store::timed::{DISK_TIMEOUT, TimedWriter};
pub use upstream::counters::{ORIGIN_BOUNDS_US, OriginCounter, OriginCounters, OriginStats};
pub use upstream::fault::{OriginFault, Outage};
pub use upstream::{
    Handshake, OriginBody, OriginClient, OriginError, RequestBody, route_tls, tls_config,
};
