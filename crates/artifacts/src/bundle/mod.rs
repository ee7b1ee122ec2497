//! Imports and exports of bundles. Neither asks an origin.
mod export;
mod import;

pub use export::{BundleExport, ExportSource, SourceFile, prepare};
pub use import::{ImportReport, ImportedArtifact, import};
