//! Objects and their copies.
//!
//! `put` stores, removes and purges objects. It uses `unannounced` to allocate IDs and `copying` to make the first copies. `read` looks up
//! a key, and `fetch` downloads the body from another member. `holdings` reports gained and lost copies to the catalogue, `repair`
//! recreates missing copies, and `expire` removes expired objects. `attributes` exchanges metadata that is stored outside the Raft log.
//! `room` evicts objects from a full catalogue. All of them access copies through `replicas`.
//!
//! `unlogged` locates data that members store outside the Raft log, such as cached responses. `weighted` extends its rendezvous hash to
//! candidates with different capacities.
pub(crate) mod attributes;
pub(crate) mod copying;
pub(crate) mod expire;
pub(crate) mod fetch;
pub(crate) mod holdings;
pub(crate) mod put;
pub(crate) mod read;
pub(crate) mod repair;
pub(crate) mod replicas;
pub(crate) mod room;
pub(crate) mod unannounced;
pub(crate) mod unlogged;
pub(crate) mod weighted;
