//! The node as a member of a cluster: the cluster's objects, some of them in this node's cache.
//!
//! The catalogue maps keys to objects. The cache keeps bytes under the object's own name, which no client can ask for.
//!
//! A `PUT` therefore stays invisible until its entry is applied. A purge removes entries from the catalogue first, and the bytes later.
//! `sweep.rs` deletes bytes that no key refers to, once the member that began their `PUT` confirms that it gave up. Responses of
//! origins are not in the catalogue, so lists and counts ask each member for them (`questions.rs`).
mod answers;
mod attributes;
mod count;
mod description;
mod former;
mod held;
mod import;
mod link;
mod list;
mod local_copy;
mod lost_disks;
mod member;
mod observe;
pub(crate) mod questions;
mod read;
mod remote;
mod store;
mod sweep;
pub(crate) mod usage;
mod write;

pub(crate) use description::ObjectDescription;
pub(crate) use former::{check_keeps, check_new_cluster, warn_of_member};
pub(crate) use import::{founder_priority, is_due as is_import_due, run as import};
pub(crate) use link::RaftLink;
pub(crate) use lost_disks::run as report_lost_disks;
pub(crate) use member::ClusterObjects;
pub(crate) use observe::ClusterObserver;
pub(crate) use remote::RemoteObject;
pub(crate) use store::CacheStore;
pub(crate) use sweep::run as sweep;
pub(super) use write::ClusterPut;
