//! Pulls kept models and packages from the offline cluster, and checks every byte.
use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use serde_json::Value;
use straightway_testing::Random;
use straightway_testing::http::{Answer, Client};

use super::members::OfflineCluster;
use super::models::{Model, commit};
use super::packages::{self, LATEST_ASSET, Package, PackageVersions};
use crate::soak::deployment::is_timeout;
use crate::soak::node::SoakNode;
use crate::soak::report::Report;
use crate::soak::site::MIRROR;

/// The mean pause of a client between two pulls.
const PAUSE_MS: u64 = 400;

#[derive(Debug, Clone, Copy)]
pub(super) struct PullChecker<'a> {
    pub(super) members: &'a OfflineCluster,
    pub(super) models: &'a [Model],
    pub(super) packages: &'a PackageVersions,
    pub(super) report: &'a Report,
}

enum Failure {
    Broken(io::Error),
    Refused(Answer),
    /// The index of a package lacks the version.
    Unlisted,
    /// A wrong response, which is a violation even while a member is down.
    Wrong(String),
}

impl PullChecker<'_> {
    /// Runs one client until the soak ends.
    pub(super) fn run(self, mut random: Random) {
        let models: Vec<_> = self.models.iter().collect();
        while self.report.pause_about(PAUSE_MS, &mut random) {
            let began = Instant::now();
            let model = random.one_of(&models);
            let pinned = random.one_in(2).then(|| model.removed.load(SeqCst) + 1);
            self.pull(&self.members.pick(&mut random), model, pinned, began);
            let began = Instant::now();
            let oldest = self.packages.removed.load(SeqCst) + 1;
            let version = random.one_of(&[oldest, self.packages.imported.load(SeqCst)]);
            self.pull_packages(&self.members.pick(&mut random), version, began);
        }
    }

    /// Pulls every kept version from every member that runs.
    pub(super) fn pull_all(self) {
        for node in self.members.serving() {
            for version in
                self.packages.removed.load(SeqCst) + 1..=self.packages.imported.load(SeqCst)
            {
                self.pull_packages(&node, version, Instant::now());
            }
            for model in self.models {
                let older = model.removed.load(SeqCst) + 1..model.imported.load(SeqCst);
                for pinned in older.map(Some).chain([None]) {
                    self.pull(&node, model, pinned, Instant::now());
                }
            }
        }
    }

    /// Pulls the `pinned` version by its commit, or else `main`.
    fn pull(self, node: &SoakNode, model: &Model, pinned: Option<u32>, began: Instant) {
        let report = self.report;
        for file in [None].into_iter().chain(model.files.map(Some)) {
            report.count("requests");
            let oldest = pinned.unwrap_or_else(|| model.imported.load(SeqCst));
            let revision = pinned.map_or_else(|| "main".to_owned(), commit);
            let path = match file {
                Some((file, _)) => format!("{MIRROR}/{}/resolve/{revision}/{file}", model.name),
                None => format!("{MIRROR}/api/models/{}/revision/{revision}", model.name),
            };
            let what = format!("{path} at {}", node.name);
            match fetch(node, &path, model, file) {
                Ok(version) if version == oldest || version > oldest && pinned.is_none() => {
                    continue;
                }
                Ok(version) => report
                    .violation("wrong version", format_args!("{what}: {version}, not {oldest}")),
                Err(failure) => {
                    let is_removed = model.removed.load(SeqCst) >= oldest;
                    self.judge(failure, &what, node, began, is_removed);
                }
            }
            return;
        }
        report.count("verified pulls");
    }

    /// Pulls this version of each package, and GitHub's latest release.
    fn pull_packages(self, node: &SoakNode, version: u32, began: Instant) {
        let report = |result, name: &str, version| match result {
            Ok(()) => self.report.count("verified pulls of packages"),
            Err(failure) => {
                let is_removed = self.packages.removed.load(SeqCst) >= version;
                self.judge(failure, &format!("{name} at {}", node.name), node, began, is_removed);
            }
        };
        for package in packages::all(version) {
            report(fetch_package(node, &package), &package.artifact, version);
        }
        let imported = self.packages.imported.load(SeqCst);
        let latest = get(node, LATEST_ASSET).and_then(|answer| {
            let mut recent = imported..=self.packages.published.load(SeqCst);
            if recent.any(|version| packages::release(version).body == answer.body) {
                return Ok(());
            }
            Err(Failure::Wrong(format!("it is not version {imported} or a later one")))
        });
        report(latest, LATEST_ASSET, imported);
    }

    /// Checks that the last removed version of each package is neither served nor listed.
    pub(super) fn check_removed_packages(self, node: &SoakNode) {
        for package in packages::all(self.packages.removed.load(SeqCst)) {
            let what = format_args!("{} at {}", package.artifact, node.name);
            if get(node, &package.path).is_ok() {
                self.report.violation("removed version served", what);
            }
            if package.listing.is_some() && check_listing(node, &package).is_ok() {
                self.report.violation("removed version listed", what);
            }
        }
    }

    /// Reports a failed pull. `is_removed` says whether the removal of its version has begun.
    fn judge(
        self,
        failure: Failure,
        what: &str,
        node: &SoakNode,
        began: Instant,
        is_removed: bool,
    ) {
        let report = self.report;
        match failure {
            Failure::Wrong(why) => report.violation("wrong body", format_args!("{what}: {why}")),
            Failure::Broken(error) if is_timeout(&error) => report.violation("hang", what),
            _ if node.was_troubled_since(began) => {
                report.count("pulls from a member that was stopping");
            }
            _ if is_removed => report.count("pulls of a version that was being removed"),
            Failure::Refused(answer)
                if answer.status == 503 && self.members.had_failover_since(began) =>
            {
                report.count("pulls that got 503 during a failover");
            }
            Failure::Refused(Answer { status, body, .. }) => {
                let detail = String::from_utf8_lossy(&body);
                report.violation(
                    "kept version not served",
                    format_args!("{what}: {status} {detail}"),
                );
            }
            Failure::Unlisted => report.violation("kept version not listed", what),
            Failure::Broken(error) => {
                report.violation("broken transfer", format_args!("{what}: {error}"));
            }
        }
    }
}

