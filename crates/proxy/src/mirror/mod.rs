//! Mirrors: routes that use a preset to understand the protocol of their service.
//!
//! Mirror code runs both before and after the cache. [`serve`] turns a client's request into one or two ordinary cache requests, and on a
//! miss the cache asks [`fill`].
//!
//! ```text
//!   client --> serve --> lookup --> Cache::get (name) --+--> cache --> fill --> service_calls --> service
//!                           +-----> Cache::get (body) --+               +-----> index (Cache::get)
//! ```
//!
//! Each module imports only from the rows below it.
//!
//! | module | job |
//! |---|---|
//! | [`serve`] | a client's request, from the rules to the response; the order of the fallbacks |
//! | [`fill`] | a miss of the cache, and the prefetches that it triggers |
//! | [`hub`], [`image`], [`package`] | what only that family does, with its own tables |
//! | [`kept`] | own names; the way in and out for bundles; health's dry run |
//! | [`lookup`] | the name entry and the body of one resource |
//! | [`service_calls`] | one request to the service, with its login, redirects and quota |
//! | [`responses`], [`server_handle`] | the form of a response; the handle by which a part asks for a path as a client would |
//! | [`entries`] | keys, stored headers, and reading entries and records |
//! | [`pulls`] | which clients have pulled what |
//!
//! Fallbacks use the client's own cache keys ([`MirrorReader`](entries::MirrorReader)), so they expose nothing that the client could not
//! request itself.
pub(crate) mod entries;
mod fill;
pub(crate) mod hub;
mod image;
pub(crate) mod kept;
mod lookup;
mod package;
pub(crate) mod pulls;
pub(crate) mod responses;
pub(crate) mod serve;
mod server_handle;
pub(crate) mod service_calls;
