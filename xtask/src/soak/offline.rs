//! `cargo xtask soak --offline`: a cluster without an origin, whose kept models and packages must be served while members come and go.
//!
//! The [`operator`] changes the [`members`], and imports new versions of the [`models`] and [`packages`] from the [`source`]. The [`pulls`]
//! go on meanwhile.
mod members;
mod models;
mod operator;
mod packages;
mod pulls;
mod source;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use members::OfflineCluster;
use operator::{LONG_LIFE, Operator};
use packages::PackageVersions;
use pulls::PullChecker;
use source::BundleSource;
use straightway_testing::Random;

use super::report::Report;
use super::usage;

/// Runs the offline soak. Returns a line for each kind of violation.
pub(super) fn run(
    program: &Path,
    duration: Duration,
    clients: u32,
    mut random: Random,
) -> io::Result<Vec<String>> {
    let models = models::all();
    let packages = Arc::<PackageVersions>::default();
    let source = BundleSource::start(program, models.clone(), packages.clone())?;
    let members = OfflineCluster::start(program)?;
    let founder = members.serving().remove(0);
    models.iter().try_for_each(|model| source.import_next(model, &founder))?;
    source.import_next_packages(&founder)?;
    let report = Report::new(duration);
    let pulls =
        PullChecker { members: &members, models: &models, packages: &packages, report: &report };
    thread::scope(|scope| {
        for _ in 0..clients {
            let random = Random::new(random.next_u64());
            scope.spawn(move || pulls.run(random));
        }
        scope.spawn(|| usage::watch(&founder, &LONG_LIFE, &report));
        Operator::new(pulls, &source, random).run();
    });
    members.end(&report);
    Ok(report.close())
}
