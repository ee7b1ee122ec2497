//! Mirrors: routes that know their service from a preset.
//!
//! A mirror stands on both sides of the cache. [`visit`] turns a client's request into one or two plain requests of the cache, and
//! [`ask`] answers their misses as a well-behaved origin would: without redirects, logins or compression, and with a stated lifetime. So
//! collapsing, slices, stale responses and the cluster work as for any route.
//!
//! ```text
//!   client --> visit --> Cache::get (name) --+--> cache --> ask --> login --> origin --> redirects
//!                 +----> Cache::get (body) --+               +----> index (Cache::get)
//! ```
//!
//! A model, an image, and any file for a client with credentials take two requests. The *name* is a stored response without bytes that
//! says which body these credentials may read, and the *body* is shared among names. Credentials become part of the name's key
//! (`keys.rs`). Only a response of the origin makes a name, so knowing a digest is not enough to read a body.
//!
//! A network thread remembers its answers ([`hot`]), so a repeated request takes none of these steps.
//!
//! A document is rewritten before it is stored (`document.rs`), so a hit copies nothing, unless its client
//! needs other links (`public_links.rs`). `learn.rs` stores the lists and names that the
//! next outage needs, and `visit/substitutes.rs` answers from them and from the records of artifacts (`recorded.rs`).
//! They are read under the client's own keys (`reader.rs`), so they open
//! nothing that the client could not ask for.
mod ask;
mod centre_probe;
pub(crate) mod commit_pins;
mod document;
pub(crate) mod document_reader;
mod fields;
mod for_buckets;
mod former;
pub(crate) mod hot;
mod index;
pub(crate) mod keys;
mod learn;
mod lessons;
pub(crate) mod lfs;
mod lfs_links;
mod lists;
pub(crate) mod page_spans;
mod paths_info;
pub(crate) mod public_links;
pub(crate) mod pulls;
pub(crate) mod query;
mod reader;
mod recent;
mod recorded;
mod recorded_lists;
mod redirects;
mod renamed;
mod revoked;
mod seeded;
mod send;
mod served;
pub(crate) mod service;
pub(crate) mod steps;
pub mod transfer;
mod versions;
pub(crate) mod visit;
pub(crate) mod xet;
