//! Keeps: models, images and paths that are not evicted, and that outlive their removal at the service.
//!
//! | file | job |
//! |---|---|
//! | `service.rs` | [`Keeps`]: makes, releases and lists them, and drops what a purge covers |
//! | `resolve.rs` | turns the paths of a request into a record |
//! | `record.rs` | what one keep is, without I/O |
//! | `names.rs` | which keeps a name or an artifact stands for |
//! | `table.rs` | the records of this node, and their stems in its cache |
//! | `agreed.rs` | in a cluster, each record is an object of the catalogue, and each member's table follows that |
//! | `shelves.rs` | the records of artifacts, which are stored and agreed on as keeps are |
//! | `members.rs` | what a request asks of each member's cache |
//! | `spared.rs` | which responses stay on a disk or member that has missed purges |
//! | `losses.rs` | finds the kept files that are missing |
//! | `survey.rs` | the task that reports them to health |
//! | `repair.rs` | the task that follows the cluster and fetches lost files again |
//!
//! The cluster's log orders all changes of keeps, so a member that returns cannot undo one. When a kept file gets another owner, the
//! former one keeps it until the new one has it.
mod agreed;
mod losses;
mod members;
pub mod messages;
mod names;
mod record;
mod repair;
mod resolve;
mod service;
mod shelves;
mod spared;
mod storage;
mod survey;
mod table;

pub use agreed::KEEP_PREFIX;
pub use members::KEEP_QUESTION;
pub use names::KeptVersions;
pub use service::Keeps;
pub(crate) use shelves::NewRecord;
pub use spared::on_disk as spared_on_disk;
pub use storage::{KeepStorage, MemberAccess};

/// Follows the cluster, and reports and repairs losses, until it is dropped.
pub(crate) async fn maintain(keeps: std::sync::Arc<Keeps>) {
    tokio::join!(Box::pin(repair::run(keeps.clone())), Box::pin(survey::run(&keeps)));
}
