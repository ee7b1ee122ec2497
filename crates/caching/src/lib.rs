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
//! [`Policy`] holds the operator's choices for a shared cache. [`Stored`] is the head of a stored response; the
//! caller keeps it with the body. Every time is passed in.
//!
//! The caller removes the fields that end with the client's connection ([`remove_hop_by_hop`]) before it passes a request to any
//! rule. Otherwise clients can have responses stored for requests that the origin never saw ([`RequestHead`]).
//!
//! The caller keeps the bodies, and the heads beside them ([`Stored::to_bytes`]), under the URI that it asks the origin for. It
//! stores a body only if it arrived completely, and it sends one request to the origin where several clients wait for the same
//! response. The decision on a fresh hit parses no cache directive of the response and allocates nothing.
//!
//! *Implements:* RFC 9111 (caching), 5861 (stale responses), 8246 (`immutable`), 9211 (`Cache-Status`), 9213 (targeted fields),
//! and of RFC 9110 conditions, ranges and `HEAD` as far as caches apply them. *Does not know:* bodies, connections.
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
