//! Stores and reads the files of a mirror without an origin, for imports and exports.
//!
//! They lie under the keys that a client without a login would cause. Each is stored or read by the member that owns it, unless
//! an [`ImportPlacement`] names others.
mod error;
mod hashing;
mod holder;
mod placement;
mod site;
mod striped;
#[cfg(test)]
mod tests;

pub use error::{TransferError, TransferStream};
pub use hashing::BodyHasher;
pub(crate) use holder::answer_member;
pub use holder::{BUNDLE_CALL, FoundBody, HolderCall, ResponseHolders, WantedFile, collect};
pub use placement::{Holder, ImportPlacement};
pub use site::{BundleOperator, MirrorSite, ResponseForm, file_fields};
pub use striped::FileShare;
