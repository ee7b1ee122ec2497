//! Pulls kept models from the offline cluster, and checks every byte.
use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use serde_json::Value;
use straightway_testing::Random;
use straightway_testing::http::{Answer, Client};

use super::members::OfflineCluster;
use super::models::{Model, commit};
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
    pub(super) report: &'a Report,
}

enum Failure {
    Broken(io::Error),
    Refused(Answer),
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
        }
    }

    /// Pulls every kept version from every member that runs.
    pub(super) fn pull_all(self) {
        for node in self.members.serving() {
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
                Err(Failure::Wrong(why)) => {
                    report.violation("wrong body", format_args!("{what}: {why}"));
                }
                Err(Failure::Broken(error)) if is_timeout(&error) => report.violation("hang", what),
                Err(_) if node.was_troubled_since(began) => {
                    report.count("pulls from a member that was stopping");
                }
                Err(_) if model.removed.load(SeqCst) >= oldest => {
                    report.count("pulls of a version that was being removed");
                }
                Err(Failure::Refused(answer))
                    if answer.status == 503 && self.members.had_failover_since(began) =>
                {
                    report.count("pulls that got 503 during a failover");
                }
                Err(Failure::Refused(answer)) => {
                    let status = answer.status;
                    let detail = String::from_utf8_lossy(&answer.body);
                    report.violation(
                        "kept model not served",
                        format_args!("{what}: {status} {detail}"),
                    );
                }
                Err(Failure::Broken(error)) => {
                    report.violation("broken transfer", format_args!("{what}: {error}"));
                }
            }
            return;
        }
        report.count("verified pulls");
    }
}

/// Fetches a file, or else the description of the model. Returns its version.
fn fetch(
    node: &SoakNode,
    path: &str,
    model: &Model,
    file: Option<(&str, usize)>,
) -> Result<u32, Failure> {
    let answer = Client::connect(node.data)
        .and_then(|mut client| client.get(path))
        .map_err(Failure::Broken)?;
    if answer.status != 200 {
        return Err(Failure::Refused(answer));
    }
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
