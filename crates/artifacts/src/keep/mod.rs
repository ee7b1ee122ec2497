//! Keeps: models, images and paths that are not evicted, and that outlive their removal at the service. The [ledger](crate::SiteLedger)
//! says which those are.
//!
//! | file | job |
//! |---|---|
//! | `service.rs` | [`Keeps`]: leases files, makes sure of their replicas, and releases and lists keeps |
//! | `lease.rs` | the lease of one running command |
//! | `resolve.rs` | turns the paths of a command into files of the ledger |
//! | `names.rs` | which holds a name stands for |
//! | `views.rs`, `versions.rs`, `records.rs` | the ledger as the admin API, the inventory and the mirrors read it |
//! | `members.rs` | what a command asks of each member's cache |
//! | `answers.rs` | answers the calls of other members |
//! | `replicas/` | moves the files to the voters that are to hold them |
//! | `losses.rs` | finds the kept files that are missing |
//! | `survey.rs` | the task that reports them to health |
//! | `repair.rs` | the task that fetches from their origins the files that no member has |
mod answers;
mod lease;
mod losses;
mod members;
pub mod messages;
mod names;
mod records;
mod repair;
mod replicas;
mod resolve;
mod service;
mod survey;
mod versions;
mod views;

pub(crate) use lease::{CommandLease, RENEWAL_INTERVAL};
pub(crate) use names::{add_removed, owner_of};
pub(crate) use resolve::{ResolvedPaths, WantedPaths, resolve};
pub use service::Keeps;
pub use versions::KeptVersions;
pub(crate) use views::versions_of;

/// Reports and repairs losses, until it is dropped.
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
