//! Mirrors: routes that use a preset to understand the protocol of their service.
//!
//! Mirror code runs both before and after the cache. [`visit`] turns a client's request into one or two ordinary cache requests. On a miss,
//! [`ask`] acts as a well-behaved origin: its responses have no redirects or login challenges, and state a lifetime. So
//! request collapsing, slices, stale responses and clustering work as for any route.
//!
//! ```text
//!   client --> visit --> Cache::get (name) --+--> cache --> ask --> login --> origin --> redirects
//!                 +----> Cache::get (body) --+               +----> index (Cache::get)
//! ```
//!
//! Model files, image files, and any file requested with credentials use two cache entries. The *name* is a bodiless response that says
//! which body these credentials may read, and the *body* is shared among names. The credentials are hashed into the name's key (`keys.rs`).
//! A name comes from an origin's response or an import, so knowing a digest is not enough to read a body. At a hub, [`resolve`] derives a
//! file's further names from its first one, as far as [`permit`] allows.
//!
//! Each network thread remembers its recent responses ([`hot`]), so a repeated request skips these steps.
//!
//! A document is rewritten and compressed before it is stored (`document.rs`), so a hit copies nothing unless the client needs text or
//! public links (`present.rs`). `learn.rs` prefetches the file lists and names needed during an outage. `visit/substitutes.rs` builds
//! fallback responses from these and from artifact records (`recorded.rs`). Fallbacks use the client's own cache keys (`reader.rs`), so
//! they expose nothing that the client could not request itself.
mod aliases;
mod ask;
mod attempts;
pub(crate) mod audits;
mod centre_probe;
pub(crate) mod coding;
pub(crate) mod commit_pins;
mod document;
pub(crate) mod document_reader;
mod early_bodies;
mod entry_cache;
mod fetch_error;
mod fields;
mod filler;
pub(crate) mod for_buckets;
mod former;
pub(crate) mod hot;
mod hub_documents;
mod hub_facts;
mod hub_fetch;
mod hub_reader;
mod index;
mod index_tables;
mod installs;
pub(crate) mod keys;
mod learn;
mod lessons;
pub(crate) mod lfs;
mod lfs_links;
mod links;
mod list_prefetch;
mod list_table;
mod lists;
pub(crate) mod local;
pub(crate) mod lookup;
mod made_pages;
mod media_type;
mod member_links;
mod own_names;
pub(crate) mod own_uploads;
mod packages;
pub(crate) mod page_spans;
mod paths_info;
mod permit;
mod present;
mod present_names;
pub(crate) mod public_links;
pub(crate) mod pulls;
pub(crate) mod query;
mod reader;
mod recent;
mod recorded;
mod redirects;
mod refused_package;
mod renamed;
mod request_body;
mod resolve;
mod response;
mod revoked;
mod revoker;
mod scopes;
mod seeded;
mod send;
mod served;
mod served_index;
mod server;
pub(crate) mod service;
mod service_client;
pub(crate) mod steps;
mod tables;
pub mod transfer;
pub(crate) mod trial;
mod versions;
mod visit;
pub(crate) mod xet;
