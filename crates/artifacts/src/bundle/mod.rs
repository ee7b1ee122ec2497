//! Imports and exports bundles, without contacting an origin.
mod conflicts;
mod describe;
mod destination;
mod export;
mod import;
mod input;
mod report;
mod reuse;
mod staging;
mod update;

pub(crate) use describe::ArtifactReader;
pub use export::BundleExport;
pub(crate) use export::ExportBuilder;
pub(crate) use import::OpenBundle;
pub use report::{ImportReport, ImportedArtifact};
pub(crate) use update::repository_of;
