//! `fsck`: checks cache files offline.
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use straightway_cache::FsckReport;

use super::failure::CommandFailure;
use super::global::GlobalOptions;
use super::output::{TransferBar, escape_controls, print_error, print_json, print_line};
use crate::client::Progress;
use crate::config::units::human_bytes;

/// Arguments of `fsck`.
#[derive(Debug, Args)]
pub(super) struct FsckArgs {
    /// The cache files or block devices
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
}

impl FsckArgs {
    pub(super) fn run(&self, global: &GlobalOptions) -> Result<(), CommandFailure> {
        // A disk that cannot be read must not keep the others from being checked.
        let mut outcome = Ok(());
        for file in &self.files {
            let file_result = Self::check(file, global);
            outcome = outcome.and(file_result);
        }
        outcome
    }

    fn check(file: &Path, global: &GlobalOptions) -> Result<(), CommandFailure> {
        let bar = TransferBar::new("checking", global.quiet);
        let report = straightway_artifacts::fsck(file, |progress| bar.done(progress.bytes));
        bar.finish();
        let report = report.map_err(|error| {
            print_error(&error, global.json);
            CommandFailure::Printed
        })?;
        if global.json {
            print_json(&as_json(file, &report))?;
        } else {
            Self::print_report(file, &report, global.quiet)?;
        }
        if report.is_clean() { Ok(()) } else { Err(CommandFailure::Printed) }
    }

    fn print_report(file: &Path, report: &FsckReport, quiet: bool) -> std::io::Result<()> {
        for description in &report.metadata_damage {
            print_line(&format!("metadata: {description}"))?;
        }
        for damage in &report.damaged {
            let key = escape_controls(damage.key.as_deref().unwrap_or("(key unreadable)"));
            print_line(&format!("object {key} at byte {}: {}", damage.offset, damage.what))?;
        }
        if quiet {
            return Ok(());
        }
        let verdict = if report.is_clean() {
            "clean"
        } else if report.damaged.is_empty() {
            "DAMAGED"
        } else {
            "DAMAGED: the listed objects are served as misses"
        };
        print_line(&format!(
            "{}: {verdict}; {} of {}, {} of {} regions in use",
            file.display(),
            crate::shown::count_with_noun(report.objects, "object"),
            human_bytes(report.bytes),
            report.regions_used,
            report.regions,
        ))
    }
}

fn as_json(file: &Path, report: &FsckReport) -> serde_json::Value {
    let damaged =
        report.damaged.iter().map(|d| json!({ "key": d.key, "offset": d.offset, "what": d.what }));
    json!({
        "file": file.to_string_lossy(),
        "clean": report.is_clean(),
        "objects": report.objects,
        "bytes": report.bytes,
        "damaged": damaged.collect::<Vec<_>>(),
        "metadata_damage": report.metadata_damage,
        "capacity": report.capacity,
        "regions": report.regions,
        "regions_used": report.regions_used,
    })
}