fn get(node: &SoakNode, path: &str) -> Result<Answer, Failure> {
    let answer = Client::connect(node.data)
        .and_then(|mut client| client.get(path))
        .map_err(Failure::Broken)?;
    if answer.status == 200 { Ok(answer) } else { Err(Failure::Refused(answer)) }
}

fn fetch_package(node: &SoakNode, package: &Package) -> Result<(), Failure> {
    check_listing(node, package)?;
    let body = get(node, &package.path)?.body;
    if body == package.body {
        Ok(())
    } else {
        Err(Failure::Wrong(format!("{} other bytes", body.len())))
    }
}

fn check_listing(node: &SoakNode, package: &Package) -> Result<(), Failure> {
    let Some((index, entry)) = &package.listing else { return Ok(()) };
    let is_listed = String::from_utf8_lossy(&get(node, index)?.body).contains(entry);
    if is_listed { Ok(()) } else { Err(Failure::Unlisted) }
}

/// Fetches a file, or else the description of the model. Returns its version.
fn fetch(
    node: &SoakNode,
    path: &str,
    model: &Model,
    file: Option<(&str, usize)>,
) -> Result<u32, Failure> {
    let answer = get(node, path)?;
    let version_of = |commit: Option<&str>| {
        commit
            .and_then(|commit| commit.parse().ok())
            .ok_or_else(|| Failure::Wrong("no commit".to_owned()))
    };
    let Some((file, len)) = file else {
        return version_of(
            serde_json::from_slice::<Value>(&answer.body).unwrap_or_default()["sha"].as_str(),
        );
    };
    if answer.body.len() != len {
        return Err(Failure::Wrong(format!("{} of {len} bytes", answer.body.len())));
    }
    let version = version_of(answer.header("x-repo-commit"))?;
    model.body(file, version).check(0, &answer.body).map_err(Failure::Wrong)?;
    Ok(version)
}
