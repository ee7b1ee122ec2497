//! Stores and reads a mirror's files for imports and exports, without contacting an origin.
//!
//! Imported files use the same cache keys as anonymous requests. Each file is handled by the member that owns its key, unless an
//! [`ImportPlacement`] chooses other members.
mod call;
mod error;
mod hashing;
mod holder;
mod local;
mod placement;
mod site;
mod striped;

#[cfg(test)]
mod tests;

pub use call::{ExpectedFile, FoundBody, HolderCall};
pub use error::{TransferError, TransferStream};
pub use hashing::BodyHasher;
pub(crate) use holder::handle_member_call;
pub use holder::{BUNDLE_CALL_HEADER, HolderClient, collect};
pub use placement::{Holder, ImportPlacement};
pub use site::{BundleOperator, EntrySelector, TransferMirror, file_headers};
pub use striped::FileShare;

pub use crate::checksums::SliceChecksum;
