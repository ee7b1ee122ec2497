//! Object storage for a cluster member, whose cache holds copies of some of the cluster's objects.
//!
//! The replicated catalogue maps keys to object IDs. The cache stores each object's bytes under its ID, which clients cannot request
//! directly.
//!
//! A `PUT` becomes visible only when its catalogue entry is applied. A purge removes the entries first and the bytes later. `sweep.rs`
//! deletes unreferenced bytes, once the member that began their `PUT` confirms that it gave up. Cached origin responses are not in the
//! catalogue, so listing or counting them queries each member (`questions.rs`).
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
pub(crate) use former::{check_keeps, check_new_cluster, warn_if_former_member};
pub(crate) use import::{founder_priority, is_due as is_import_due, run as import};
pub(crate) use link::RaftLink;
pub(crate) use lost_disks::run as report_lost_disks;
pub(crate) use member::ClusterObjects;
pub(crate) use observe::ClusterObserver;
pub(crate) use remote::RemoteObject;
pub(crate) use store::CacheStore;
pub(crate) use sweep::run as sweep;
pub(super) use write::ClusterPut;
