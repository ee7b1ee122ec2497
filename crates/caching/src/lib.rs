#![doc = include_str!("../README.md")]
//!
//! # How it works
//!
//! ```text
//!   request --> Policy::look_up --> Serve, ServeAndValidate -----------------> Stored::answer --> 200, 206, 304, 416
//!                    |                                                              ^
//!                    +--> Forward, Validate --> origin --> Policy::reconcile --> Stored::updated
//!                                                                |
//!                                                                +--> Policy::store --> Stored
//! ```
//! [`Policy`] holds the operator's settings for a shared cache. [`Stored`] is the status and headers of a cached response, which the caller
//! stores with the body. The crate never reads the clock, so the caller passes in all timestamps.
//!
//! The caller must remove hop-by-hop headers ([`remove_hop_by_hop`]) before passing a request to this crate. Otherwise a client could
//! poison the cache, by getting a response stored for request headers that the origin never saw ([`RequestHead`]).
//!
//! The caller stores each body and its serialised head ([`Stored::to_bytes`]) under the origin's URI. It must store a body only if the body
//! arrived completely, and it collapses concurrent requests for the same response into one origin request. A fresh hit needs no allocation
//! and no parsing of the response's cache directives.
//!
//! This crate implements RFC 9111 (caching), 5861 (stale responses), 8246 (`immutable`), 9211 (`Cache-Status`) and 9213 (targeted fields).
//! It also implements the rules of RFC 9110 for preconditions, ranges and `HEAD` that apply to caches. It does not handle bodies or
//! connections.
#![forbid(unsafe_code)]

mod answer;
mod cache_status;
mod coding;
pub mod conditional;
pub mod date;
mod directives;
pub mod etag;
mod fields;
mod freshness;
mod invalidation;
mod lookup;
mod message;
mod normal;
mod parts;
mod policy;
pub mod range;
mod reconcile;
mod record;
mod reference;
mod refusal;
mod selecting;
mod sharing;
mod stored;
mod storing;
pub mod structured;
#[cfg(test)]
mod tests;
mod time;
mod update;
mod validation;
mod vary;

pub use answer::Answer;
pub use cache_status::{CACHE_STATUS, CacheStatus, Forward};
pub use coding::accepted_codings;
/// The earlier name of [`DirectiveScope`].
pub use directives::DirectiveScope as Scope;
pub use directives::{DirectiveScope, RequestDirectives, ResponseDirectives};
pub use fields::remove_hop_by_hop;
pub use freshness::Freshness;
#[doc(hidden)]
pub use freshness::LifetimeSource;
pub use invalidation::invalidated_uris;
pub use lookup::{Failure, Lookup};
pub use message::{RequestHead, ResponseHead};
pub use parts::{ContentRange, missing};
pub use policy::Policy;
pub use reconcile::Outcome;
pub use reference::resolve_reference;
pub use refusal::NotStored;
pub use sharing::Occasion;
pub use stored::Stored;
pub use storing::Storable;
pub use time::{Times, Timestamp};
pub use validation::offer_variants;
pub use vary::{variant_key, with_preferred_language};
