//! Keeps: models, images and paths that are not evicted, and that outlive their removal at the service.
//!
//! | file | job |
//! |---|---|
//! | `service.rs` | [`Keeps`]: makes, releases and lists them, and drops what a purge covers |
//! | `resolve.rs` | turns the paths of a request into a record |
//! | `record.rs` | what one keep is, without I/O |
//! | `names.rs` | which keeps a name or an artifact stands for |
//! | `table.rs` | the records of this node, and their stems in its cache |
//! | `agreed.rs` | in a cluster, each record is in the log, and each member's table follows that |
//! | `shelves.rs` | the records of artifacts, which are stored and agreed on as keeps are |
//! | `members.rs` | what a request asks of each member's cache |
//! | `answers.rs` | answers the calls of other members |
//! | `placement.rs`, `claims.rs` | which voters hold a file, and what this member therefore protects |
//! | `replicas/` | moves the files there |
//! | `spared.rs` | which responses stay on a disk or member that has missed purges |
//! | `losses.rs` | finds the kept files that are missing |
//! | `survey.rs` | the task that reports them to health |
//! | `repair.rs` | the task that follows the cluster and fetches from their origins the files that no member has |
//!
//! The cluster's log orders all changes of keeps, so a member that returns cannot undo one.
mod agreed;
mod answers;
mod claims;
mod losses;
mod members;
pub mod messages;
mod names;
mod placement;
mod record;
mod repair;
mod replicas;
mod resolve;
mod service;
mod shelves;
mod spared;
mod storage;
mod survey;
mod table;

pub use names::KeptVersions;
pub(crate) use record::{LEASE_MS, RENEWAL_INTERVAL, lease_name};
pub use service::Keeps;
pub(crate) use shelves::NewRecord;
pub use spared::on_disk as spared_on_disk;
pub use storage::KeepStorage;

/// Follows the cluster, and reports and repairs losses, until it is dropped.
pub(crate) async fn maintain(keeps: std::sync::Arc<Keeps>) {
    let replicating = async {
        if let Some(replicas) = &keeps.replicas {
            replicas.run().await;
        }
    };
    tokio::join!(
        Box::pin(repair::run(keeps.clone())),
        Box::pin(survey::run(&keeps)),
        Box::pin(replicating)
    );
}
