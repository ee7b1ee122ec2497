//! A single interface to find, store, remove, purge and list the objects that a node serves.
//!
//! [`local`] implements it for a standalone node, and [`cluster`] for a cluster member. They depend neither on each other nor on the HTTP
//! handlers.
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

pub(crate) use arriving::{ArrivingObject, BodySource, ResumeFuture, ResumeSource, SourceStep};
pub(crate) use cluster::{ObjectDescription, RemoteObject};
pub(crate) use condition::WriteCondition;
pub(crate) use count::ObjectCount;
pub(crate) use error::ObjectError;
pub(crate) use events::CacheEvents;
pub(crate) use folder::{FolderEntry, FolderPage};
pub(crate) use front::Objects;
pub(crate) use options::ObjectOptions;
pub(crate) use page::{MissingMember, ObjectPage, PageCursor};
pub(crate) use storing::ObjectUpload;

/// The result of looking a key up: where its object is.
pub(crate) enum ObjectLocation {
    /// The object is in this node's cache. In a cluster, the second field holds its cluster-wide metadata.
    Local(straightway_cache::Object, Option<cluster::ObjectDescription>),
    /// Only other cluster members hold the object.
    Remote(cluster::RemoteObject),
    /// The key has no object.
    NotFound,
}
