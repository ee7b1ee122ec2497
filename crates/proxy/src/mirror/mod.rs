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
mod ask;
pub(crate) mod bundle;
mod document;
mod fields;
mod former;
mod index;
pub(crate) mod keys;
mod learn;
mod lessons;
pub(crate) mod lfs;
mod lists;
mod paths_info;
pub(crate) mod pulls;
pub(crate) mod query;
mod reader;
mod redirects;
mod seeded;
mod send;
mod served;
pub(crate) mod service;
pub(crate) mod steps;
mod versions;
pub(crate) mod visit;
pub(crate) mod xet;
