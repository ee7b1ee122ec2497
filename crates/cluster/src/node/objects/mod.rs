//! Objects and their copies.
//!
//! `put` stores, removes and purges objects, with `unannounced` for their numbers and `copying` for the first copies. `read` looks a key up,
//! and `fetch` brings the bytes from another member. `holdings` tells the catalogue about copies that were gained or lost, `repair` makes
//! missing ones, and `expire` removes objects whose lifetime is over. `attributes` are the bytes beside a body that the log does not carry.
//! `room` evicts objects from a full catalogue. All of them reach the copies through `replicas`.
//!
//! `unlogged` is about things that members keep without agreeing on them, such as cached responses. `weighted` ranks places of
//! different sizes by its hash.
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
