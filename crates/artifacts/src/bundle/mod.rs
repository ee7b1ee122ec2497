//! Imports and exports bundles, without contacting an origin.
mod conflicts;
mod describe;
mod destination;
mod export;
mod import;
mod input;
mod pieces;
mod readers;
mod removals;
mod repair;
mod report;
mod reuse;
mod source_file;
mod staging;
mod store;
mod update;

pub(crate) use describe::ArtifactReader;
pub use export::BundleExport;
pub(crate) use export::ExportBuilder;
pub(crate) use import::OpenBundle;
pub use import::check_bundle;
pub use pieces::BundlePiece;
pub(crate) use repair::BundleRepair;
pub use report::{ImportReport, ImportedArtifact};
pub(crate) use update::repository_of;
