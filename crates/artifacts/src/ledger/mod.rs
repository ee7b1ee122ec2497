//! The [ledger](straightway_ledger) of a running node: its copy in memory and on the disks, and its changes in the cluster's log.
//!
//! ```text
//!   commit --> a single node -------------------------------> its copy --> the store, the protected keys, the discards
//!          \-> the log --> the follower of each member --/
//! ```
//!
//! | file | job |
//! |---|---|
//! | `service.rs` | [`SiteLedger`]: commits changes. Begin here |
//! | `copy.rs` | this node's copy, which applies a change and has the cache follow it |
//! | `store.rs`, `found.rs`, `ids.rs` | how the copy lies in the cache, and what a start makes of that |
//! | `damage.rs` | what the scrubber, `verify` and `fsck` learn about damage to the stored ledger |
//! | `protection.rs`, `discards.rs`, `by_name.rs` | the keys that the cache must not evict, and those that it must drop |
//! | `own_files.rs` | how a purge leaves the files of own versions in the cache |
//! | `entry.rs`, `follower.rs` | changes in the cluster's log |
//! | `feature.rs` | what a change needs of every member's release |
//! | `watermark.rs`, `catch_up.rs`, `spared.rs` | how a copy notices that it has missed changes, gets them, and which responses stay then |
//! | `expected.rs`, `note.rs`, `noting.rs` | the note apart from the caches, by which a start notices a missing or older ledger |
//! | `requester.rs` | who has asked for a change |
//! | `files.rs` | what commands and the migration both make of a path |
//! | `mirrors.rs` | which mirror of the ledger a route is |
//! | `history.rs` | the notes for the history, and its lines in the log |
//! | `selection.rs` | the items that have changed |
//! | `allowance.rs` | the time that a large site adds to timeouts |
//! | `legacy/` | the keeps and shelves of earlier releases |
mod allowance;
mod by_name;
mod catch_up;
mod copy;
mod damage;
mod discards;
mod entry;
mod expected;
mod feature;
mod files;
mod follower;
mod found;
mod history;
mod ids;
mod legacy;
mod mirrors;
mod note;
mod noting;
mod own_files;
mod protection;
mod requester;
mod selection;
mod service;
mod spared;
mod store;
mod watermark;

pub(crate) use allowance::time_allowance;
pub(crate) use damage::LEDGER_STEM;
pub use damage::{LOST_LEDGER_ADVICE, fsck};
pub(crate) use discards::{cache_purges, ledger_purge};
pub use expected::UnexpectedLedger;
pub(crate) use feature::ReleaseFeature;
pub(crate) use files::{role_of, tag_owner};
pub use found::DAMAGED_LEDGER;
pub(crate) use history::{may_concern_mirror, purge_note};
pub(crate) use mirrors::{address_changes, address_of, has_own_names_of, mirror_keys, mirror_of};
pub(crate) use own_files::{MAX_CONCURRENT_PARTS, is_own_file, without_own_files};
pub use requester::Requester;
pub(crate) use selection::ItemSelection;
pub use service::SiteLedger;
pub(crate) use service::run_detached;
pub use spared::disk_policy;
pub use watermark::MemberFolder;
