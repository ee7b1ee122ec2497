//! Lists the models, images and packages that the mirrors have stored.
//!
//! Ledger records, stored file lists and manifests say which files a version consists of. Only the caches know which of those files are
//! stored:
//!
//! ```text
//! service  the keys of all caches, by repository --> hub, image, package --> Artifact --> removal
//! losses   what the keeps name besides, which is lost
//! ```
//! `reader_view` narrows the keys to what one client may see. All of this code blocks, so it runs on a separate thread.
mod losses;
mod reader_view;
mod removal;
mod service;

pub use reader_view::PathRights;
pub(crate) use reader_view::ReaderView;
pub use removal::{RecordRemoval, RemovalPlan};
pub(crate) use service::LastPulls;
pub use service::{FileState, Inventory};
