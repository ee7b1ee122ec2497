//! The objects that a node serves: one front to find, store, remove, purge and list them, wherever they are kept.
//!
//! [`local`] is the cache of a node outside a cluster, [`cluster`] a member of one. Neither knows the other, nor how requests are
//! answered.
mod arriving;
pub(crate) mod cluster;
mod condition;
mod count;
mod error;
mod events;
pub(crate) mod fields;
mod folder;
mod front;
mod local;
pub(crate) mod names;
mod options;
mod page;
mod recent;
mod sorted;
mod storing;
pub(crate) mod usage;

pub(crate) use arriving::{Arriving, Finding, Next, Rest, Source};
pub(crate) use cluster::{Description, Remote};
pub(crate) use condition::Condition;
pub(crate) use count::Count;
pub(crate) use error::ObjectError;
pub(crate) use events::CacheEvents;
pub(crate) use folder::{Child, Folder};
pub(crate) use front::Objects;
pub(crate) use options::ObjectOptions;
pub(crate) use page::{Cursor, MissingMember, Page};
pub(crate) use storing::Storing;

/// The object of a key.
pub(crate) enum Found {
    /// An object in this node's cache. One of a cluster comes with the description that its members agree on.
    Here(straightway_cache::Object, Option<cluster::Description>),
    /// An object whose bytes must be fetched.
    Elsewhere(cluster::Remote),
    /// Nothing.
    Nothing,
}
