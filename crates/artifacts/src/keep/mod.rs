//! Keeps: models, images and paths that are protected from eviction, and stay available after the origin deletes them. The
//! [ledger](crate::SiteLedger) lists them.
//!
//! | file | job |
//! |---|---|
//! | `service.rs` | [`Keeps`]: connects the parts below. Each part has as fields what it can touch |
//! | `leases.rs` | reserves room for the files of a command, and makes sure of their replicas |
//! | `release.rs` | ends keeps, and hands their holds over to other tags |
//! | `status.rs` | lists keeps, their losses and their shortages |
//! | `files.rs` | what all members together store of a file |
//! | `lease.rs`, `client_leases.rs` | the lease of one running command, and that of a client |
//! | `leftovers.rs` | frees the room that stored files take outside the placement, before a command keeps them |
//! | `strays.rs` | frees the slices that will never get a head |
//! | `resolve.rs` | turns the paths of a command into files of the ledger |
//! | `room.rs` | how much more can be kept, for health |
//! | `names.rs` | which holds a name stands for |
//! | `views.rs`, `versions.rs`, `records.rs` | the ledger as the admin API, the inventory and the mirrors read it |
//! | `members.rs` | what a command asks of each member's cache |
//! | `calls.rs` | calls members, and answers their calls |
//! | `replicas/` | moves the files to the voters that are to hold them |
//! | `stored.rs`, `losses.rs` | what has to be stored of a kept file, and what is not |
//! | `trial.rs` | makes a client's requests for a kept version, for health, `ls` and `verify` |
//! | `scrub/` | reads kept files back from the disks |
//! | `verify/`, `fingerprint.rs` | checks all replicas of some files while an operator waits |
//! | `watch/` | the loop that finds, reports and repairs losses |
mod calls;
mod client_leases;
mod files;
mod fingerprint;
mod lease;
mod leases;
mod leftovers;
mod losses;
mod members;
pub mod messages;
mod names;
mod push_lease;
mod records;
mod release;
mod replicas;
mod resolve;
mod room;
mod scrub;
mod service;
mod status;
mod stored;
mod strays;
mod trial;
mod verify;
mod versions;
mod views;
mod watch;

pub use client_leases::ClientLeases;
pub use files::StoredFiles;
pub(crate) use lease::{CommandLease, RENEWAL_INTERVAL};
pub(crate) use leases::Leases;
pub(crate) use leftovers::{IncompleteBodyPolicy, Leftovers};
pub(crate) use members::MemberCaches;
pub(crate) use names::{add_removed, hold_for_tag, owner_of};
pub(crate) use push_lease::{PushLease, PushedBlob};
pub use release::Releaser;
pub(crate) use resolve::{ResolvedPaths, WantedPaths, resolve};
pub use room::{KeepRoom, Remainder};
pub use service::Keeps;
pub use status::KeepStatus;
pub(crate) use trial::{ClientTrials, KeptView, TrialFailure};
pub use verify::ReplicaChecker;
pub(crate) use verify::StemCheck;
pub use versions::KeptVersions;
pub(crate) use views::versions_of;
pub(crate) use watch::Refetcher;
