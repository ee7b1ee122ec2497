#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
// Raise the limit, because an incremental build recurses through a request's whole deeply nested future to prove that it is `Send`.
#![recursion_limit = "256"]

mod body;
mod bounded_table;
pub mod boxed;
mod bump;
mod cache;
mod changes;
mod checksums;
pub mod clock;
pub mod encoding;
mod error;
pub mod explain;
pub mod extent;
pub mod keep;
pub mod key;
mod limits;
mod logged;
pub mod media_type;
mod mirror;
mod origin;
mod payloads;
pub mod probe;
mod proxy;
mod public_url;
pub mod ranges;
pub mod read_plan;
mod reason;
mod records;
mod redact;
mod request;
pub mod route;
mod rule_differences;
mod shared;
mod signing;
mod store;
mod sys;
mod upstream;
pub mod usage;

pub use body::delivery::stream::Delivery;
pub use bump::bump;
pub use cache::hot::{HotBody, HotHit, url_hash};
pub use cache::response::{CacheResult, ProxyBody, ProxyResponse, StoredBody};
pub use changes::{ChangeCounter, ChangeSnapshot};
pub use error::ProxyError;
pub use mirror::hub::{
    CommitPins, DocumentError, PageSpan, PageSpanCache, PinError, StoredFileFilter,
};
pub use mirror::kept::{UploadedNames, transfer};
pub use mirror::serve::{MirrorHit, use_public_links};
pub use mirror::service_calls::ReadOnlyClient;
pub use origin::hidden_failures::HIDDEN_FAILURE_HEADER;
pub use origin::membership::{Membership, PeerMember, ProxyCall, PurgeScope};
pub use origin::peers::MEMBER_AUTH_HEADER;
pub use payloads::commit::Commit;
pub use payloads::commit_pin::CommitPinKey;
pub use proxy::Proxy;
pub use public_url::PublicUrl;
pub use reason::Reason;
pub use reason::served::ProxyCacheOutcome;
pub use reason::too_large::recommended_cache_size;
pub use records::{Ownership, RecordSource, RepositoryRecords, Revocation, WithdrawalChange};
pub use redact::redacted;
pub use request::{ClientInfo, ProxyRequest, RangeClient, WARM_FOR_ANY_HOST, WARM_HEADER};
pub use route::{Route, RouteId, Routes, reading};
pub use rule_differences::members_with_other_rules;
pub use signing::access_key_error;
pub use store::attributes::is_response;
pub use store::missed::MissedPurgeCause;
pub use store::purge::may_cover_responses;
pub use store::responses::ResponseStore;
pub use store::soft_purges::{name_rule, pointer_rule};
pub use store::timed::{DISK_TIMEOUT, TimedWriter};
pub use straightway_arrival::BackgroundHasher;
pub use upstream::counters::{
    ORIGIN_LATENCY_BOUNDS_US, OriginCounter, OriginCounters, OriginStats,
};
pub use upstream::fault::{OriginFault, Outage};
pub use upstream::quota::{is_over_allowance, retry_after_secs};
pub use upstream::{
    AllowlistCertVerifier, BucketObject, BucketPage, ConnectionAuthHandshake, OriginBody,
    OriginClient, OriginError, RequestBody, route_tls, tls_config,
};
